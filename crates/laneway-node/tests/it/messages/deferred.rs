//! Partitions copy a queue with `expiresAfter` only when they need it.

use laneway_core::ids::PartitionId;
use laneway_node::FeatureLevel;

use super::queue_expiry::{await_deletion, create, expires_after};
use super::*;
use crate::test_util::grow;

/// Counts the partitions that write to their log during `work`. The first node must be running.
async fn writers(cluster: &TestCluster, work: impl AsyncFnOnce()) -> usize {
    let ends = async || {
        cluster.settle().await;
        let groups = cluster.node(0).status().await.groups.into_iter();
        let partitions = groups.filter(|group| group.partition != PartitionId::CATALOG);
        Vec::from_iter(partitions.map(|group| group.last_index))
    };
    let before = ends().await;
    Box::pin(work()).await;
    let after = ends().await;
    before.iter().zip(&after).filter(|(old, new)| old != new).count()
}

async fn start(nodes: usize) -> TestCluster {
    let cluster = TestCluster::start_of(nodes, |options| options.partitions = 4).await;
    let level = cluster.node(0).require_level(FeatureLevel::LATEST, "the test");
    level.await.unwrap();
    cluster
}

/// Makes every partition catch up.
async fn create_plain(cluster: &TestCluster) -> Client {
    Client::create(
        cluster.node(0),
        "plain",
        QueueType::Standard,
        QueuePatch::default(),
    )
    .await
}

async fn delete(queue: &Client) {
    queue.api.delete_queue(&queue.queue, true).await.unwrap();
}

async fn try_send(queue: &Client) -> Option<ErrorCode> {
    code(queue.api.send(&queue.queue, vec![numbered(0)], None).await)
}

#[tokio::test(start_paused = true)]
async fn only_the_partitions_with_its_messages_write() {
    let cluster = start(3).await;
    create_plain(&cluster).await;
    let reads = async || {
        let queue = create(cluster.node(0), "replies", 600).await.via(cluster.node(1));
        assert!(
            queue
                .api
                .receive(&queue.queue, up_to(1), None)
                .await
                .unwrap()
                .is_empty()
        );
        assert_eq!(queue.counts().await.visible, 0);
        assert!(queue.peek_all(10, None).await.is_empty());
        // Declaring an existing queue changes nothing.
        create_plain(&cluster).await;
    };
    assert_eq!(writers(&cluster, reads).await, 0);
    let expiry = async || await_deletion(&create(cluster.node(0), "unused", 1).await).await;
    assert_eq!(writers(&cluster, expiry).await, 0);

    let queue = create(cluster.node(2), "replies", 600).await;
    let send = async || assert_eq!(try_send(&queue).await, None);
    assert_eq!(writers(&cluster, send).await, 1);
    // A change of its settings copies it everywhere, and empty copies need no entry to go.
    let update = async || {
        drop(
            queue
                .api
                .update_queue(&queue.queue, expires_after(900))
                .await
                .unwrap(),
        )
    };
    assert_eq!(writers(&cluster, update).await, 4);
    assert_eq!(writers(&cluster, async || delete(&queue).await).await, 1);
    for at in 0..3 {
        assert_eq!(
            try_send(&queue.via(cluster.node(at))).await,
            Some(ErrorCode::QueueNotFound)
        );
    }
    drop(queue);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_a_node_misses_goes_to_every_partition() {
    let mut cluster = start(3).await;
    let queue = create(cluster.node(0), "replies", 600).await;
    create_plain(&cluster).await;
    cluster.stop_node(2).await;
    cluster.ready().await;
    assert_eq!(writers(&cluster, async || delete(&queue).await).await, 4);
    let creation = async || drop(create(cluster.node(0), "next", 600).await);
    assert_eq!(writers(&cluster, creation).await, 0);
    drop(queue);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_does_not_send_to_a_deleted_queue() {
    let mut cluster = start(3).await;
    let queue = create(cluster.node(0), "replies", 600).await;
    create_plain(&cluster).await;
    create(cluster.node(2), "later", 600).await;
    // Its checkpoint now ends with a change that the other nodes have deferred.
    cluster.stop_node(2).await;
    cluster.start_node(2).await;
    cluster.ready().await;
    create(cluster.node(2), "later", 600).await;

    delete(&queue).await;
    cluster.crash(2).await;
    cluster.start_node(2).await;
    let queue = queue.via(cluster.node(2));
    assert!(queue.api.resolve(&queue.queue).await.is_err());
    drop(queue);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn it_survives_a_split_and_takes_dead_letters() {
    let cluster = start(1).await;
    let queue = create(cluster.node(0), "replies", 600).await;
    grow(cluster.node(0), 6).await;
    for number in 0..20 {
        queue.send([numbered(number)]).await;
    }
    let dlq = create(cluster.node(0), "dlq", 600).await;
    let policy = |dlq: &Client| QueuePatch {
        dead_letter: Some(Some((dlq.queue.key.clone(), 1))),
        ..QueuePatch::default()
    };
    queue.api.update_queue(&queue.queue, policy(&dlq)).await.unwrap();
    queue.drain(nack).await;
    assert_eq!(sorted(&dlq.drain(ack).await), Vec::from_iter(0..20));
    // No partition has data of this one, but any could move a message into it.
    let empty = create(cluster.node(0), "empty", 600).await;
    queue
        .api
        .update_queue(&queue.queue, policy(&empty))
        .await
        .unwrap();
    assert_eq!(writers(&cluster, async || delete(&empty).await).await, 6);
    drop((queue, dlq, empty));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn partitions_fall_behind_by_a_limited_number_of_changes() {
    let cluster = start(1).await;
    let churn = async || {
        for _ in 0..128 {
            delete(&create(cluster.node(0), "replies", 600).await).await;
        }
    };
    assert_eq!(writers(&cluster, churn).await, 4);
    cluster.stop().await;
}
