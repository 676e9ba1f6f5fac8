//! Headers, positions and `maxWaitTimeSeconds`.

use serde_json::{Value, json};

use super::{column, put, with};
use crate::broker::Broker;

#[tokio::test(start_paused = true)]
async fn headers_come_back_also_after_a_replay() {
    let (broker, headers) = (Broker::start().await, json!({"a": "<\0>", "b": ""}));
    let item = json!({"queue": "q", "payload": 1});
    let with_headers = with(&item, &json!({"headers": headers}));
    broker.push_items(&json!([with_headers, item])).await;
    let flat = with(&with_headers, &json!({"type": "push"}));
    broker
        .transact(json!({"operations": [{"type": "push", "items": [item, with_headers]}, flat]}))
        .await;
    for (bad, status) in [
        (json!({"a": 1}), 400),
        (json!(["a"]), 400),
        (json!({"a": "x".repeat(8_192)}), 413),
    ] {
        broker
            .post(
                "/api/v1/push",
                &json!({"items": [item, with(&item, &json!({"headers": bad}))]}),
            )
            .await
            .expect(status);
    }
    let popped = broker
        .pop("q", "frames=true&consumerGroup=g&subscriptionMode=all")
        .await;
    assert_eq!(
        column(&popped["messages"], "headers"),
        json!([headers, null, null, headers, headers])
    );

    broker.ack(&popped, &[&popped["messages"][0]], "dlq").await;
    let letter = broker.get("/api/v1/dlq").await.json()["messages"][0].take();
    assert_eq!(letter["producerSub"], Value::Null);
    let replay = format!("/api/v1/dlq/{}/replay", letter["id"].as_str().unwrap());
    broker.post(&replay, &json!({"queue": "other"})).await.expect(200);
    assert_eq!(broker.pop("other", "").await["messages"][0]["headers"], headers);
}

#[tokio::test(start_paused = true)]
async fn position_commits_with_the_rest_of_its_transaction() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "p", 0..4).await;
    let position = json!({"queue": "q", "partition": "p", "consumerGroup": "g", "offset": 3});
    let kv: Value = (0..8).map(|key| put(&key.to_string(), json!(1))).collect();
    let transact = async |changes| {
        broker
            .transact(json!({"positions": [with(&position, &changes)], "kv": kv}))
            .await
    };
    assert_eq!(
        transact(json!({"offset": 5})).await["reason"],
        "offset_out_of_range"
    );
    assert_eq!(
        transact(json!({"queue": "other"})).await["reason"],
        "queue_not_found"
    );
    assert_eq!(broker.get("/api/v1/resources/state").await.json()["keys"], 0);
    assert_eq!(
        transact(json!({})).await["results"][8],
        json!({"type": "position", "index": 8, "opIndex": 0, "success": true})
    );
    assert_eq!(
        column(&broker.pop("q", "consumerGroup=g").await["messages"], "offset"),
        json!([3])
    );
    // This ends the lease.
    broker
        .transact(json!({"positions": [with(&position, &json!({"offset": 2}))]}))
        .await;
    assert_eq!(
        column(&broker.pop("q", "consumerGroup=g").await["messages"], "offset"),
        json!([2, 3])
    );
}

#[tokio::test(start_paused = true)]
async fn messages_that_wait_too_long_are_dead_lettered_unless_leased() {
    let broker = Broker::start().await;
    broker.push_numbers("q", "leased", 0..1).await;
    let leased = broker.pop("q", "").await;
    for queue in ["q", "unread"] {
        broker
            .post(
                "/api/v1/configure",
                &json!({"queue": queue, "options": {"maxWaitTimeSeconds": 1}}),
            )
            .await
            .expect(200);
        broker.push_numbers(queue, "p", 0..3).await;
    }
    broker.until("/api/v1/dlq", |letters| letters["total"] == 6).await;
    assert_eq!(broker.get("/api/v1/pop/queue/unread").await.status, 204);
    assert_eq!(
        broker.ack(&leased, &[&leased["messages"][0]], "completed").await[0]["success"],
        true
    );
}
