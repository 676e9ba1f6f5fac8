//! Every message arrives, beside messages that always fail and over slow links.

use std::collections::BTreeSet;
use std::time::Duration;

use laneway_core::messages::limits::{Limit, Rate};

use super::*;

const MESSAGES: u32 = 40;

/// The slot of each message.
type Layout = fn(u32) -> u32;

const LAYOUTS: [Layout; 3] = [|_| 0, |number| number.min(1) * 37, |number| number * 7 % 64];

fn limited(limit: Limit) -> QueuePatch {
    let mut settings = QueuePatch::default();
    settings.set_limits(limit, None);
    settings
}

async fn scattered(node: &Node, settings: QueuePatch, layout: Layout) -> Client {
    let q = Client::create(
        node,
        &format!("q{}", rand::random::<u32>()),
        QueueType::Standard,
        settings,
    )
    .await;
    for number in 0..MESSAGES {
        let key = format!("laneway-slot-{}.{number}", layout(number));
        q.api
            .send(&q.queue, vec![numbered(number)], Some(&key))
            .await
            .unwrap();
    }
    q
}

/// The first `failing` messages always get `failure`. The others must arrive within `receives_max` receives.
async fn check_progress(q: &Client, failing: u32, failure: &SettleAction, receives_max: usize) {
    let mut waiting: BTreeSet<_> = (failing..MESSAGES).collect();
    let mut order = Vec::new();
    while !waiting.is_empty() {
        assert!(
            order.len() < receives_max,
            "{failure:?} starves {waiting:?}: {order:?}"
        );
        let batch = q.api.receive(&q.queue, up_to(1), None).await.unwrap();
        let number = number(&batch[0].message);
        order.push(number);
        let action = if waiting.remove(&number) {
            SettleAction::Ack
        } else {
            failure.clone()
        };
        q.settle(&batch, |_| action.clone()).await;
        // A slow consumer makes a new survey for every receive.
        advance(210).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failing_message_starves_neither_its_batch_nor_single_sends_nor_other_groups() {
    let (node, cluster) = one_node().await;
    let q = Client::create(&node, "batch", QueueType::Standard, QueuePatch::default()).await;
    q.send((0..MESSAGES).map(numbered)).await;
    check_progress(&q, 1, &nack(0), 100).await;

    let q = Client::create(&node, "single", QueueType::Standard, QueuePatch::default()).await;
    for number in 0..MESSAGES {
        q.api.send(&q.queue, vec![numbered(number)], None).await.unwrap();
    }
    check_progress(&q, 1, &SettleAction::Visibility { seconds: 0 }, 100).await;

    let q = Client::create(&node, "groups", QueueType::Fifo, QueuePatch::default()).await;
    q.send((0..MESSAGES).map(|number| grouped(number, MESSAGES)))
        .await;
    check_progress(&q, 1, &nack(0), 100).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn released_messages_starve_no_lane_or_partition_with_or_without_a_dispatcher() {
    let (node, cluster) = one_node().await;
    let limit = Limit {
        in_flight_max: Some(1),
        rate: None,
    };
    for settings in [QueuePatch::default(), limited(limit)] {
        for layout in LAYOUTS {
            let q = scattered(&node, settings.clone(), layout).await;
            check_progress(&q, 1, &SettleAction::Release, 100).await;
        }
        let q = scattered(&node, settings, LAYOUTS[2]).await;
        check_progress(&q, 10, &SettleAction::Release, 300).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn failing_message_at_the_local_leader_starves_no_other_node() {
    let cluster = TestCluster::start_of(3, |_| ()).await;
    for at in 0..3 {
        let q = scattered(cluster.node(at), QueuePatch::default(), LAYOUTS[2]).await;
        check_progress(&q, 1, &SettleAction::Release, 100).await;
    }
    cluster.stop().await;
}

/// Through each node in turn, a receive must get the one message of a new rate-limited queue, or leave it
/// to be received within four seconds, as its first attempt.
async fn check_slow_dispatch(cluster: TestCluster) {
    let limit = Limit {
        in_flight_max: None,
        rate: Some(Rate::new(10, 1)),
    };
    for round in 0..6 {
        cluster.set_extra_latency(Duration::ZERO);
        let q = Client::create(
            cluster.node(round % 3),
            &format!("q{round}"),
            QueueType::Standard,
            limited(limit),
        )
        .await;
        q.send([numbered(0)]).await;
        cluster.settle().await;
        cluster.set_extra_latency(Duration::from_millis(280));
        let mut received = q.api.receive(&q.queue, up_to(1), None).await.unwrap_or_default();
        cluster.set_extra_latency(Duration::ZERO);
        for _ in 0..4 {
            advance(1_000).await;
            received.extend(q.receive(1).await);
        }
        let attempts: Vec<_> = received.iter().map(|it| it.message.receive_count).collect();
        assert_eq!(attempts, [1], "round {round}: {:?}", q.counts().await);
    }
    cluster.stop().await;
}

/// Slow links must cause no election. A dispatch over them takes longer than the wait for a leader.
fn for_slow_links(options: &mut laneway_node::NodeConfig) {
    options.raft.election_ms_min = 3_000;
    options.raft.election_ms_max = 3_600;
    options.limits.leader_wait_ms = 2_000;
}

#[tokio::test(start_paused = true)]
async fn slow_rate_limited_receive_gets_its_message_or_returns_it() {
    check_slow_dispatch(TestCluster::start_of(3, for_slow_links).await).await;
}

#[tokio::test(start_paused = true)]
async fn message_returns_when_its_dispatcher_responds_too_late() {
    let cluster = TestCluster::start_of(3, |options| {
        for_slow_links(options);
        options.limits.outcome_wait_ms = 800;
    });
    check_slow_dispatch(cluster.await).await;
}
