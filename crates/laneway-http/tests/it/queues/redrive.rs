//! Dead-letter queues and redrives.

use super::*;

/// Moves messages from the queue "q" to "dlq", and returns "q".
async fn dead_letter(broker: &Broker, count: usize) -> Value {
    let dlq = create(broker, json!({"name": "dlq"})).await;
    let policy = json!({"deadLetterQueue": "name:dlq", "maxReceiveCount": 1});
    let queue = create(broker, json!({"name": "q", "redrive": policy})).await;
    assert_eq!(queue["redrive"]["deadLetterQueue"], dlq["id"]);
    send(
        broker,
        "q",
        vec![json!({"body": "a", "attributes": {"k": "v"}}); count].into(),
    )
    .await;
    let received = receive(broker, "q").await;
    let nacks = received
        .as_array()
        .unwrap()
        .iter()
        .map(|message| json!({"receipt": message["receipt"], "error": "boom"}));
    settle(broker, "q/nack", nacks.collect()).await;
    assert_eq!(receive(broker, "q").await, json!([]));
    broker
        .until("/v1/queues/q", |queue| {
            queue["approximate"]["deadLettered"] == count
        })
        .await;
    queue
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_gains_attributes_and_a_redrive_removes_them() {
    let broker = &Broker::start().await;
    let queue = dead_letter(broker, 1).await;
    let letter = &get(broker, "/dlq/messages").await["messages"][0];
    let at = letter["attributes"]["laneway.deadLetteredAt"].as_str().unwrap();
    let attributes = json!({"k": "v", "laneway.sourceQueue": queue["id"],
        "laneway.deadLetteredAt": at, "laneway.deadLetterReason": "boom"});
    assert_eq!(letter["attributes"], attributes);
    let sample = "laneway_message_queue_dead_lettered_total{project=\"default\",queue=\"q\"} 1\n";
    assert!(broker.get("/metrics/detailed").await.body.contains(sample));

    let dry = call(broker, "POST /dlq/redrives", json!({"dryRun": true}))
        .await
        .expect(201)
        .json();
    assert_eq!(json!([dry["moved"], dry["remaining"]]), json!([0, 1]));
    assert_eq!(receive(broker, "q").await, json!([]));
    let started = call(broker, "POST /dlq/redrives", json!({"destinationQueueId": null}))
        .await
        .expect(201)
        .json();
    let path = format!("/v1/queues/dlq/redrives/{}", started["id"].as_str().unwrap());
    broker
        .until(&path, |redrive| {
            redrive["status"] == "done" && redrive["moved"] == 1
        })
        .await;
    assert_eq!(
        get(broker, "/dlq/redrives").await["redrives"][0]["id"],
        started["id"]
    );
    let message = &receive(broker, "q").await[0];
    let seen = ["messageId", "sentAt", "attributes", "receiveCount"].map(|key| &message[key]);
    assert_eq!(
        json!(seen),
        json!([letter["messageId"], letter["sentAt"], {"k": "v"}, 1])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_redrive_excludes_another_until_it_is_cancelled() {
    let broker = &Broker::start().await;
    dead_letter(broker, 100).await;
    let start = |key| {
        call_with(
            broker,
            key,
            "POST /dlq/redrives",
            json!({"maxMessagesPerSecond": 1}),
        )
    };
    let started = start("idempotency-key: k\r\n").await.expect(201).json();
    assert_eq!(start("idempotency-key: k\r\n").await.json()["id"], started["id"]);
    assert_error(&start("").await, 409, "redrive_active");
    let path = format!("/v1/queues/dlq/redrives/{}", started["id"].as_str().unwrap());
    broker
        .request("POST", &format!("{path}/cancel"), "")
        .await
        .expect(200);
    broker
        .until(&path, |redrive| redrive["status"] == "cancelled")
        .await;
    start("").await.expect(201);
}
