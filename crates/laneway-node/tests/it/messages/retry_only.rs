//! A queue whose failures fill the memory delivers only retries, and the node stays usable.

use laneway_core::command::AckStatus;
use laneway_node::NodeSettings;
use laneway_node::memory::{MemoryCharge, MemoryKind};

use super::*;
use crate::support::{self, ack_item, item, payloads, pop, push};
use crate::test_util::until;

/// Stored state gets half of this.
const TOTAL_BYTES: u64 = 512 << 10;

/// One partition, on nodes with so much memory each.
async fn start(totals: &[u64]) -> TestCluster {
    let mut cluster = TestCluster::new(totals.len(), |options| options.partitions = 1);
    for (at, total) in totals.iter().enumerate() {
        let mut settings = NodeSettings::default();
        settings.memory_bytes_max = *total;
        let node = cluster.try_start_with(at, cluster.options(at), settings).await;
        cluster.nodes[at] = Some(node.unwrap());
    }
    cluster.ready().await;
    cluster
}

async fn await_retry_only(node: &Node, names: &[&str]) {
    until(async || {
        let queues = node.inspector().warnings(DEFAULT_PROJECT).await.retry_only_queues;
        queues.iter().map(|(_, name)| name).eq(names)
    })
    .await;
}

fn backoff(seconds: u32) -> SettleAction {
    SettleAction::Nack {
        delay_seconds: Some(seconds),
        error: Some("boom".into()),
    }
}

/// Takes what is left for stored state, and `beyond` bytes more.
fn fill(node: &Node, beyond: u64) -> MemoryCharge {
    let free = node.memory().free_bytes(MemoryKind::Topics);
    node.memory().charge(MemoryKind::Topics, free + beyond)
}

/// Receives until `count` messages have come.
async fn receive_all(queue: &Client, count: usize) -> Vec<ReceivedMessage> {
    let mut all = Vec::new();
    until(async || {
        all.extend(queue.receive(100).await);
        all.len() >= count
    })
    .await;
    all
}

#[tokio::test(start_paused = true)]
async fn backoff_stops_new_deliveries_but_not_retries_or_other_queues() {
    let cluster = start(&[TOTAL_BYTES]).await;
    let node = cluster.node(0);
    let queue = Client::create(node, "q", QueueType::Standard, QueuePatch::default()).await;
    let other = Client::create(node, "other", QueueType::Standard, QueuePatch::default()).await;
    for _ in 0..8 {
        queue.send((0..100).map(numbered)).await;
    }
    let first = queue.receive(3).await;
    while let batch @ [_, ..] = &queue.receive(10).await[..] {
        queue.settle(batch, |_| backoff(3_600)).await;
    }
    assert!(queue.counts().await.visible > 0);
    await_retry_only(node, &["q"]).await;
    assert!(
        node.inspector()
            .warnings("shop")
            .await
            .retry_only_queues
            .is_empty()
    );

    other.send([numbered(1)]).await;
    assert_eq!(other.drain(ack).await.len(), 1);
    queue.settle(&first, |_| backoff(1)).await;
    assert_eq!(receive_all(&queue, first.len()).await.len(), first.len());
    assert!(queue.receive(100).await.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_follower_limits_a_fifo_queue_to_its_retries_until_it_has_room() {
    let cluster = start(&[TOTAL_BYTES; 3]).await;
    let queue = Client::create(cluster.node(0), "q", QueueType::Fifo, QueuePatch::default()).await;
    queue.send((0..90).map(|number| grouped(number, 2))).await;
    let mut failed = queue.receive(30).await;
    // Two of the three are followers.
    for at in 0..3 {
        await_retry_only(cluster.node(at), &[]).await;
        let _taken = fill(cluster.node(at), TOTAL_BYTES / 4);
        queue.settle(&failed, |_| backoff(0)).await;
        await_retry_only(cluster.node(at), &["q"]).await;
        failed = receive_all(&queue, 30).await;
        assert_eq!(failed.len(), 30);
    }
    queue.settle(&failed, ack).await;
    await_retry_only(cluster.node(0), &[]).await;
    assert_eq!(queue.drain(ack).await.len(), 60);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn dead_letters_stop_a_lane_queue_but_not_its_retries() {
    let cluster = start(&[TOTAL_BYTES]).await;
    let node = cluster.node(0);
    push(node, vec![item("q", "retried", "r", "1")]).await;
    let retried = pop(node, "q").await;
    let items = (0..150).map(|id| item("q", "dead", &id.to_string(), "2"));
    push(node, items.collect()).await;
    let dead = pop(node, "q").await;
    support::ack(
        node,
        ack_item(dead.lanes[0].lane, "149", AckStatus::DeadLetter, dead.lease_id),
    )
    .await;
    push(
        node,
        vec![item("q", "new", "n", "3"), item("other", "l", "o", "4")],
    )
    .await;
    assert!(node.memory().advice().contains("ctl dlq discard"));

    let taken = fill(node, 0);
    await_retry_only(node, &["q"]).await;
    assert!(pop(node, "q").await.lanes.is_empty());
    assert_eq!(payloads(&pop(node, "other").await), ["4"]);
    support::ack(
        node,
        ack_item(retried.lanes[0].lane, "r", AckStatus::Failed, retried.lease_id),
    )
    .await;
    let next = async || payloads(&pop(node, "q").await).pop();
    assert_eq!(eventually(next).await, "1");
    drop(taken);
    assert_eq!(eventually(next).await, "3");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_node_admits_only_a_queue_that_expires_soon() {
    let cluster = start(&[4 * TOTAL_BYTES]).await;
    let node = cluster.node(0);
    let lasting = queue_expiry::create(node, "lasting", 601).await;
    let _taken = fill(node, 1);
    let replies = queue_expiry::create(node, "replies", 600).await;
    let is_admitted = async |queue: &Client| {
        let sent = queue.api.send(&queue.queue, vec![numbered(1)], None).await;
        sent.is_ok_and(|results| results[0].is_ok())
    };
    assert!(is_admitted(&replies).await && !is_admitted(&lasting).await);
    let _reserve = fill(node, TOTAL_BYTES / 8);
    assert!(!is_admitted(&replies).await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn queue_without_retries_probes_once_and_then_twice_for_each_ack() {
    let cluster = start(&[TOTAL_BYTES]).await;
    let node = cluster.node(0);
    let queue = Client::create(node, "q", QueueType::Fifo, QueuePatch::default()).await;
    queue.send((0..30).map(|number| grouped(number, 1))).await;
    queue.settle(&queue.receive(30).await, |_| backoff(3_600)).await;
    queue
        .send((0..30).map(|_| NewMessage {
            dedup_id: Some(fresh_key()),
            ..grouped(1, 2)
        }))
        .await;
    let _taken = fill(node, TOTAL_BYTES / 12);
    await_retry_only(node, &["q"]).await;
    assert!(queue.receive(100).await.is_empty());

    let long_poll = ReceiveRequest {
        wait_seconds: Some(20),
        ..up_to(100)
    };
    let mut batch = queue.api.receive(&queue.queue, long_poll, None).await.unwrap();
    for count in [1, 2, 4, 8] {
        assert_eq!(batch.len(), count);
        queue.settle(&batch, ack).await;
        // A repeated ack earns nothing.
        queue.settle(&batch, ack).await;
        batch = queue.receive(100).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn lane_queue_resumes_while_its_dead_letters_stay() {
    let cluster = start(&[TOTAL_BYTES]).await;
    let node = cluster.node(0);
    let items = |lane, count| {
        (0..count)
            .map(|id: u32| item("q", lane, &id.to_string(), "1"))
            .collect()
    };
    push(node, items("dead", 150)).await;
    let dead = pop(node, "q").await;
    support::ack(
        node,
        ack_item(dead.lanes[0].lane, "149", AckStatus::DeadLetter, dead.lease_id),
    )
    .await;
    push(node, items("new", 10)).await;
    let _taken = fill(node, 0);
    await_retry_only(node, &["q"]).await;

    let mut batch = eventually(async || Some(pop(node, "q").await).filter(|it| !it.lanes.is_empty())).await;
    for (count, last) in [(1, "0"), (2, "2"), (3, "5"), (4, "9")] {
        assert_eq!(payloads(&batch).len(), count);
        support::ack(
            node,
            ack_item(batch.lanes[0].lane, last, AckStatus::Completed, batch.lease_id),
        )
        .await;
        batch = pop(node, "q").await;
    }
    cluster.stop().await;
}
