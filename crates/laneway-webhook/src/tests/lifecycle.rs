//! Pausing, deleting, restarts and failover.

use std::fs;
use std::path::Path;

use laneway_node::messages::ErrorCode;
use laneway_node::test_util::TestCluster;

use super::broker::{Broker, SECRET, options, settings, text, to};
use super::receiver::Receiver;
use super::{allow_loopback, eventually};

#[tokio::test]
async fn nothing_is_delivered_or_counted_after_a_pause_or_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let (queue, messages) = (broker.standard_queue("q").await, broker.node.message_queues());
    let id = broker.subscribe(&queue, to(&receiver)).await;
    broker.send(&queue, text("before")).await;
    receiver.next().await.respond(200).await;

    messages.pause_subscription(&queue, id, true).await.unwrap();
    broker.send(&queue, text("paused")).await;
    assert!(receiver.stays_idle().await);
    messages.pause_subscription(&queue, id, false).await.unwrap();
    let request = receiver.next().await;
    assert_eq!((&*request.body, request.receive_count()), ("paused", 1));
    request.respond(200).await;

    messages.delete_subscription(&queue, id).await.unwrap();
    broker.send(&queue, text("deleted")).await;
    assert!(receiver.stays_idle().await);
    broker.stop().await;
}

#[tokio::test]
async fn idempotency_key_covers_the_secret() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    let subscribe = async |secret: &str| {
        let mut request = to(&receiver);
        request.secret = Some(secret.into());
        crate::subscribe(
            &broker.node,
            &allow_loopback(),
            &queue,
            request,
            Default::default(),
            false,
            Some("key"),
        )
        .await
    };
    assert_eq!(subscribe("a").await.unwrap().id, subscribe("a").await.unwrap().id);
    assert_eq!(
        subscribe("b").await.unwrap_err().code,
        ErrorCode::IdempotencyMismatch
    );
    broker.stop().await;
}

fn is_stored(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| is_stored(&entry.unwrap().path(), text)),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text),
    }
}

#[tokio::test]
async fn secret_is_stored_encrypted_and_a_wrong_master_key_costs_no_attempt() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, receiver) = (Broker::start(dir.path()).await, Receiver::start().await);
    let queue = broker.standard_queue("q").await;
    broker.subscribe(&queue, to(&receiver)).await;
    broker.stop().await;
    assert!(is_stored(dir.path(), &receiver.url()));
    assert!(!is_stored(dir.path(), SECRET));

    let broker = Broker::start_with(options(dir.path()), 2).await;
    broker.send(&queue, text("a")).await;
    assert!(receiver.stays_idle().await);
    broker.stop().await;

    // The key that sealed the secret is enough as an old key.
    let mut rotated = settings(2);
    rotated.old_master_keys.extend(settings(1).master_key);
    let start = laneway_node::Node::start(laneway_node::NodeConfig {
        settings: rotated,
        ..options(dir.path())
    });
    let broker = Broker::on(Box::pin(start).await.unwrap().0);
    let request = receiver.next().await;
    assert_eq!(request.receive_count(), 1);
    assert!(request.headers.contains_key("laneway-signature"));
    request.respond(200).await;
    broker.stop().await;
}

#[tokio::test]
async fn another_node_takes_over_when_the_assigned_node_fails() {
    // The receiver's socket is real, so the clock is paused only while no request is due.
    tokio::time::pause();
    let cluster = TestCluster::new(3, |options| {
        options.partitions = 2;
        (options.raft.election_ms_min, options.raft.election_ms_max) = (1_000, 2_000);
    });
    let (mut brokers, receiver) = (Vec::new(), Receiver::start().await);
    for at in 0..3 {
        let node = cluster.try_start_with(at, cluster.options(at), settings(1)).await;
        brokers.push(Broker::on(node.unwrap()));
    }
    let queue = brokers[0].standard_queue("q").await;
    let mut request = to(&receiver);
    request.timeout_seconds = Some(2);
    brokers[0].subscribe(&queue, request).await;
    tokio::time::resume();
    // The lease lasts for the timeout and ten more seconds.
    let still_leased = tokio::time::Instant::now() + std::time::Duration::from_secs(11);
    brokers[0].send(&queue, text("in flight")).await;
    let unanswered = receiver.next().await;
    let assigned = eventually(async || {
        let mut assigned = (0..3).filter(|at| {
            !brokers[*at]
                .node
                .message_queues()
                .assigned_subscriptions()
                .is_empty()
        });
        assigned.next().filter(|_| assigned.next().is_none())
    })
    .await;
    let failed = brokers.remove(assigned);
    failed.node.sever();
    tokio::time::pause();
    let stopping = tokio::spawn(failed.stop());
    tokio::time::sleep_until(still_leased).await;
    tokio::time::resume();
    stopping.await.unwrap();

    let again = receiver.next().await;
    assert_eq!(again.body, unanswered.body);
    assert!(again.receive_count() > unanswered.receive_count());
    drop(again);
    tokio::select! {
        () = brokers[0].wait_until_empty(&queue) => {}
        _ = async { loop { receiver.next().await.respond(200).await } } => {}
    }
    for broker in brokers {
        broker.stop().await;
    }
}
