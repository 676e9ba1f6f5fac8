//! Encryption keys across nodes, reloads and replays.

use std::fs;

use serde_json::json;

use crate::broker::{Broker, occurrences, temp_dir};
use crate::dev_nodes::Parent;
use crate::http::Http;

const ENCRYPT: &str =
    r#"POST /api/v1/configure {"queue":"q","mode":"merge","options":{"encryptionEnabled":true}}"#;
const PUSH: &str =
    r#"POST /api/v1/push {"items":[{"queue":"q","transactionId":"t","payload":"classified"}]}"#;
const POP: &str = "GET /api/v1/pop/queue/q?leaseSeconds=20";

#[tokio::test]
async fn replay_encrypts_a_dead_letter_stored_in_plain_text() {
    let dir = temp_dir();
    let broker = Broker::start_with(
        &dir.path().join("data"),
        &[("LANEWAY_ENCRYPTION_KEYS", &"07".repeat(32))],
    );
    let node = Http::new(&broker.url, "");
    node.until(201, "", PUSH).await;
    let popped = node.expect(200, POP).await;
    let lane = popped["messages"][0]["partitionId"].as_str().unwrap();
    let ack =
        json!({"partitionId": lane, "transactionId": "t", "leaseId": popped["leaseId"], "status": "dlq"});
    node.expect(200, &format!("POST /api/v1/ack {ack}")).await;
    node.expect(200, ENCRYPT).await;
    node.expect(200, &format!("POST /api/v1/messages/{lane}/t/retry"))
        .await;
    assert_eq!(node.expect(200, POP).await["messages"][0]["data"], "classified");
    assert_eq!(
        occurrences(&broker.data.join("wal"), "classified"),
        1,
        "only the original is plain"
    );
}

#[tokio::test]
async fn node_with_the_wrong_key_is_not_ready_until_it_reloads() {
    let dir = temp_dir();
    let parent = Parent::start(dir.path(), 3);
    let [first, third] = [1, 3].map(|node| Http::new(&parent.urls()[&node], ""));
    first.until(200, "", ENCRYPT).await;
    let file = dir.path().join("encryption.key");
    let (old, new) = (fs::read_to_string(&file).unwrap(), "07".repeat(32));

    fs::write(&file, &new).unwrap();
    parent.reload(3);
    third
        .until(503, "is missing: copy it from node", "GET /readyz")
        .await;
    third.until(409, "not the cluster's", PUSH).await;
    first.until(200, "", "GET /readyz").await;

    first.until(201, "", &PUSH.replace("\"t\"", "\"early\"")).await;
    third
        .until(503, "does not have", "GET /api/v1/pop/queue/q?leaseSeconds=3600")
        .await;
    first
        .until(200, "early", "GET /api/v1/pop/queue/q?autoAck=true")
        .await;

    parent.expect_error("does not have");

    // The start of a rotation: node 3 prefers a key that the others do not have yet.
    fs::write(&file, format!("{new}\n{old}")).unwrap();
    parent.reload(3);
    third.until(200, "", "GET /readyz").await;
    third.until(201, "", PUSH).await;
    first.until(200, "classified", POP).await;
    parent.stop();
}
