//! What a receiver gets, how often and in which order.

use std::time::{Duration, Instant};

use laneway_node::messages::{Attribute, Backoff, QueueKey, QueuePatch, QueueType, RetryPolicy};
use ring::hmac;

use super::broker::{Broker, SECRET, text, to};
use super::receiver::Receiver;
use crate::headers::signature;

#[tokio::test]
async fn delivery_is_signed_and_attributes_cannot_add_headers() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("orders").await;
    broker.subscribe(&queue, to(&receiver)).await;
    let mut message = text(r#"{"total":20}"#);
    message.attributes = vec![Attribute::text("note", "é\r\nX-Added: 1")];
    let sent = broker
        .node
        .message_queues()
        .send(&queue, vec![message], None)
        .await
        .unwrap();

    let request = receiver.next().await;
    let headers = &request.headers;
    assert_eq!(request.body, r#"{"total":20}"#);
    assert_eq!(headers["content-type"], "application/json");
    assert_eq!(
        headers["laneway-message-id"],
        sent[0].as_ref().unwrap().id.to_string()
    );
    assert_eq!(headers["laneway-queue"], "orders");
    assert_eq!(headers["laneway-attr-note"], "%C3%A9%0D%0AX-Added: 1");
    assert!(!headers.contains_key("x-added"));
    let sent_at = humantime::parse_rfc3339(&headers["laneway-sent-at"]).unwrap();
    let time: u64 = headers["laneway-signature"]
        .split(['=', ','])
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    assert!(time.abs_diff(sent_at.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()) < 300);
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    assert_eq!(
        headers["laneway-signature"],
        signature(&key, time, request.body.as_bytes())
    );
    request.respond(204).await;
    broker.wait_until_empty(&queue).await;
    broker.stop().await;
}

#[tokio::test]
async fn failing_receivers_get_the_promised_attempts_and_backoff() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path()).await;
    let fail = |name, response, reason| Box::pin(fail_until_dead_lettered(&broker, name, response, reason));
    tokio::join!(
        fail("slow", None, "did not respond within 2 s"),
        fail(
            "fails",
            Some("HTTP/1.1 500 X\r\nconnection: close\r\n\r\n"),
            "status 500"
        ),
        fail(
            "redirects",
            Some("HTTP/1.1 307 X\r\nlocation: /hook\r\nconnection: close\r\n\r\n"),
            "status 307"
        ),
        fail("hangs-up", Some(""), "connection closed"),
        fail("garbage", Some("\0\u{1}200 OK\r\n\r\n"), "invalid HTTP"),
    );
    broker.stop().await;
}

/// Answers each attempt with `response`, or not at all.
async fn fail_until_dead_lettered(broker: &Broker, name: &str, response: Option<&str>, reason: &str) {
    let dead_letters = broker.standard_queue(&format!("{name}-dlq")).await;
    let settings = QueuePatch {
        dead_letter: Some(Some((QueueKey::Name(format!("{name}-dlq")), 3))),
        retry: Some(Some(RetryPolicy {
            backoff: Backoff::Exponential,
            ..RetryPolicy::default()
        })),
        ..QueuePatch::default()
    };
    let queue = broker.queue(name, QueueType::Standard, settings).await;
    let (receiver, dead_letter_receiver) = (Receiver::start().await, Receiver::start().await);
    let mut request = to(&receiver);
    request.timeout_seconds = response.is_none().then_some(2);
    broker.subscribe(&dead_letters, to(&dead_letter_receiver)).await;
    broker.subscribe(&queue, request).await;
    let mut earliest = Instant::now();
    broker.send(&queue, text(name)).await;
    for (count, backoff_seconds) in [(1, 1), (2, 2), (3, 4)] {
        let mut request = receiver.next().await;
        assert_eq!(request.receive_count(), count, "{name}");
        assert!(Instant::now() >= earliest, "{name}: attempt {count} came early");
        if let Some(response) = response {
            earliest = Instant::now() + Duration::from_secs(backoff_seconds);
            request.write(response).await;
        } else {
            earliest += Duration::from_secs(2 + backoff_seconds);
            request.wait_for_close().await;
        }
    }
    let dead_letter = dead_letter_receiver.next().await;
    let recorded = &dead_letter.headers["laneway-attr-laneway.deadletterreason"];
    assert!(recorded.contains(reason), "{name}: {recorded}");
    dead_letter.respond(200).await;
    assert!(receiver.stays_idle().await, "{name}");
}

#[tokio::test]
async fn requests_in_flight_reach_the_limit_and_stay_within_it() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    for body in ["a", "b", "c"] {
        broker.send(&queue, text(body)).await;
    }
    let mut request = to(&receiver);
    request.in_flight_max = Some(2);
    let id = broker.subscribe(&queue, request).await;
    let (first, second) = (receiver.next().await, receiver.next().await);
    for paused in [true, false] {
        broker
            .node
            .message_queues()
            .pause_subscription(&queue, id, paused)
            .await
            .unwrap();
        assert!(receiver.stays_idle().await);
    }
    first.respond(200).await;
    receiver.next().await.respond(200).await;
    second.respond(200).await;
    broker.wait_until_empty(&queue).await;
    broker.stop().await;
}

#[tokio::test]
async fn fifo_group_keeps_its_order_and_blocks_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.queue("q", QueueType::Fifo, QueuePatch::default()).await;
    let send = async |body: &str| {
        let mut message = text(body);
        (message.group_id, message.dedup_id) = (Some(body[..1].into()), Some(body.into()));
        broker.send(&queue, message).await;
    };
    let expect = async |body: &str, count| {
        let request = receiver.next().await;
        assert_eq!((&*request.body, request.receive_count()), (body, count));
        request
    };
    send("a1").await;
    send("a2").await;
    broker.subscribe(&queue, to(&receiver)).await;
    let stuck = expect("a1", 1).await;
    send("b1").await;
    expect("b1", 1).await.respond(200).await;
    stuck.respond(503).await;
    expect("a1", 2).await.respond(200).await;
    expect("a2", 1).await.respond(200).await;
    broker.stop().await;
}
