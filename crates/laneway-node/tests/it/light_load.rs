//! A partition with little work writes few ticks and checkpoints.

use laneway_core::ids::PartitionId;
use laneway_node::{GroupStatus, Node, NodeSettings};

use crate::support::{item, pop, push};
use crate::test_util::{TestCluster, advance, one_partition, until};

async fn partition(node: &Node) -> GroupStatus {
    let mut groups = node.status().await.groups.into_iter();
    groups
        .find(|group| group.partition == PartitionId(0))
        .expect("it is hosted")
}

/// A node whose one partition has a message, and has just taken a checkpoint.
async fn start(defers_small_checkpoints: bool) -> Node {
    let cluster = TestCluster::new(1, |_| ());
    let mut settings = NodeSettings::default();
    settings.defers_small_checkpoints = defers_small_checkpoints;
    let started = cluster.try_start_with(0, one_partition(cluster.dir(0)), settings);
    let node = started.await.expect("the node starts");
    until(async || partition(&node).await.checkpoint_index > 0).await;
    push(&node, vec![item("q", "a", "t", "1")]).await;
    advance(7_000).await;
    let idle = partition(&node).await;
    assert_eq!(
        idle.checkpoint_index, idle.applied_index,
        "an idle node defers nothing"
    );
    node
}

#[tokio::test(start_paused = true)]
async fn lease_costs_a_tick_in_four_seconds_and_a_checkpoint_in_a_minute() {
    let node = start(true).await;
    pop(&node, "q").await;
    let before = partition(&node).await;
    advance(50_000).await;
    let after = partition(&node).await;
    assert_eq!(after.applied_index - before.applied_index, 12);
    assert_eq!(after.checkpoint_index, before.checkpoint_index);
    advance(11_000).await;
    assert!(partition(&node).await.checkpoint_index >= after.applied_index);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn chosen_checkpoint_interval_holds_for_a_small_log() {
    let node = start(false).await;
    pop(&node, "q").await;
    let before = partition(&node).await;
    advance(5_500).await;
    assert!(partition(&node).await.checkpoint_index >= before.applied_index);
    node.shutdown().await;
}
