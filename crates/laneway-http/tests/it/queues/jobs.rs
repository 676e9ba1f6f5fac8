//! Job controls: sending later, unique messages, expiry, priorities, limits and encryption.

use futures_util::future::join_all;
use laneway_node::EncryptionKey;
use laneway_node::test_util::eventually;
use tokio::time::Instant;

use super::*;

async fn receive_soon(broker: &Broker, queue: &str) -> Value {
    let body = json!({"maxMessages": 100, "waitTime": 30, "visibilityTimeout": "1h"});
    let response = call(broker, &format!("POST /{queue}/receive"), body).await;
    response.expect(200).json()["messages"].take()
}

async fn peek(broker: &Broker, queue: &str) -> Value {
    get(broker, &format!("/{queue}/messages")).await["messages"].take()
}

async fn ack(broker: &Broker, queue: &str, messages: &Value) {
    settle(broker, &format!("{queue}/ack"), column(messages, "/receipt")).await;
}

fn path(verb: &str, sent: &Value) -> String {
    format!("{verb} /q/messages/{}", sent["messageId"].as_str().unwrap())
}

#[tokio::test(start_paused = true)]
async fn scheduled_message_is_listed_moved_cancelled_and_survives_a_restart() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "type": "fifo"})).await;
    let message = |body, delay| json!({"body": body, "groupId": "g", "delay": delay});
    let sent = send(
        &broker,
        "q",
        json!([message("a", "300d"), message("b", "1h"), message("c", "0s")]),
    )
    .await;
    let broker = &broker.restart().await;
    let waiting = get(broker, "/q/messages?state=delayed").await["messages"].take();
    assert_eq!(
        json!([column(&waiting, "/body"), column(&waiting, "/waitingFor")]),
        json!([["a", "b"], ["time", "time"]])
    );
    assert!(waiting[0]["deliverAt"].as_str() > waiting[1]["deliverAt"].as_str());
    assert_eq!(get(broker, "/q").await["jobs"]["scheduled"], 2);

    let first = receive(broker, "q").await;
    assert_eq!(column(&first, "/body"), json!(["c"]));
    assert_error(
        &call(broker, &path("DELETE", &sent[2]), json!({})).await,
        409,
        "in_flight",
    );
    call(broker, &path("DELETE", &sent[1]), json!({}))
        .await
        .expect(204);
    assert_error(
        &call(broker, &path("PATCH", &sent[1]), json!({"delay": 1})).await,
        404,
        "message_not_found",
    );
    let started = Instant::now();
    call(broker, &path("PATCH", &sent[0]), json!({"delay": 1}))
        .await
        .expect(200);
    ack(broker, "q", &first).await;
    assert_eq!(
        column(&receive_soon(broker, "q").await, "/messageId"),
        json!([sent[0]["messageId"]])
    );
    assert!(started.elapsed().as_millis() >= 990);
}

#[tokio::test(start_paused = true)]
async fn unique_key_debounces_and_blocks_a_redrive() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "dead"})).await;
    create(
        broker,
        json!({"name": "q", "redrive": {"deadLetterQueue": "dead", "maxReceiveCount": 1}}),
    )
    .await;
    let message = |body, on| json!({"body": body, "uniqueKey": "k", "onDuplicate": on});
    let first = send(broker, "q", json!([message("1", "ignore")])).await;
    let again = send(
        broker,
        "q",
        json!([message("2", "Replace"), message("3", "ignore")]),
    )
    .await;
    assert_eq!(column(&again, "/duplicate"), json!([true, true]));
    let running = receive(broker, "q").await;
    assert_eq!(
        json!([column(&running, "/body"), running[0]["attributes"]]),
        json!([["2"], {}])
    );
    assert!(
        [&again[0], &again[1], &running[0]]
            .iter()
            .all(|it| it["messageId"] == first[0]["messageId"])
    );

    send(
        broker,
        "q",
        json!([message("4", "replace"), message("5", "replace")]),
    )
    .await;
    assert_eq!(
        column(&peek(broker, "q").await, "/waitingFor"),
        json!([null, "uniqueKey"])
    );
    settle(broker, "q/nack", json!([{"receipt": running[0]["receipt"]}])).await;
    let successor = receive_soon(broker, "q").await;
    assert_eq!(column(&successor, "/body"), json!(["5"]));
    for (moved, skipped) in [(0, 1), (1, 0)] {
        let redrive = call(broker, "POST /dead/redrives", json!({}))
            .await
            .expect(201)
            .json();
        let target = format!("/v1/queues/dead/redrives/{}", redrive["id"].as_str().unwrap());
        broker.until(&target, |redrive| redrive["status"] == "done").await;
        let done = broker.get(&target).await.json();
        assert_eq!(json!([done["moved"], done["skipped"]]), json!([moved, skipped]));
        ack(broker, "q", &successor).await;
    }
    assert_eq!(
        send(broker, "q", json!([message("6", "ignore")])).await[0]["messageId"],
        first[0]["messageId"]
    );
}

#[tokio::test(start_paused = true)]
async fn expired_message_is_dead_lettered_with_its_priority() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "dead"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 5});
    create(
        broker,
        json!({"name": "q", "redrive": redrive, "deadLetterOnExpiry": true}),
    )
    .await;
    send(
        broker,
        "q",
        json!([{"body": "a", "ttl": 1, "priority": 3}, {"body": "b", "ttl": 1, "delay": "1h"}]),
    )
    .await;
    broker
        .until("/v1/queues/q", |queue| queue["approximate"]["deadLettered"] == 1)
        .await;
    let dead = &peek(broker, "dead").await[0];
    assert_eq!(
        json!([
            dead["body"],
            dead["priority"],
            dead["attributes"]["laneway.deadLetterReason"]
        ]),
        json!(["a", 3, "expired"])
    );
    assert_eq!(
        get(broker, "/q").await["jobs"],
        json!({"scheduled": 1, "expired": 1, "priorities": [], "throttledBy": []})
    );
    let changed = call(broker, "PATCH /q", json!({"redrive": null})).await;
    assert_eq!(changed.expect(200).json()["deadLetterOnExpiry"], false);
}

#[tokio::test(start_paused = true)]
async fn priorities_hold_across_partitions() {
    let (broker, _others) = Broker::start_spread::<4>().await;
    let broker = &broker;
    create(broker, json!({"name": "q"})).await;
    for slot in 0..30 {
        let priority = slot * 7 % 10;
        send_to_slot(
            broker,
            "q",
            slot,
            json!([{"body": priority.to_string(), "priority": priority}]),
        )
        .await;
    }
    call(broker, "POST", json!({"name": "q"})).await.expect(200);
    assert_eq!(
        get(broker, "/q").await["jobs"]["priorities"][0],
        json!({"priority": 9, "visible": 3, "inFlight": 0})
    );
    assert_eq!(peek(broker, "q").await[0]["waitingFor"], "priority");
    let mut bodies = Vec::new();
    while bodies.len() < 30 {
        let batch = call(broker, "POST /q/receive", json!({"maxMessages": 4}))
            .await
            .json()["messages"]
            .take();
        assert_ne!(batch, json!([]));
        bodies.extend(
            batch
                .as_array()
                .unwrap()
                .iter()
                .map(|message| message["body"].to_string()),
        );
    }
    assert!(bodies.iter().rev().is_sorted(), "{bodies:?}");
}

#[tokio::test(start_paused = true)]
async fn limits_bind_a_backlog_through_every_node() {
    let (broker, others) = Broker::start_spread::<4>().await;
    let (broker, nodes) = (&broker, [&broker, &others[0], &others[1]]);
    create(broker, json!({"name": "q"})).await;
    for slot in 0..30 {
        send_to_slot(broker, "q", slot, json!([{"body": "a"}])).await;
    }
    let take_all = async || {
        let batches = join_all(nodes.repeat(3).into_iter().map(|node| receive(node, "q"))).await;
        Value::from_iter(
            batches
                .iter()
                .flat_map(|batch| batch.as_array().unwrap())
                .cloned(),
        )
    };
    call(broker, "PATCH /q", json!({"limits": {"max_in_flight": 5}}))
        .await
        .expect(200);
    let mut held = take_all().await.as_array().unwrap().clone();
    while held.len() < 5 {
        held.extend(receive_soon(broker, "q").await.as_array().unwrap().clone());
    }
    assert_eq!((held.len(), take_all().await), (5, json!([])));
    assert_eq!(
        get(broker, "/q").await["jobs"]["throttledBy"],
        json!(["maxInFlight"])
    );
    let one = json!([held[0]]);
    let (freed, ()) = tokio::join!(receive_soon(&others[0], "q"), ack(broker, "q", &one));
    assert_eq!(column(&freed, "/receiveCount"), json!([1]));

    call(
        broker,
        "PATCH /q",
        json!({"limits": {"rate": {"count": 1, "per": "1h"}}}),
    )
    .await
    .expect(200);
    assert_eq!(take_all().await.as_array().unwrap().len(), 1);
    // A change of the queue starts a new dispatcher, which must not refill the bucket.
    call(broker, "PATCH /q", json!({"retention": "1d"}))
        .await
        .expect(200);
    assert_eq!(take_all().await, json!([]));
    let lift = call(broker, "PATCH /q", json!({"limits": null}));
    let (rest, lifted) = tokio::join!(receive_soon(&others[1], "q"), lift);
    assert!(rest != json!([]) && lifted.json()["limits"].is_null());
}

#[tokio::test(start_paused = true)]
async fn throttled_key_is_named_and_delays_no_other() {
    let broker = &Broker::start().await;
    create(
        broker,
        json!({"name": "q", "limits": {"perKey": {"maxInFlight": 1}}}),
    )
    .await;
    for key in ["a", "a", "b"] {
        send(broker, "q", json!([{"body": key, "groupId": key}])).await;
    }
    let first = receive(broker, "q").await;
    assert_eq!(first.as_array().unwrap().len(), 2);
    assert_eq!(
        column(&peek(broker, "q").await, "/waitingFor"),
        json!([null, "keyMaxInFlight", null])
    );
    let series = r#"laneway_throttled_seconds_total{project="default",queue="q",limit="keyMaxInFlight"} "#;
    eventually(async || {
        let page = broker.get("/metrics/prometheus").await.body;
        let seconds = page.lines().find_map(|line| line.strip_prefix(series)).unwrap();
        (seconds.parse::<f64>().unwrap() > 0.0).then_some(())
    })
    .await;
    let (next, ()) = tokio::join!(receive_soon(broker, "q"), ack(broker, "q", &first));
    assert_eq!(column(&next, "/groupId"), json!(["a"]));
    call(broker, "PATCH /q", json!({"limits": null}))
        .await
        .expect(200);
    assert_eq!(
        send(broker, "q", json!([{"body": "c", "groupId": "c"}])).await[0]["duplicate"],
        false
    );
}

#[tokio::test(start_paused = true)]
async fn bad_input_names_its_field_and_changes_nothing() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    create(broker, json!({"name": "f", "type": "fifo"})).await;
    for (queue, mut message, field) in [
        ("q", json!({"priority": 10}), "priority"),
        ("q", json!({"priority": -1}), "priority"),
        ("q", json!({"delay": "367d"}), "delay"),
        ("q", json!({"deliverAt": "2999-01-01T00:00:00Z"}), "deliverAt"),
        ("q", json!({"deliverAt": "tomorrow"}), "deliverAt"),
        ("q", json!({"deliverAt": "2020-01-01", "delay": 1}), "deliverAt"),
        ("q", json!({"ttl": 0}), "ttl"),
        ("q", json!({"uniqueKey": "k".repeat(129)}), "uniqueKey"),
        ("q", json!({"uniqueKey": "k", "dedupId": "d"}), "uniqueKey"),
        ("q", json!({"onDuplicate": "replace"}), "onDuplicate"),
        ("f", json!({"priority": 1}), "priority"),
        ("f", json!({"uniqueKey": "k"}), "uniqueKey"),
    ] {
        message["body"] = "b".into();
        let response = call(
            broker,
            &format!("POST /{queue}/messages"),
            json!({"messages": [{"body": "a"}, message]}),
        )
        .await;
        assert_error(&response, 400, "invalid_request");
        assert!(
            response.json()["error"]["message"]
                .as_str()
                .unwrap()
                .contains(field),
            "{response:?}"
        );
    }
    for (settings, field) in [
        (
            json!({"limits": {"rate": {"count": 0, "per": 1}}}),
            "limits.rate.count",
        ),
        (
            json!({"limits": {"perKey": {"rate": {"count": 1, "per": "2d"}}}}),
            "limits.perKey.rate.per",
        ),
        (json!({"limits": {"maxInFlight": 0}}), "limits.maxInFlight"),
        (json!({"limits": {"burst": 1}}), "burst"),
        (json!({"deadLetterOnExpiry": true}), "deadLetterOnExpiry"),
        (json!({"deadLetterOnRetention": true}), "deadLetterOnRetention"),
    ] {
        let response = call(broker, "PATCH /q", settings).await;
        assert_error(&response, 400, "invalid_request");
        assert!(
            response.json()["error"]["message"]
                .as_str()
                .unwrap()
                .contains(field),
            "{response:?}"
        );
    }
    assert_error(
        &call(broker, "PATCH /q", json!({"encryptionEnabled": true})).await,
        409,
        "conflict",
    );
    let queue = get(broker, "/q").await;
    assert_eq!(
        (&queue["approximate"]["visible"], &queue["updatedAt"]),
        (&json!(0), &queue["createdAt"])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_body_stays_off_the_disk_and_a_missing_key_costs_no_attempt() {
    const SECRET: &str = "the moon is made of cheese";
    let key = EncryptionKey([7; 32]);
    let broker = &Broker::start_with_keys(std::slice::from_ref(&key)).await;
    create(broker, json!({"name": "dead"})).await;
    let redrive = json!({"deadLetterQueue": "dead", "maxReceiveCount": 1});
    create(
        broker,
        json!({"name": "q", "redrive": redrive, "encryptionEnabled": true}),
    )
    .await;
    send(broker, "q", json!([{"body": SECRET, "delay": 1}])).await;
    broker
        .until("/v1/queues/q", |queue| queue["approximate"]["visible"] == 1)
        .await;

    broker.node.set_encryption_keys(&[]);
    call(broker, "POST /q/receive", json!({})).await.expect(500);
    broker.node.set_encryption_keys(&[key]);
    let received = receive_soon(broker, "q").await;
    assert_eq!(
        json!([received[0]["body"], received[0]["receiveCount"]]),
        json!([SECRET, 1])
    );
    settle(broker, "q/nack", json!([{"receipt": received[0]["receipt"]}])).await;
    assert_eq!(peek(broker, "dead").await[0]["body"], SECRET);
    let letters = broker
        .get("/v1/dead-letters/messages?kind=message&queue=dead")
        .await;
    assert!(letters.expect(200).json().to_string().contains(SECRET));
    assert!(!broker.holds(SECRET.as_bytes()));
    let forged = send(broker, "dead", json!([{"body": "\0laneway encrypted\0\0"}])).await;
    assert_eq!(forged[0]["error"]["code"], "invalid_request");
}

#[tokio::test(start_paused = true)]
async fn burst_bounds_what_a_rate_delivers_at_once() {
    let broker = &Broker::start().await;
    for (burst, expected) in [(Value::Null, 10), (json!(3), 3), (json!(0), 1)] {
        let rate = json!({"rate": {"count": 10, "per": 86_400, "burst": burst}});
        for (kind, limits, at) in [
            ("all", rate.clone(), "/limits/rate"),
            ("key", json!({"perKey": rate}), "/limits/perKey/rate"),
        ] {
            let name = format!("{kind}{burst}");
            create(broker, json!({"name": name, "limits": limits})).await;
            let shown = get(broker, &format!("/{name}")).await;
            assert_eq!(shown.pointer(at).unwrap()["burst"], burst);
            // A standard queue takes a group only if it has limits per key.
            let message = json!({"body": "b", "groupId": (kind == "key").then_some("g")});
            send(broker, &name, vec![message; 12].into()).await;
            let first = receive_soon(broker, &name).await;
            assert_eq!(first.as_array().unwrap().len(), expected, "{name}");
            assert_eq!(receive(broker, &name).await, json!([]), "{name}");
        }
    }
    let patch = |rate: Value| call(broker, "PATCH /all3", json!({"limits": {"rate": rate}}));
    assert_error(
        &patch(json!({"count": 2, "per": 1, "burst": 3})).await,
        400,
        "invalid_request",
    );
    let rate = json!({"count": 2, "per": 1});
    assert_eq!(
        patch(rate.clone()).await.expect(200).json()["limits"]["rate"],
        rate
    );
}
