//! Which nodes stay in service during a fault, with the default timeouts.

use laneway_core::ids::PartitionId;

use super::placement::push_to_lane;
use super::*;
use crate::test_util::until;

fn default_timeouts(options: &mut NodeConfig) {
    options.raft.election_ms_min = laneway_raft::ELECTION_MS_MIN;
    options.raft.election_ms_max = laneway_raft::ELECTION_MS_MAX;
}

/// Three nodes, of which the first leads every group for the next five seconds.
async fn led_by_first() -> TestCluster {
    let cluster = TestCluster::start_with(default_timeouts).await;
    push_to_lane(cluster.node(0), 0).await;
    for node in [2, 1] {
        let lead = ClusterChange::TransferLeader(None, node);
        eventually(async || cluster.node(0).change_cluster(lead).await.ok()).await;
    }
    cluster.settle().await;
    cluster
}

/// Three nodes that all lead, and have no reason to move a leader.
async fn balanced() -> TestCluster {
    let cluster = TestCluster::start_with(default_timeouts).await;
    push_to_lane(cluster.node(0), 0).await;
    advance(8_000).await;
    cluster
}

fn probes(cluster: &TestCluster) -> [bool; 3] {
    [0, 1, 2].map(|at| cluster.node(at).own_readiness().ready)
}

async fn led(node: &Node) -> usize {
    node.status()
        .await
        .groups
        .iter()
        .filter(|group| group.leads)
        .count()
}

async fn terms(node: &Node) -> Vec<u64> {
    node.cluster()
        .await
        .groups
        .iter()
        .map(|group| group.term)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn leader_that_hears_nothing_is_replaced_within_two_seconds() {
    let cluster = led_by_first().await;
    cluster.cut(&[[1, 0], [2, 0]]);
    advance(2_000).await;
    assert_eq!(led(cluster.node(1)).await + led(cluster.node(2)).await, 5);
    assert_eq!(probes(&cluster), [false, true, true]);
    assert!(cluster.node(0).is_withdrawn());

    cluster.cut(&[]);
    until(async || probes(&cluster) == [true; 3] && led(cluster.node(0)).await > 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn stalled_disk_fails_the_probe_and_delays_sends_by_under_three_seconds() {
    let cluster = led_by_first().await;
    cluster.stall_disks(&[0]);
    let began = Instant::now();
    join_all((1..25).map(|lane| push_to_lane(cluster.node(lane % 3), lane))).await;
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
    advance(1_000).await;
    assert_eq!(probes(&cluster), [false, true, true]);
    assert_eq!(cluster.node(0).avoid(), Some(Avoid::DiskStalled));

    cluster.stall_disks(&[]);
    until(async || probes(&cluster) == [true; 3] && led(cluster.node(0)).await > 0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_a_broken_link_serve_once_the_third_node_leads() {
    let cluster = balanced().await;
    cluster.cut(&[[0, 1]]);
    until(async || led(cluster.node(2)).await == 5 && probes(&cluster) == [true; 3]).await;
    join_all((1..25).map(|lane| push_to_lane(cluster.node(lane % 3), lane))).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_cluster_keeps_its_nodes_and_its_leaders() {
    let cluster = balanced().await;
    let before = terms(cluster.node(0)).await;
    let stays_in_service = async |millis: u64| {
        for _ in 0..millis / 50 {
            advance(50).await;
            assert_eq!(probes(&cluster), [true; 3]);
            assert!(!cluster.nodes.iter().flatten().any(Node::is_withdrawn));
        }
    };
    cluster.stall_disks(&[0, 1, 2]);
    tokio::join!(push_to_lane(cluster.node(0), 1), async {
        stays_in_service(4_000).await;
        cluster.stall_disks(&[]);
    });
    stays_in_service(1_000).await;
    assert_eq!(terms(cluster.node(0)).await, before);

    // Round trips grow to 800 ms, at which every node takes its peers for silent between two pings.
    for one_way in [100, 200, 300, 400, 400] {
        cluster.set_extra_latency(Duration::from_millis(one_way));
        stays_in_service(1_000).await;
    }
    assert_eq!(terms(cluster.node(0)).await, before);

    // At 1.4 s, heartbeats time out and no leader lasts.
    cluster.set_extra_latency(Duration::from_millis(700));
    stays_in_service(8_000).await;
    cluster.set_extra_latency(Duration::ZERO);
    cluster.ready().await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn next_node_may_stop_once_a_node_with_a_new_disk_is_ready() {
    for has_layout in [false, true] {
        let mut cluster = TestCluster::start().await;
        if has_layout {
            cluster.set_replicas(3).await;
        }
        cluster.stop_node(2).await;
        cluster.disks[2] = empty_disk();
        cluster.set_extra_latency(Duration::from_millis(20));
        cluster.start_node(2).await;
        until(async || cluster.node(2).own_readiness().ready).await;
        cluster.crash(1).await;
        join_all((0..32).map(|lane| push_to_lane(cluster.node(2), lane))).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn learner_notices_that_its_leader_has_stepped_down() {
    let mut cluster = TestCluster::start_of(4, default_timeouts).await;
    cluster.set_replicas(3).await;
    let groups = cluster.node(0).cluster().await.groups;
    let catalog = groups
        .iter()
        .find(|group| group.partition == PartitionId::CATALOG)
        .unwrap();
    for member in &catalog.members {
        if member.voter && Some(member.node) != catalog.leader {
            cluster.crash(usize::from(member.node - 1)).await;
        }
    }
    advance(6_000).await;
    let learner = catalog.members.iter().find(|member| !member.voter).unwrap();
    let reasons = cluster.node(usize::from(learner.node - 1)).readiness().reasons;
    assert!(
        reasons
            .iter()
            .any(|reason| reason.starts_with("catalog has no leader")),
        "{reasons:?}"
    );
    cluster.stop().await;
}
