//! Every long operation says what it waits for, and can be cancelled at any node.

use std::io::read_to_string;

use laneway_client::Client;
use serde_json::Value;

use super::*;
use crate::broker::{temp_dir, wait};

/// Waits until the command has failed, and returns its last words.
#[track_caller]
fn failure(mut child: Child) -> String {
    assert_eq!(wait(&mut child).code(), Some(1));
    read_to_string(child.stderr.take().unwrap())
        .unwrap()
        .lines()
        .last()
        .unwrap()
        .to_owned()
}

async fn waits_for(broker: &Broker, reason: &str) -> Value {
    http(broker)
        .until(200, reason, "GET /api/v1/cluster/operations")
        .await["operations"][0]
        .clone()
}

async fn idle(broker: &Broker) {
    waits_for(broker, r#""operations":[]"#).await;
}

#[tokio::test]
async fn changes_of_members_are_undone() {
    let site = site("", "");
    let [one, two, three] = [1, 2, 3].map(|node| site.start(node));
    ready(&[&one, &two, &three]).await;
    assert_fails(ctl(&one, "cluster cancel"), "no operation is running");
    http(&one)
        .expect(404, r#"POST /admin/v1/cluster/cancel {"id":"drain-1"}"#)
        .await;
    http(&one)
        .expect(400, r#"POST /admin/v1/cluster/cancel {"id":"all"}"#)
        .await;

    let nowhere = free_address();
    let adding = spawn(&one, &format!("cluster add-node 4 --peer {nowhere}"));
    let operation = waits_for(&two, "does not respond").await;
    let expected = json!({
        "id": "add-node-4", "kind": "add-node", "node": 4, "onCancel": "node 4 is removed again",
        "waitingFor": format!("node 4 does not respond at {nowhere}"),
    });
    assert_eq!(operation, expected);
    assert_eq!(
        ctl(&two, "cluster cancel").unwrap(),
        "cancelled add-node-4: node 4 is removed again\n"
    );
    assert!(failure(adding).contains("add-node was cancelled"));
    idle(&two).await;
    let nodes = || async {
        http(&one)
            .until(200, r#""settled":true"#, "GET /api/v1/cluster/placement")
            .await["nodes"]
            .take()
    };
    let before = nodes().await;
    assert_eq!(before.as_array().unwrap().len(), 3);

    three.kill();
    let replace = format!("cluster replace-node 3 --peer {nowhere} --no-wait");
    retry_write(&[], || ctl(&one, &replace));
    assert_eq!(waits_for(&two, &nowhere).await["id"], "replace-node-3");
    assert_fails(ctl(&two, "cluster cancel drain"), "these are: replace-node-3");
    ctl(&two, "cluster cancel Replace-Node 3").unwrap();
    let three = site.start(3);
    ready(&[&three]).await;
    let placement = http(&one)
        .until(
            200,
            before[2]["address"].as_str().unwrap(),
            "GET /api/v1/cluster/placement",
        )
        .await;
    assert_eq!(placement["nodes"][2]["address"], before[2]["address"]);
    idle(&three).await;
}

#[tokio::test]
async fn growth_stops_early() {
    let site = site("", "");
    let [one, two, three] = [1, 2, 3].map(|node| site.start(node));
    ready(&[&one, &two, &three]).await;
    http(&three).until(200, "", "GET /readyz/node").await;
    let growing = spawn(&one, "cluster grow --partitions 200");
    waits_for(&two, r#""id":"grow""#).await;
    for _ in 0..20 {
        let probe = http(&three).send("GET /readyz/node").await.1.to_string();
        assert!(
            !probe.contains("partition"),
            "a new partition must not fail the probe: {probe}"
        );
    }
    let said = retry_write(&[], || ctl(&two, "cluster cancel grow"));
    let last = failure(growing);
    let count = http(&one).expect(200, "GET /api/v1/cluster/growth").await["partitions"].take();
    assert_eq!(
        said,
        format!("cancelled grow: the growth stops at {count} partitions instead of 200\n")
    );
    assert!(
        last.ends_with(&format!("cancelled, and the cluster has {count} partitions")),
        "{last}"
    );
    push(&three, "after").await;
}

#[tokio::test]
async fn backup_that_waits_for_a_partition_is_not_retried() {
    let site = site("replicas = 1", "limits.leader_wait_ms = '10m'");
    let [one, two, three] = [1, 2, 3].map(|node| site.start(node));
    spread(&one).await;
    three.kill();
    let file = site.path("backup");
    let creating = spawn(&one, &format!("backup create {}", file.display()));
    assert_eq!(waits_for(&two, "the snapshot of partition").await["node"], 1);
    // Node 2 lists the backup only if node 1 responds within two seconds.
    retry_write(&["no operation is running", "backup is not running"], || {
        ctl(&two, "cluster cancel backup")
    });
    assert!(failure(creating).contains("was cancelled"));
    assert!(!file.exists());
    idle(&one).await;
}

#[tokio::test]
async fn backup_that_waits_for_its_reader_fails_and_cannot_be_resumed() {
    let dir = temp_dir();
    let broker = Broker::start(&dir.path().join("data"));
    ready(&[&broker]).await;
    // More than the buffers on the way hold.
    let body = json!({"items": [{"queue": "q", "payload": "x".repeat(800_000)}]});
    for _ in 0..50 {
        http(&broker)
            .until(201, "\"offset\"", &format!("POST /api/v1/push {body}"))
            .await;
    }
    let client = Client::new(&broker.url)
        .unwrap()
        .with_answer_wait(crate::broker::WAIT_MAX);
    let mut download = client.backup_with_id(7).await.unwrap();
    assert_eq!(waits_for(&broker, "the download of").await["id"], "backup-7");
    client.cancel_cluster_operation("backup-7").await.unwrap();
    let retried = client.backup_with_id(7).await.unwrap_err().to_string();
    assert!(
        retried.contains("backup-7 was cancelled") && retried.contains("409"),
        "{retried}"
    );
    idle(&broker).await;
    while let Ok(chunk) = download.chunk().await {
        assert!(
            chunk.is_some(),
            "a cancelled backup must not end like a complete one"
        );
    }
}
