//! The order in which a standard queue delivers its backlog.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::*;

/// Sends `count` messages, and changes the slot after every `run`.
async fn backlog(node: &Node, name: &str, count: u32, run: u32) -> Client {
    let queue = Client::create(node, name, QueueType::Standard, QueuePatch::default()).await;
    let batch = run.min(100);
    for first in (0..count).step_by(batch as usize) {
        let key = format!("laneway-slot-{}.{first}", first / run * 7 % 64);
        let messages = (first..first + batch).map(numbered).collect();
        advance(1).await;
        queue.api.send(&queue.queue, messages, Some(&key)).await.unwrap();
    }
    queue
}

async fn take(queue: &Client, count: u32) -> Vec<ReceivedMessage> {
    queue.api.receive(&queue.queue, up_to(count), None).await.unwrap()
}

async fn check_drain(queue: &Client, count: usize, batch: u32, at_once: usize) {
    let mut receives: FuturesUnordered<_> = (0..at_once).map(|_| take(queue, batch)).collect();
    let mut order = Vec::new();
    while let Some(messages) = receives.next().await {
        order.extend(messages.iter().map(|it| number(&it.message)));
        if !messages.is_empty() {
            receives.push(take(queue, batch));
        }
    }
    assert_eq!(order.len(), count);
    assert!(
        order
            .iter()
            .zip(0u32..)
            .all(|(number, place)| *number <= place + 50),
        "{order:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn scattered_backlog_comes_oldest_first() {
    let (node, cluster) = one_node().await;
    for (batch, at_once) in [(7, 1), (100, 4)] {
        let queue = backlog(&node, &format!("q{batch}"), 600, 4).await;
        check_drain(&queue, 600, batch, at_once).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn backlog_in_runs_comes_oldest_first_from_all_leaders() {
    let cluster = TestCluster::start_of(3, |_| ()).await;
    let queue = backlog(cluster.node(0), "q", 2_000, 200).await;
    cluster.settle().await;
    check_drain(&queue.via(cluster.node(1)), 2_000, 70, 1).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn old_messages_hold_up_neither_a_tenant_nor_the_rest_when_they_fail() {
    let cluster = TestCluster::start_of(1, |options| options.partitions = 1).await;
    let queue = backlog(cluster.node(0), "q", 100, 50).await;
    let mut seen = Vec::new();
    for _ in 0..4 {
        let failed = take(&queue, 1).await;
        seen.push(number(&failed[0].message));
        queue
            .settle(&failed, |_| SettleAction::Visibility { seconds: 0 })
            .await;
    }
    assert_eq!(seen, [0, 0, 0, 50]);

    let queue = backlog(cluster.node(0), "shared", 100, 50).await;
    queue
        .send([NewMessage {
            tenant: Some("small".into()),
            ..numbered(100)
        }])
        .await;
    for expected in [0, 50, 100] {
        assert_eq!(number(&take(&queue, 1).await[0].message), expected);
    }
    cluster.stop().await;
}
