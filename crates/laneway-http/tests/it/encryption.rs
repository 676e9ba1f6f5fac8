//! Queues that store their messages encrypted.

use std::path::Path;

use laneway_node::EncryptionKey;
use serde_json::{Value, json};

use crate::broker::{Broker, messages};

const SECRET: &str = "the moon is made of cheese";

/// Whether any file below the folder holds the bytes.
pub(crate) fn holds(folder: &Path, bytes: &[u8]) -> bool {
    std::fs::read_dir(folder).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return holds(&path, bytes);
        }
        let found = std::fs::read(&path).unwrap_or_default();
        found.windows(bytes.len()).any(|window| window == bytes)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn payloads_are_plain_to_clients_and_to_nobody_else() {
    let key = EncryptionKey([7; 32]);
    let broker = Broker::start_with_keys(std::slice::from_ref(&key)).await;
    let options = json!({"queue": "q", "options": {"encryptionEnabled": true}});
    broker.post("/api/v1/configure", &options).await.expect(200);
    let item =
        |id: &str| json!({"queue": "q", "partition": "p", "transactionId": id, "payload": {"text": SECRET}});
    broker.push_items(&json!([item("t0"), item("t1")])).await;
    let operations = json!({"operations": [{"type": "push", "items": [item("t2")]}]});
    let answer = broker
        .post("/api/v1/transaction", &operations)
        .await
        .expect(200)
        .json();
    assert_eq!(answer["success"], true, "{answer}");
    // A repeat under the request's id is the same request.
    let mut client = broker.client().await;
    for _ in 0..2 {
        let body =
            json!({"items": [{"queue": "q", "partition": "p", "payload": {"text": SECRET}}]}).to_string();
        client
            .send_with("POST", "/api/v1/push", "x-laneway-request-id: r1\r\n", &body)
            .await;
        client.answer("POST").await.expect(201);
    }

    let dead = broker
        .make_dead_letter("q", "consumerGroup=g&subscriptionMode=all&batch=1")
        .await;
    assert_eq!(dead["data"]["text"], SECRET);
    let letters = broker.get("/api/v1/dlq").await.json();
    assert_eq!(letters["messages"][0]["data"]["text"], SECRET);
    let row = letters["messages"][0]["id"].as_str().unwrap();
    broker
        .request("POST", &format!("/api/v1/dlq/{row}/replay"), "")
        .await
        .expect(200);
    let popped = broker.pop("q", "consumerGroup=g").await;
    let texts = messages(&popped)
        .into_iter()
        .map(|message| &message["data"]["text"]);
    assert_eq!(texts.collect::<Vec<_>>(), [SECRET; 4]);
    assert_eq!(
        broker.get("/api/v1/messages").await.json()["messages"][0]["data"]["text"],
        SECRET
    );
    let fetch = json!({"entries": [{"queue": "q", "partition": "p", "offset": 0}]});
    let fetched = broker.post("/api/v1/fetch", &fetch).await.json();
    assert_eq!(fetched["entries"][0]["records"][1]["payload"]["text"], SECRET);
    assert!(broker.holds(b"t1") && !broker.holds(SECRET.as_bytes()));
    without_its_key(broker, &item("t9")).await;
}

/// Others are served as before, and nothing is stored in plain text.
async fn without_its_key(broker: Broker, item: &Value) {
    let broker = broker.restart().await;
    let plain = json!({"queue": "plain", "payload": 1});
    let results = broker.push_items(&json!([item, plain])).await;
    assert_eq!(
        (&results[0]["code"], &results[1]["status"]),
        (&json!("conflict"), &json!("queued"))
    );
    let listed = broker.get("/api/v1/messages?queue=q").await.expect(200).json();
    let row = &listed["messages"][0];
    assert_eq!(
        (&row["data"], &row["payloadAvailable"]),
        (&json!(null), &json!(false))
    );
    let popped = broker
        .get("/api/v1/pop/queue/q?consumerGroup=h&subscriptionMode=all")
        .await;
    let unreadable = popped.expect_error(500, "internal").json();
    assert!(
        unreadable["error"]
            .as_str()
            .unwrap()
            .contains("which this node does not have")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_stays_encrypted_when_replayed_into_a_plain_queue() {
    const EDITED: &str = "the moon is made of chalk";
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    let options = json!({"queue": "q", "options": {"encryptionEnabled": true}});
    broker.post("/api/v1/configure", &options).await.expect(200);
    for (to, expected) in [
        (json!({"queue": "plain"}), SECRET),
        (json!({"queue": "plain", "payload": EDITED}), EDITED),
    ] {
        broker
            .push_items(&json!([{"queue": "q", "payload": SECRET}]))
            .await;
        broker.make_dead_letter("q", "").await;
        let letters = broker.get("/api/v1/dlq").await.json();
        let row = letters["messages"][0]["id"].as_str().unwrap();
        broker
            .post(&format!("/api/v1/dlq/{row}/replay"), &to)
            .await
            .expect(200);
        assert_eq!(
            broker.pop("plain", "autoAck=true").await["messages"][0]["data"],
            expected
        );
        assert!(broker.holds(format!("dlq:{row}").as_bytes()) && !broker.holds(expected.as_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edited_dead_letter_stays_encrypted_after_its_queue_turns_encryption_off() {
    const EDITED: &str = "the moon is made of chalk";
    let broker = Broker::start_with_keys(&[EncryptionKey([7; 32])]).await;
    let configure = |enabled| json!({"queue": "q", "options": {"encryptionEnabled": enabled}});
    broker
        .post("/api/v1/configure", &configure(true))
        .await
        .expect(200);
    broker
        .push_items(&json!([{"queue": "q", "payload": SECRET}]))
        .await;
    broker.make_dead_letter("q", "").await;
    broker
        .post("/api/v1/configure", &configure(false))
        .await
        .expect(200);
    let letters = broker
        .get("/v1/dead-letters/messages?kind=lane&queue=q")
        .await
        .json();
    let id = letters["messages"][0]["id"].as_str().unwrap();
    let edit = json!({"payload": json!(EDITED).to_string()});
    broker
        .post(&format!("/v1/dead-letters/messages/{id}/replay?queue=q"), &edit)
        .await
        .expect(200);
    assert_eq!(
        broker.pop("q", "autoAck=true").await["messages"][0]["data"],
        EDITED
    );
    assert!(broker.holds(b"dlq:") && !broker.holds(EDITED.as_bytes()));
}
