//! Queues, and the life of a message.

mod wrong_clock;

use super::*;
use crate::metrics::page_with;

#[tokio::test(start_paused = true)]
async fn queue_is_created_updated_listed_and_deleted() {
    let broker = &Broker::start().await;
    let queue = create(broker, json!({"name": "b"})).await;
    let defaults = json!({"id": queue["id"], "name": "b", "type": "standard", "visibilityTimeout": 30,
        "retention": 345_600, "delay": 0, "maxMessageBytes": 262_144, "contentBasedDeduplication": false,
        "dedupScope": "group", "paused": false, "redrive": null, "retry": null,
        "limits": null, "deadLetterOnExpiry": false, "encryptionEnabled": false,
        "jobs": {"scheduled": 0, "expired": 0, "priorities": [], "throttledBy": []},
        "createdAt": queue["createdAt"], "updatedAt": queue["createdAt"],
        "approximate": {"visible": 0, "inFlight": 0, "delayed": 0, "deadLettered": 0, "oldestVisibleAgeMs": 0}});
    assert_eq!(queue, defaults);
    assert_eq!(
        call(broker, "POST", json!({"name": "b"}))
            .await
            .expect(200)
            .json(),
        queue
    );
    for path in ["b", "name:b", "name%3Ab/", queue["id"].as_str().unwrap()] {
        assert_eq!(get(broker, &format!("/{path}")).await, queue);
    }

    call(
        broker,
        "PATCH /b",
        json!({"retry": {"backoff": "EXPONENTIAL", "max_delay": "1m"}}),
    )
    .await
    .expect(200);
    let updated = call(broker, "PATCH /b", json!({"retention": "2d"})).await.json();
    assert_eq!(
        updated["retry"],
        json!({"delay": 1, "backoff": "exponential", "maxDelay": 60})
    );
    let updated = call(broker, "PATCH /b", json!({"retry": null})).await.json();
    assert_eq!(
        json!([updated["retry"], updated["retention"]]),
        json!([null, 172_800])
    );

    create(broker, json!({"name": "c"})).await;
    create(broker, json!({"name": "a"})).await;
    let first = get(broker, "?limit=2&cursor=").await;
    assert_eq!(column(&first["queues"], "/name"), json!(["a", "b"]));
    let last = get(
        broker,
        &format!("?cursor={}", first["nextCursor"].as_str().unwrap()),
    )
    .await;
    assert_eq!(
        json!([column(&last["queues"], "/name"), last["nextCursor"]]),
        json!([["c"], null])
    );

    call(broker, "DELETE /b", json!({})).await.expect(204);
    assert_ne!(create(broker, json!({"name": "b"})).await["id"], queue["id"]);
}

#[tokio::test(start_paused = true)]
async fn each_way_to_settle_ends_its_receipt() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let body = "\0é\"\r\n";
    let sent = send(
        broker,
        "q",
        json!([{"body": body, "attributes": {"trace_id": "v"}}]),
    )
    .await;
    for (path, mut item, count) in [
        ("q/release", json!({}), 1),
        ("q/nack", json!({"error": "boom"}), 1),
        ("q/visibility", json!({"visibilityTimeout": 0}), 2),
    ] {
        let message = &receive(broker, "q").await[0];
        let seen = ["messageId", "body", "attributes", "receiveCount"].map(|key| &message[key]);
        assert_eq!(
            json!(seen),
            json!([sent[0]["messageId"], body, {"trace_id": "v"}, count])
        );
        assert_eq!(receive(broker, "q").await, json!([]));
        let receipt = &message["receipt"];
        item["receipt"] = receipt.clone();
        assert_eq!(
            settle(broker, path, json!([item])).await,
            json!([{"receipt": receipt, "ok": true}])
        );
        let late = settle(broker, "q/ack", json!([receipt, "nonsense"])).await;
        assert_eq!(
            column(&late, "/error/code"),
            json!(["receipt_expired", "invalid_receipt"])
        );
    }
    let receipts = column(&receive(broker, "q").await, "/receipt");
    for _ in 0..2 {
        assert_eq!(settle(broker, "q/ack", receipts.clone()).await[0]["ok"], true);
    }
    assert_eq!(
        get(broker, "/q/messages").await,
        json!({"messages": [], "nextCursor": null})
    );
}

#[tokio::test(start_paused = true)]
async fn fifo_group_is_ordered_and_deduplicated() {
    let broker = &Broker::start().await;
    create(
        broker,
        json!({"name": "q", "type": "FIFO", "contentBasedDeduplication": true}),
    )
    .await;
    let sent = send(
        broker,
        "q",
        json!(["a", "b", "a"].map(|body| json!({"body": body, "groupId": 7}))),
    )
    .await;
    assert_eq!(column(&sent, "/duplicate"), json!([false, false, true]));
    assert_eq!(sent[2]["messageId"], sent[0]["messageId"]);
    let received = receive(broker, "q").await;
    assert_eq!(column(&received, "/body"), json!(["a", "b"]));
    assert_eq!(
        json!([received[1]["groupId"], received[1]["seq"]]),
        json!(["7", sent[1]["seq"]])
    );
}

#[tokio::test(start_paused = true)]
async fn peek_and_metrics_show_each_state() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", json!([{"body": "a"}])).await;
    receive(broker, "q").await;
    for (body, delay) in [("b", 900), ("c", 0), ("d", 0)] {
        send(broker, "q", json!([{"body": body, "delay": delay}])).await;
    }
    let first = get(broker, "/q/messages?limit=3&cursor=&state=").await;
    assert_eq!(
        column(&first["messages"], "/state"),
        json!(["inFlight", "delayed", "visible"])
    );
    assert!(!first.to_string().contains("receipt"));
    let next = format!("cursor={}", first["nextCursor"].as_str().unwrap());
    for (query, body) in [(&*next, "d"), ("state=in_flight", "a")] {
        assert_eq!(
            column(
                &get(broker, &format!("/q/messages?{query}")).await["messages"],
                "/body"
            ),
            json!([body])
        );
    }
    let page = broker.get("/metrics/detailed").await.body;
    for (name, value) in [
        ("visible", "2\n"),
        ("in_flight", "1\n"),
        ("delayed", "1\n"),
        ("oldest_visible_seconds", ""),
    ] {
        let sample = format!("laneway_message_queue_{name}{{project=\"default\",queue=\"q\"}} {value}");
        assert!(page.contains(&sample), "{page}");
    }
    assert_eq!(
        call(broker, "POST /q/purge", json!({})).await.json(),
        json!({"purged": 4})
    );
}

#[tokio::test(start_paused = true)]
async fn long_poll_ends_with_a_message_or_at_shutdown() {
    let broker = Broker::start().await;
    create(&broker, json!({"name": "q", "visibilityTimeout": 3600})).await;
    let mut client = broker.client().await;
    let (path, body) = ("/v1/queues/q/receive", r#"{"waitTime":60}"#);
    client.send_with("POST", path, "", body).await;
    page_with(
        &broker,
        &["laneway_parked_pops 1", "laneway_http_response_bytes 0"],
    )
    .await;
    send(&broker, "q", json!([{"body": "a"}])).await;
    assert_eq!(client.answer("POST").await.json()["messages"][0]["body"], "a");
    client.send_with("POST", path, "", body).await;
    page_with(&broker, &["laneway_parked_pops 1"]).await;
    broker.stop().await;
    assert_eq!(client.answer("POST").await.json(), json!({"messages": []}));
}

#[tokio::test(start_paused = true)]
async fn retry_with_an_idempotency_key_gets_the_first_response() {
    let broker = &Broker::start().await;
    let twice = async |line: &str, body: Value, other: Option<Value>| {
        let key = format!("Idempotency-Key: {line}\r\n");
        let first = call_with(broker, &key, line, body.clone()).await;
        let second = call_with(broker, &key, line, body).await;
        assert_eq!((first.status, &first.body), (second.status, &second.body));
        if let Some(other) = other {
            assert_error(
                &call_with(broker, &key, line, other).await,
                409,
                "idempotency_mismatch",
            );
        }
        first.json()
    };
    twice("POST", json!({"name": "q"}), Some(json!({"name": "r"}))).await;
    let batch = |body| json!({"messages": [{"body": body}, {"body": "z"}]});
    twice("POST /q/messages", batch("a"), Some(batch("b"))).await;
    let received = twice("POST /q/receive", json!({}), Some(json!({"maxMessages": 2}))).await;
    let nack = json!({"receipts": column(&received["messages"], "/receipt")});
    assert_eq!(twice("POST /q/nack", nack, None).await["results"][0]["ok"], true);
    assert_eq!(twice("POST /q/purge", json!({}), None).await["purged"], 2);
}

#[tokio::test(start_paused = true)]
async fn receive_shrinks_to_the_response_budget() {
    let broker = &Broker::custom(|it| it.http.responses_bytes_max = 1 << 20).await;
    create(broker, json!({"name": "q"})).await;
    send(broker, "q", vec![json!({"body": "x".repeat(150_000)}); 10].into()).await;
    let mut left = 10;
    while left > 0 {
        let counts = column(&receive(broker, "q").await, "/receiveCount");
        let batch = counts.as_array().unwrap().len();
        assert!((1..=6).contains(&batch), "{batch}");
        assert_eq!(counts, json!(vec![1; batch]));
        left -= batch;
    }
}
