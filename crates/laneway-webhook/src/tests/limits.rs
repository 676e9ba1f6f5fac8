//! What a silent receiver can take from the others.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use laneway_node::budget::ResponseBudget;
use laneway_node::messages::{NewQueue, QueueRef};

use super::broker::{Broker, text, to};
use super::receiver::Receiver;
use super::{allow_loopback, eventually};
use crate::dispatcher::Options;

/// Gives a new queue a backlog and a receiver that never responds.
async fn stall(broker: &Broker, name: &str, body: &str) -> Receiver {
    let (queue, receiver) = (broker.standard_queue(name).await, Receiver::start().await);
    broker.send_many(&queue, body, 100).await;
    let mut request = to(&receiver);
    (request.in_flight_max, request.timeout_seconds) = (Some(1_000), Some(900));
    broker.subscribe(&queue, request).await;
    receiver
}

async fn wait_for_requests(broker: &Broker, count: u64) {
    let in_flight = &broker.node.message_queues().deliveries().in_flight;
    eventually(async || (in_flight.load(Relaxed) >= count).then_some(())).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(in_flight.load(Relaxed), count);
}

async fn assert_delivers_for(broker: &Broker, project: &str) {
    let new = NewQueue {
        project: project.into(),
        name: "other".into(),
        ..NewQueue::default()
    };
    broker
        .node
        .message_queues()
        .create_queue(new, None)
        .await
        .unwrap();
    let (queue, receiver) = (QueueRef::new(project, "other"), Receiver::start().await);
    broker.subscribe(&queue, to(&receiver)).await;
    broker.send(&queue, text("a")).await;
    receiver.next().await.respond(200).await;
}

#[tokio::test]
async fn silent_receivers_leave_requests_for_other_subscriptions_and_projects() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path()).await;
    let mut options = Options::new(allow_loopback());
    (options.requests_max, options.shutdown_timeout) = (40, Duration::ZERO);
    broker.restart_dispatcher(options).await;
    let _first = stall(&broker, "first", "a").await;
    wait_for_requests(&broker, 20).await;
    let _second = stall(&broker, "second", "a").await;
    wait_for_requests(&broker, 25).await;
    assert_delivers_for(&broker, "shop").await;
    assert_delivers_for(&broker, "default").await;
    broker.stop().await;
}

#[tokio::test]
async fn messages_in_flight_are_charged_to_the_response_budget() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(dir.path()).await;
    let (mut options, budget) = (Options::new(allow_loopback()), ResponseBudget::new(4_000_000));
    (options.budget, options.shutdown_timeout) = (budget.clone(), Duration::ZERO);
    broker.restart_dispatcher(options).await;
    let _silent = stall(&broker, "large", &"a".repeat(100_000)).await;
    wait_for_requests(&broker, 10).await;
    eventually(async || (budget.used_bytes() == 1_000_000).then_some(())).await;
    assert_delivers_for(&broker, "shop").await;
    broker.stop().await;
    assert_eq!(budget.used_bytes(), 0);
}
