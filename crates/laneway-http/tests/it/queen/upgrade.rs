//! A program for release 0.2 works during an upgrade and after it, and so does one for 0.3.

use laneway_node::messages::NewQueue;
use laneway_node::{FeatureLevel, Node};
use serde_json::{Value, json};

use crate::broker::{Broker, Setup};
use crate::client::Answer;

/// One partition with room for ten queues.
fn shrink(it: &mut Setup) {
    (it.node.partitions, it.node.limits.queues_max) = (1, 10);
}

/// It does not finalize.
async fn start(level_max: FeatureLevel) -> Broker {
    let set = |it: &mut Setup| {
        shrink(it);
        it.settings.feature_level_max = level_max;
    };
    let broker = Broker::custom(set).await;
    assert_eq!(broker.node.has_level(FeatureLevel::SCALE_OUT).await, Ok(true));
    broker
}

/// Restarts at the latest level and finalizes. Returns the response's notes too.
async fn upgrade(broker: Broker) -> (Broker, Node, Value) {
    let (broker, node) = broker.restart_with(shrink).await.with_node();
    assert_eq!(node.has_level(FeatureLevel::SCALE_OUT).await, Ok(true));
    let notes = finalize(&broker).await;
    (broker, node, notes)
}

async fn finalize(broker: &Broker) -> Value {
    let response = broker.post("/admin/v1/cluster/finalize", &json!({})).await;
    response.expect(200).json()["notes"].take()
}

async fn merge(broker: &Broker, queue: &str, options: Value) -> Answer {
    let request = json!({"queue": queue, "mode": "merge", "options": options});
    broker.post("/api/v1/configure", &request).await.expect(200)
}

/// Waits until the queue has this many dead letters.
async fn await_dead_letters(broker: &Broker, queue: &str, count: u64) {
    let target = format!("/api/v1/dlq?queue={queue}");
    broker.until(&target, |letters| letters["total"] == count).await;
}

/// Tries to create seven queues in a project, and counts those that it gets.
async fn create_queues(node: &Node, project: &str) -> usize {
    let mut created = 0;
    for number in 0..7 {
        let queue = NewQueue {
            project: project.into(),
            name: format!("q{number}"),
            ..NewQueue::default()
        };
        let result = node.message_queues().create_internal_queue(queue, None).await;
        created += usize::from(result.is_ok());
    }
    created
}

#[tokio::test(start_paused = true)]
async fn max_wait_from_below_level_3_is_inert_until_it_is_set_again() {
    let old = start(FeatureLevel::SCALE_OUT).await;
    let (max_wait, inert) = (
        json!({"maxWaitTimeSeconds": 1}),
        Some("stored but not enforced: maxWaitTimeSeconds"),
    );
    for queue in ["kept", "renewed"] {
        let response = merge(&old, queue, max_wait.clone()).await;
        assert_eq!(response.header("laneway-warning"), inert);
        old.push_numbers(queue, "p", 0..3).await;
    }
    let (broker, _, notes) = upgrade(old).await;
    assert!(
        notes[0].as_str().unwrap().ends_with("set again: kept, renewed"),
        "{notes}"
    );

    let response = merge(&broker, "kept", json!({"retryLimit": 5})).await;
    assert_eq!(response.header("laneway-warning"), inert);
    // Queues are served by name, so each pass has been at `kept` before it comes to these.
    for queue in ["renewed", "young"] {
        let response = merge(&broker, queue, max_wait.clone()).await;
        assert_eq!(response.header("laneway-warning"), None);
    }
    broker.push_numbers("young", "p", 0..2).await;
    await_dead_letters(&broker, "renewed", 3).await;
    await_dead_letters(&broker, "young", 2).await;
    assert_eq!(broker.pop_all("kept", "").await.len(), 3);
    let notes = finalize(&broker).await;
    assert!(notes[0].as_str().unwrap().ends_with("set again: kept"), "{notes}");
}

#[tokio::test(start_paused = true)]
async fn cluster_from_below_level_3_gets_no_default_quotas() {
    for project in ["shop", "tyo:mq"] {
        let old = start(FeatureLevel::SCALE_OUT).await;
        let (broker, node, notes) = upgrade(old).await;
        assert!(
            notes[0].as_str().unwrap().contains("no default quotas"),
            "{notes}"
        );
        assert_eq!(create_queues(&node, project).await, 7);

        let set = broker
            .request("PATCH", "/v1/quotas/other", r#"{"queues":1}"#)
            .await;
        assert_eq!(set.expect(200).json()["lanes"]["limit"], Value::Null);
        assert_eq!(create_queues(&node, "other").await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_from_level_3_enforces_what_it_did() {
    let old = start(FeatureLevel::RELEASE_0_3).await;
    merge(&old, "q", json!({"maxWaitTimeSeconds": 1})).await;
    let both = r#"{"queues":1,"scheduleRunsPerMinute":1}"#;
    let early = old.request("PATCH", "/v1/quotas/shop", both).await.expect(409);
    assert!(early.body.contains("feature level 4"), "{early:?}");

    let (broker, node, notes) = upgrade(old).await;
    assert_eq!(notes, Value::Null);
    broker.push_numbers("q", "p", 0..3).await;
    await_dead_letters(&broker, "q", 3).await;
    assert_eq!(create_queues(&node, "shop").await, 5);
}

#[tokio::test(start_paused = true)]
async fn below_level_3_headers_are_ignored_with_a_warning() {
    let broker = start(FeatureLevel::SCALE_OUT).await;
    for headers in [
        json!({"a": "b"}),
        json!({"a": 1}),
        json!({"a": "x".repeat(8_192)}),
    ] {
        let items = json!([{"queue": "q", "payload": 1, "headers": headers}]);
        let operations = json!([{"type": "push", "items": items}]);
        for (path, body, status) in [
            ("/api/v1/push", json!({"items": items}), 201),
            ("/api/v1/transaction", json!({"operations": operations}), 200),
        ] {
            let response = broker.post(path, &body).await.expect(status);
            assert!(
                response
                    .header("laneway-warning")
                    .unwrap()
                    .contains("headers are ignored")
            );
        }
    }
    let messages = broker.pop_all("q", "").await;
    assert_eq!(messages.len(), 6);
    for message in messages {
        assert!(
            message["headers"].is_null() && message["producerSub"].is_null(),
            "{message}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn below_level_3_a_long_delay_names_the_level() {
    let broker = start(FeatureLevel::SCALE_OUT).await;
    broker.post("/v1/queues", &json!({"name": "q"})).await.expect(201);
    let messages = json!({"messages": [{"body": "a", "delay": 900}, {"body": "b", "delay": "30d"}]});
    let sent = broker
        .post("/v1/queues/q/messages", &messages)
        .await
        .expect(201)
        .json();
    assert_eq!(sent["messages"][0]["error"], Value::Null);
    let error = sent["messages"][1]["error"]["message"].as_str().unwrap();
    assert!(error.contains("needs feature level 3"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn below_level_4_a_transaction_names_the_level_and_makes_no_twin() {
    let broker = start(FeatureLevel::RELEASE_0_3).await;
    broker
        .post("/v1/queues", &json!({"name": "emails"}))
        .await
        .expect(201);
    let push = |queue| json!({"type": "push", "queue": queue, "payload": 1});
    for operation in [
        push("emails"),
        json!({"type": "sendMessage", "queue": "emails", "message": {"body": "x"}}),
    ] {
        let early = broker
            .transact_checked(&json!({"operations": [operation]}))
            .await
            .expect(409);
        assert!(early.body.contains("feature level 4"), "{early:?}");
    }
    assert_eq!(
        broker.get("/api/v1/resources/queues").await.json()["queues"],
        json!([])
    );
    let lanes = broker
        .transact_checked(&json!({"operations": [push("log")]}))
        .await;
    assert_eq!(lanes.expect(200).json()["success"], true);
}
