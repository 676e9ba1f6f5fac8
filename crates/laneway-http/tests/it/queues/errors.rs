//! The error codes of the contract. A rejected request changes nothing.

use super::*;
use crate::metrics::page_with;

/// Request, body, and what the message must name.
#[rustfmt::skip]
const INVALID: &[(&str, &str, &str)] = &[
    ("POST", "{}", "name"),
    ("POST", "[]", "object"),
    ("POST", r#"{"name":"a b"}"#, "name"),
    ("POST", r#"{"name":"n","colour":1}"#, "colour"),
    ("POST", r#"{"name":"n","type":"lifo"}"#, "standard, fifo"),
    ("PATCH /q", r#"{"paused":true,"visibilityTimeout":43201}"#, "visibilityTimeout"),
    ("PATCH /q", r#"{"retention":59}"#, "retention"),
    ("PATCH /q", r#"{"delay":-1}"#, "delay"),
    ("PATCH /q", r#"{"maxMessageBytes":1}"#, "maxMessageBytes"),
    ("PATCH /q", r#"{"type":"fifo"}"#, "type"),
    ("PATCH /q", r#"{"name":"r"}"#, "name"),
    ("PATCH /q", r#"{"retry":{"jitter":1}}"#, "jitter"),
    ("PATCH /q", r#"{"redrive":{"deadLetterQueue":"dlq","maxReceiveCount":0}}"#, "maxReceiveCount"),
    ("PATCH /fifo", r#"{"dedupScope":"queue"}"#, "cope"),
    ("DELETE /q?ifEmpty=true", "{}", "ifEmpty"),
    ("POST /q/purge", r#"{"dryRun":true}"#, "dryRun"),
    ("POST /q/messages", r#"{"messages":[]}"#, "100"),
    ("POST /q/messages", r#"{"messages":[{"body":"a"},{"body":{}}]}"#, "messages[1].body"),
    ("POST /q/receive", r#"{"maxMessages":101}"#, "maxMessages"),
    ("POST /q/receive", r#"{"waitTime":61}"#, "waitTime"),
    ("POST /q/ack", "{}", "receipts"),
    ("POST /q/visibility", r#"{"receipts":["r"]}"#, "visibilityTimeout"),
    ("POST /dlq/redrives", r#"{"maxMessagesPerSecond":0}"#, "maxMessagesPerSecond"),
    ("POST /dlq/redrives", r#"{"onExpired":"keep"}"#, "drop, skip, renew"),
    ("GET ?limit=101", "{}", "limit"),
    ("GET ?cursor=x", "{}", "cursor"),
    ("GET /q/messages?cursor=x", "{}", "cursor"),
    ("GET /q/messages?state=lost", "{}", "state"),
];

fn policy(target: &str) -> Value {
    json!({"redrive": {"deadLetterQueue": target, "maxReceiveCount": 5}})
}

async fn state(broker: &Broker) -> Value {
    let mut queues = get(broker, "").await["queues"].take();
    for queue in queues.as_array_mut().unwrap() {
        queue["approximate"]["oldestVisibleAgeMs"].take();
    }
    json!([
        queues,
        get(broker, "/q/messages").await,
        get(broker, "/dlq/redrives").await
    ])
}

#[tokio::test(start_paused = true)]
async fn rejected_requests_name_their_cause_and_change_nothing() {
    let broker = &Broker::start().await;
    for (name, kind) in [("q", "standard"), ("dlq", "standard"), ("fifo", "fifo")] {
        create(broker, json!({"name": name, "type": kind})).await;
    }
    call(broker, "PATCH /q", policy("dlq")).await.expect(200);
    send(broker, "q", json!([{"body": "kept"}])).await;
    let before = state(broker).await;
    for (line, body, named) in INVALID {
        let response = call(broker, line, body.parse().unwrap()).await;
        assert_error(&response, 400, "invalid_request");
        assert!(response.body.contains(named), "{line} {body}: {response:?}");
    }
    let batch = |count, bytes| json!({"messages": vec![json!({"body": "x".repeat(bytes)}); count]});
    let to = |queue| json!({"destinationQueueId": queue});
    for (line, body, status, code) in [
        ("POST /q/messages", batch(101, 1), 400, "invalid_request"),
        ("POST /q/messages", batch(70, 250_000), 413, "message_too_large"),
        ("POST /none/messages", batch(1, 1), 404, "queue_not_found"),
        ("POST", json!({"name": "q", "delay": 1}), 409, "queue_exists"),
        ("DELETE /dlq", json!({}), 409, "queue_in_use"),
        ("PATCH /q", policy("none"), 404, "dead_letter_queue_not_found"),
        ("PATCH /q", policy("fifo"), 400, "queue_type_mismatch"),
        ("PATCH /q", policy("q"), 400, "invalid_redrive"),
        ("PATCH /dlq", policy("q"), 400, "redrive_cycle"),
        ("POST /q/redrives", json!({}), 409, "not_a_dead_letter_queue"),
        ("POST /dlq/redrives", to("fifo"), 400, "queue_type_mismatch"),
        ("POST /dlq/redrives", to("none"), 404, "queue_not_found"),
        ("GET /dlq/redrives/x", json!({}), 404, "redrive_not_found"),
        ("GET /q/nothing", json!({}), 404, "no_such_route"),
        ("PUT /q", json!({}), 405, "method_not_allowed"),
    ] {
        assert_error(&call(broker, line, body).await, status, code);
    }
    let long_key = format!("idempotency-key: {}\r\n", "k".repeat(129));
    assert_error(
        &call_with(broker, &long_key, "POST /q/purge", json!({})).await,
        400,
        "invalid_request",
    );
    assert_eq!(state(broker).await, before);
}

#[tokio::test(start_paused = true)]
async fn bad_message_fails_alone() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q", "maxMessageBytes": 1024})).await;
    let many: Value = (0..50).map(|number| (format!("a{number}"), "v")).collect();
    let messages = json!([
        {"body": "x".repeat(1025)},
        {"body": "a", "groupId": "g"},
        {"body": "a", "attributes": {"laneway.x": "v"}},
        {"body": "a", "attributes": many},
        {"body": "good"},
    ]);
    let invalid = "invalid_request";
    assert_eq!(
        column(&send(broker, "q", messages).await, "/error/code"),
        json!(["message_too_large", invalid, invalid, invalid, null])
    );
    assert_eq!(column(&receive(broker, "q").await, "/body"), json!(["good"]));
}

#[tokio::test(start_paused = true)]
async fn burst_of_peeks_is_rate_limited() {
    let broker = &Broker::start().await;
    create(broker, json!({"name": "q"})).await;
    let mut clients = Vec::new();
    for _ in 0..80 {
        let mut client = broker.client().await;
        client.send_with("GET", "/v1/queues/q/messages", "", "").await;
        clients.push(client);
    }
    for mut client in clients {
        let response = client.answer("GET").await;
        if response.status != 200 {
            return assert_error(&response, 429, "rate_limited");
        }
    }
    panic!("no peek was rejected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_rejects_sends() {
    let broker = &Broker::start_with_limits(|limits| limits.disk_free_bytes_min = u64::MAX / 4).await;
    create(broker, json!({"name": "q"})).await;
    let response = call(broker, "POST /q/messages", json!({"messages": [{"body": "a"}]})).await;
    assert_error(&response, 507, "storage_full");
    assert_eq!(receive(broker, "q").await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn commit_that_times_out_has_an_unknown_outcome() {
    let broker = &Broker::start_with_limits(|limits| limits.outcome_wait_ms = 0).await;
    // A fast disk can commit within one tick of the timer.
    for number in 0..1000 {
        let response = call(broker, "POST", json!({"name": format!("q{number}")})).await;
        if response.status != 201 {
            return assert_error(&response, 503, "outcome_unknown");
        }
    }
    panic!("no commit timed out");
}

#[tokio::test(start_paused = true)]
async fn any_node_serves_until_the_quorum_is_lost() {
    let (broker, others) = Broker::start_three().await;
    create(&others[0], json!({"name": "q"})).await;
    send(&others[1], "q", json!([{"body": "a"}])).await;
    let receipts = column(&receive(&others[0], "q").await, "/receipt");
    assert_eq!(settle(&others[1], "q/ack", receipts).await[0]["ok"], true);
    for other in others {
        other.stop().await;
    }
    page_with(&broker, &["laneway_partition_quorum{partition=\"0\"} 0"]).await;
    assert_error(
        &call(&broker, "POST /q/receive", json!({})).await,
        503,
        "no_leader",
    );
}

#[tokio::test(start_paused = true)]
async fn a_repeated_field_is_refused() {
    let broker = Broker::start().await;
    let body = r#"{"name":"q","limits":{"maxInFlight":1},"limits":{"maxInFlight":2}}"#;
    let refusal = broker
        .request("POST", "/v1/queues", body)
        .await
        .expect(400)
        .json();
    assert!(
        refusal.to_string().contains("duplicate field `limits`"),
        "{refusal}"
    );
}
