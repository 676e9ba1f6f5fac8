//! What a failing receiver, or a fault of the node, costs the messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use laneway_node::messages::{QueueKey, QueuePatch, QueueType, RetryPolicy};

use super::broker::{Broker, text, to};
use super::receiver::Receiver;
use super::{allow_loopback, eventually};
use crate::dispatcher::Options;

#[tokio::test]
async fn retry_after_is_obeyed_and_the_default_is_backoff() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    let id = broker.subscribe(&queue, to(&receiver)).await;
    broker.send(&queue, text("a")).await;
    let mut request = receiver.next().await;
    let limited = Instant::now();
    request
        .write("HTTP/1.1 429 X\r\nretry-after: 3\r\nconnection: close\r\n\r\n")
        .await;
    drop(request);
    broker.wait_for_error(&queue, id).await;
    broker.send(&queue, text("b")).await;

    let mut failed = None;
    for _ in 0..2 {
        let request = receiver.next().await;
        assert!(
            limited.elapsed() >= Duration::from_secs(3),
            "{} came early",
            request.body
        );
        if request.body == "a" {
            assert_eq!(request.receive_count(), 2);
            failed = Some(Instant::now());
            request.respond(500).await;
        } else {
            assert_eq!(request.receive_count(), 1);
            request.respond(200).await;
        }
    }
    let request = receiver.next().await;
    assert!(failed.unwrap().elapsed() >= Duration::from_secs(2));
    request.respond(200).await;
    broker.stop().await;
}

#[tokio::test]
async fn rejected_messages_do_not_take_the_turns_of_good_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    broker.send_many(&queue, "bad", 40).await;
    broker.subscribe(&queue, to(&receiver)).await;
    let (mut due, mut good) = (BTreeMap::new(), 0);
    while good < 500 {
        let request = receiver.next().await;
        if request.body == "good" {
            assert_eq!(request.receive_count(), 1);
            good += 1;
            request.respond(200).await;
            continue;
        }
        let backoff = Duration::from_secs(1 << (request.receive_count() - 1));
        let was_due = due.insert(
            request.headers["laneway-message-id"].clone(),
            Instant::now() + backoff,
        );
        assert!(was_due <= Some(Instant::now()), "a rejected message came early");
        request.respond(500).await;
        if was_due.is_none() && due.len() == 40 {
            broker.send_many(&queue, "good", 500).await;
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn receiver_that_is_down_is_probed_with_fresh_messages_until_it_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    broker.send_many(&queue, "a", 300).await;
    let mut request = to(&receiver);
    request.in_flight_max = Some(1);
    broker.subscribe(&queue, request).await;
    let mut failed = BTreeSet::new();
    let mut last_failure = Instant::now();
    while failed.len() < 100 {
        let request = receiver.next().await;
        failed.insert(request.headers["laneway-message-id"].clone());
        last_failure = Instant::now();
        request.respond(500).await;
    }
    for (interval, status) in [(1, 503), (2, 200)] {
        let probe = receiver.next().await;
        assert!(last_failure.elapsed() >= Duration::from_secs(interval));
        assert_eq!(probe.receive_count(), 1);
        last_failure = Instant::now();
        probe.respond(status).await;
    }
    for _ in 0..299 {
        receiver.next().await.respond(200).await;
    }
    broker.wait_until_empty(&queue).await;
    broker.stop().await;
}

#[tokio::test]
async fn changed_retry_policy_applies_to_a_running_subscription() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    broker.subscribe(&queue, to(&receiver)).await;
    broker.send(&queue, text("a")).await;
    let request = receiver.next().await;
    let patch = QueuePatch {
        retry: Some(Some(RetryPolicy {
            delay_seconds: 4,
            ..RetryPolicy::default()
        })),
        ..QueuePatch::default()
    };
    broker
        .node
        .message_queues()
        .update_queue(&queue, patch)
        .await
        .unwrap();
    let failed = Instant::now();
    request.respond(500).await;
    receiver.next().await.respond(200).await;
    assert!(failed.elapsed() >= Duration::from_secs(4));
    broker.stop().await;
}

#[tokio::test]
async fn blocked_address_costs_no_receive() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path()).await;
    broker.standard_queue("dead").await;
    // The first is blocked before a receive. The second is a name that this machine resolves by itself, and
    // passes that check.
    for (name, host) in [("address", "127.0.0.1"), ("name", "localhost")] {
        let mut policy = crate::AddressPolicy::default();
        if name == "name" {
            policy.allow("::1").unwrap();
            if std::net::ToSocketAddrs::to_socket_addrs("localhost:0")
                .unwrap()
                .any(|found| found.is_ipv6())
            {
                continue;
            }
        }
        broker.restart_dispatcher(Options::new(policy)).await;
        let settings = QueuePatch {
            dead_letter: Some(Some((QueueKey::Name("dead".into()), 1))),
            ..QueuePatch::default()
        };
        let (queue, receiver) = (
            broker.queue(name, QueueType::Standard, settings).await,
            Receiver::start().await,
        );
        let mut request = to(&receiver);
        request.url = request.url.replace("127.0.0.1", host);
        broker.send_many(&queue, "a", 20).await;
        let id = broker.subscribe(&queue, request).await;
        assert!(
            broker
                .wait_for_error(&queue, id)
                .await
                .contains("blocked address 127.0.0.1")
        );
        assert!(receiver.stays_idle().await);

        broker.restart_dispatcher(Options::new(allow_loopback())).await;
        for _ in 0..20 {
            let request = receiver.next().await;
            assert_eq!(request.receive_count(), 1);
            request.respond(200).await;
        }
        broker.wait_until_empty(&queue).await;
    }
    let deliveries = broker.node.message_queues().deliveries();
    eventually(async || (deliveries.in_flight.load(Relaxed) == 0).then_some(())).await;
    assert!(deliveries.not_sent.load(Relaxed) > 0 && deliveries.failed.load(Relaxed) == 0);
    broker.stop().await;
}

#[tokio::test]
async fn request_that_a_shutdown_cancels_costs_no_receive() {
    let dir = tempfile::tempdir().unwrap();
    let (mut broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let mut options = Options::new(allow_loopback());
    options.shutdown_timeout = Duration::ZERO;
    broker.restart_dispatcher(options.clone()).await;
    let queue = broker.standard_queue("q").await;
    let mut request = to(&receiver);
    request.timeout_seconds = Some(900);
    broker.subscribe(&queue, request).await;
    broker.send(&queue, text("a")).await;
    let _unanswered = receiver.next().await;
    broker.restart_dispatcher(options).await;
    assert_eq!(receiver.next().await.receive_count(), 1);
    broker.stop().await;
}
