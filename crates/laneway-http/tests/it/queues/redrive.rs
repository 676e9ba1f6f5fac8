//! Dead-letter queues and redrives.

use laneway_node::messages::{DEFAULT_PROJECT, NewQueue, QueuePatch};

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

#[tokio::test(start_paused = true)]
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

#[tokio::test(start_paused = true)]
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

/// Runs a redrive of "dlq" to its end, and returns what it moved or would move, skipped and dropped.
async fn redrive(broker: &Broker, body: Value) -> Value {
    let started = call(broker, "POST /dlq/redrives", body).await.expect(201).json();
    let done = finished(broker, &started).await;
    let moved = if done["dryRun"] == true {
        "remaining"
    } else {
        "moved"
    };
    json!([done[moved], done["skipped"], done["expired"]])
}

async fn finished(broker: &Broker, started: &Value) -> Value {
    let path = format!("/v1/queues/dlq/redrives/{}", started["id"].as_str().unwrap());
    broker.until(&path, |redrive| redrive["status"] == "done").await;
    broker.get(&path).await.json()
}

#[tokio::test(start_paused = true)]
async fn redrive_to_a_destination_leaves_messages_that_are_not_dead_letters() {
    let broker = &Broker::start().await;
    dead_letter(broker, 2).await;
    create(broker, json!({"name": "other"})).await;
    send(
        broker,
        "dlq",
        json!([{"body": "direct"}, {"body": "delayed", "delay": 900}]),
    )
    .await;
    for dry_run in [true, false] {
        let body = json!({"destinationQueueId": "other", "dryRun": dry_run});
        assert_eq!(redrive(broker, body).await, json!([2, 2, 0]));
    }
    let left = &get(broker, "/dlq/messages").await["messages"];
    assert_eq!(column(left, "/body"), json!(["direct", "delayed"]));
    assert_eq!(column(left, "/state"), json!(["visible", "delayed"]));
    assert_eq!(
        column(&get(broker, "/other/messages").await["messages"], "/body"),
        json!(["a", "a"])
    );
}

#[tokio::test(start_paused = true)]
async fn on_expired_chooses_what_happens_to_old_dead_letters() {
    let (broker, node) = &Broker::start().await.with_node();
    dead_letter(broker, 2).await;
    // Clients cannot set a retention this short.
    let new = NewQueue {
        project: DEFAULT_PROJECT.into(),
        name: "brief".into(),
        settings: QueuePatch {
            retention_seconds: Some(0),
            ..QueuePatch::default()
        },
        ..NewQueue::default()
    };
    node.message_queues()
        .create_internal_queue(new, None)
        .await
        .unwrap();
    for (policy, dry_run, counts) in [
        (None, true, [0, 2, 0]),
        (Some("drop"), true, [0, 0, 2]),
        (Some("Renew"), true, [2, 0, 0]),
        (Some("skip"), true, [0, 2, 0]),
        (Some("skip"), false, [0, 2, 0]),
        (None, false, [0, 2, 0]),
        (Some("drop"), false, [0, 0, 2]),
    ] {
        let body = json!({"destinationQueueId": "brief", "onExpired": policy, "dryRun": dry_run});
        assert_eq!(redrive(broker, body).await, json!(counts), "{policy:?} {dry_run}");
    }
}

#[tokio::test(start_paused = true)]
async fn attribute_prefix_names_and_reserves_the_attributes() {
    let broker = &Broker::custom(|it| it.settings.attribute_prefix = "acme.".to_owned()).await;
    dead_letter(broker, 1).await;
    for messages in [
        get(broker, "/dlq/messages").await["messages"].take(),
        receive(broker, "dlq").await,
    ] {
        let mut names: Vec<_> = messages[0]["attributes"].as_object().unwrap().keys().collect();
        names.sort();
        assert_eq!(
            names,
            [
                "acme.deadLetterReason",
                "acme.deadLetteredAt",
                "acme.sourceQueue",
                "k"
            ]
        );
    }
    let messages = ["ACME.x", "laneway.x"].map(|name| json!({"body": "a", "attributes": {name: "v"}}));
    let results = send(broker, "q", json!(messages)).await;
    assert_eq!(column(&results, "/error/code"), json!(["invalid_request", null]));
}
