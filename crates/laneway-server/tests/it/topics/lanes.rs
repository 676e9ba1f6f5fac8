//! Subscribed lane queues.

use laneway_client::Client;
use laneway_client::wire::Given;
use laneway_client::wire::topics::TopicSubscriptionRequest;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::delivery::numbered;
use super::{Cluster, column};
use crate::broker::{WAIT_MAX, occurrences};
use crate::ctl_lanes::Ctl;
use crate::http::Http;

pub(super) async fn create_lane_queue(admin: &Http, name: &str, options: Value) {
    let body = json!({"queue": name, "options": options});
    admin
        .until(200, "", &format!("POST /api/v1/configure {body}"))
        .await;
}

/// Pops and settles at least `count` messages.
pub(super) async fn pop(admin: &Http, queue: &str, count: usize) -> Vec<Value> {
    let (deadline, mut all) = (Instant::now() + WAIT_MAX, Vec::new());
    while all.len() < count {
        assert!(Instant::now() < deadline, "{queue} has only {all:?}");
        let line = format!("GET /api/v1/pop/queue/{queue}?batch=100&autoAck=true&wait=true&timeout=1000");
        let (status, page) = admin.send(&line).await;
        assert!(
            matches!(status, 200 | 204) || admin.may_repeat(&line, status),
            "{status} {page}"
        );
        all.extend(page["messages"].as_array().into_iter().flatten().cloned());
    }
    all
}

#[tokio::test(start_paused = true)]
async fn group_is_the_lane_and_any_body_arrives() {
    let cluster = Cluster::simulate(3).await;
    cluster.create_topic("t", &["dead"]).await;
    let admin = &cluster.admin;
    create_lane_queue(admin, "l", json!({})).await;
    let bare = r#"POST /v1/topics/t/subscriptions {"queue":"l"}"#;
    admin.until(400, "give it as laneQueue", bare).await;
    let spec = json!({"laneQueue": "l", "raw": true, "deadLetterQueue": "dead"});
    let path = cluster.subscribe("t", spec).await;
    admin
        .until(200, r#""laneQueue":"l""#, &format!("GET {path}"))
        .await;

    let messages = json!([
        {"body": r#" {"n":1} "#, "groupId": "a", "attributes": {"colour": "red"}},
        {"body": "not \"JSON\""},
        {"body": "1", "groupId": "a\tb"},
        {"body": "2", "groupId": "名".repeat(128)},
        {"body": "3", "attributes": {"long": "x".repeat(70_000)}},
    ]);
    let results = cluster.publish("t", messages).await;
    let popped = pop(admin, "l", 3).await;
    let copy = |at: usize| {
        let is_copy = |one: &&Value| one["transactionId"] == results[at]["messageId"];
        let found = popped.iter().find(is_copy).unwrap();
        json!([found["partition"], found["data"], found["headers"]])
    };
    assert_eq!(copy(0), json!(["a", {"n": 1}, {"colour": "red"}]));
    assert_eq!(copy(1), json!(["Default", "not \"JSON\"", null]));
    assert_eq!(copy(3), json!(["名".repeat(128), 2, null]));
    let dead = cluster.receive("dead", 2).await;
    let mut bodies = column(&dead, "body");
    bodies.sort_unstable();
    assert_eq!(bodies, ["1", "3"]);
}

#[tokio::test]
async fn fifo_topic_fills_a_lane_in_order_and_once_across_a_quota_and_a_crash() {
    let mut cluster = Cluster::spawn(1).await;
    cluster.create_topic("t.fifo", &[]).await;
    let admin = &cluster.admin;
    create_lane_queue(admin, "l", json!({})).await;
    let path = cluster
        .subscribe("t.fifo", json!({"laneQueue": "l", "raw": true}))
        .await;
    // This takes the project's only lane.
    let push = |lane: &str, id: &Value| {
        let item = json!({"queue": "l", "partition": lane, "payload": -1, "transactionId": id});
        format!("POST /api/v1/push {}", json!({"items": [item]}))
    };
    admin.expect(201, &push("other", &json!("x"))).await;
    assert_eq!(pop(admin, "l", 1).await.len(), 1);
    admin.expect(200, r#"PATCH /v1/quotas/default {"lanes":1}"#).await;
    let first = cluster.publish("t.fifo", numbered(0..100)).await;
    admin.until(200, r#""backlog":100"#, &format!("GET {path}")).await;

    cluster.crash_and_restart().await;
    let admin = &cluster.admin;
    admin
        .until(200, "", r#"PATCH /v1/quotas/default {"lanes":null}"#)
        .await;
    for start in (100..150).step_by(10) {
        cluster.publish("t.fifo", numbered(start..start + 10)).await;
    }
    let popped = pop(admin, "l", 150).await;
    let numbers = popped.iter().map(|one| one["data"].as_i64().unwrap());
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..150));
    // A repeated copy would be this push.
    let repeated = admin.expect(201, &push("g", &first[0]["messageId"])).await;
    assert_eq!(repeated[0]["status"], "duplicate");
}

#[tokio::test]
async fn message_for_an_encrypted_lane_queue_is_never_stored_in_plain_text() {
    let cluster = Cluster::start(1).await;
    cluster.create_topic("t", &["plain"]).await;
    let admin = &cluster.admin;
    create_lane_queue(admin, "sealed", json!({"encryptionEnabled": true})).await;
    create_lane_queue(admin, "open", json!({})).await;
    for spec in [
        json!({"laneQueue": "sealed"}),
        json!({"laneQueue": "open"}),
        json!({"queue": "plain"}),
    ] {
        cluster.subscribe("t", spec).await;
    }
    cluster.publish("t", json!([{"body": "a secret text"}])).await;
    for queue in ["sealed", "open"] {
        assert_eq!(pop(admin, queue, 1).await[0]["data"]["Message"], "a secret text");
    }
    cluster.receive("plain", 1).await;
    assert_eq!(occurrences(cluster.dir(), "a secret text"), 0);
}

#[test]
fn ctl_subscribes_and_exports_a_lane_queue_beside_a_message_queue_of_its_name() {
    let ctl = Ctl::start();
    let lanes = json!({"laneQueues": [{"name": "q"}], "queues": [{"name": "q"}], "topics": [{"name": "t"}]});
    ctl.run(0, "apply -f -", &lanes.to_string());
    ctl.ok("topics subscriptions create t q");
    let created = ctl.json("topics subscriptions create t q --lane-queue --raw true");
    assert!(ctl.ok("topics subscriptions list t").contains("q (lane queue)"));

    let export = || serde_json::from_str::<Value>(&ctl.ok("export --format json")).unwrap();
    let exported = export();
    ctl.ok(&format!(
        "topics subscriptions delete t {}",
        created["id"].as_str().unwrap()
    ));
    let topics = json!({"topics": exported["topics"]}).to_string();
    ctl.run(0, "apply -f -", &topics);
    assert_eq!(ctl.run(0, "apply -f -", &topics), "no changes\n");
    assert_eq!(export(), exported);
    ctl.ok("topics publish t 7 --group a");
    assert!(ctl.ok("pop q --wait 60s --json").contains(r#""data":7"#));
}

#[tokio::test]
async fn library_subscribes_a_lane_queue_and_changes_its_filter() {
    let ctl = Ctl::start();
    ctl.run(
        0,
        "apply -f -",
        r#"{"laneQueues": [{"name": "q"}], "topics": [{"name": "t"}]}"#,
    );
    let client = Client::new(ctl.json("context list")[0]["url"].as_str().unwrap()).unwrap();
    let queue = laneway_client::Cluster::new([client.clone()])
        .unwrap()
        .lane_queue("q");
    let (topic, mut settings) = (client.topic("t"), TopicSubscriptionRequest::default());
    let created = topic.subscribe_queue(&queue, &settings).await.unwrap();
    assert_eq!((created.queue, created.lane_queue.as_deref()), (None, Some("q")));
    settings.filter = Given::Value(serde_json::from_str(r#"{"a":["b"]}"#).unwrap());
    let changed = topic.update_subscription(&created.id, &settings).await.unwrap();
    assert_eq!(changed.filter, settings.filter.value());
}
