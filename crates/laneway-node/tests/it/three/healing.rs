//! Operations that overlap with faults or with each other, after which the cluster must heal by itself.

use std::collections::BTreeSet;

use laneway_core::ids::PartitionId;
use laneway_node::PlacementChange;
use laneway_node::backup::restore_on;
use laneway_node::routing::with_partial_reads;

use super::placement::{push_to_lane, until};
use super::*;
use crate::support::{fill_backlog, small};
use crate::test_util::grow;

const LANES: usize = 16;

fn at(node: u16) -> usize {
    usize::from(node - 1)
}

fn configure(replicas: Option<u16>, rebuild_after_seconds: Option<u32>) -> PlacementChange {
    PlacementChange::Configure {
        replicas,
        rebuild_after_seconds,
        move_bytes_per_second: None,
    }
}

/// Waits until all groups have leaders and these voters pass `wanted`. Returns the voters of each group.
async fn voters_where(node: &Node, wanted: impl Fn(&[Vec<u16>]) -> bool) -> Vec<Vec<u16>> {
    until(async || {
        let now = node.placement().await;
        let voters: Vec<_> = now.groups.iter().map(|group| group.voters.clone()).collect();
        let is_led = now.groups.iter().all(|group| group.leader.is_some());
        (is_led && wanted(&voters)).then_some(voters).ok_or(now)
    })
    .await
}

/// Of the child's three voters, only `running` runs, and `missed` was down during the split. The parent has
/// moved from `missed` to `rebuilt`.
struct MissedSplit {
    cluster: TestCluster,
    running: u16,
    missed: u16,
    rebuilt: u16,
}

async fn miss_a_split() -> MissedSplit {
    let mut cluster = TestCluster::start_of(5, |options| options.partitions = 1).await;
    cluster.change_placement(configure(Some(3), None)).await;
    let voters = voters_where(cluster.node(0), |voters| voters[0].len() == 3).await;
    let [running, lost, missed] = voters[0][..].try_into().unwrap();
    for spare in (1..=5).filter(|node| !voters[0].contains(node)) {
        // A file in the place of its directory keeps the child from moving.
        let child = cluster.dir(at(spare)).join("partitions/0001");
        cluster.vfs(at(spare)).create(&child).unwrap();
    }
    cluster.stop_node(at(missed)).await;
    let node = cluster.node(at(running));
    grow(node, 2).await;
    voters_where(node, |voters| voters.len() == 3).await;
    // The log is purged, so that the parent's new replica does not replay the split.
    fill_backlog(node).await;
    until(async || node.change_placement(configure(None, Some(1)), false).await).await;
    let voters = voters_where(node, |voters| !voters[0].contains(&missed)).await;
    assert_eq!(voters[1], [running, lost, missed]);
    let rebuilt = *voters[0].iter().find(|node| !voters[1].contains(node)).unwrap();
    cluster.stop_node(at(lost)).await;
    // A leader that has not stepped down yet would open the missing replica by itself.
    until(async || {
        let reasons = cluster.node(at(running)).readiness().reasons;
        let is_leaderless = reasons
            .iter()
            .any(|reason| reason.contains("partition 1 has no leader"));
        is_leaderless.then_some(()).ok_or(reasons)
    })
    .await;
    MissedSplit {
        cluster,
        running,
        missed,
        rebuilt,
    }
}

impl MissedSplit {
    /// Waits until the returned node has applied what the child held, which takes a leader.
    async fn child_serves(&self) {
        let applied = async |node: u16| {
            let groups = self.cluster.node(at(node)).status().await.groups;
            groups
                .iter()
                .find(|group| group.partition == PartitionId(1))
                .map(|child| child.applied_index)
        };
        let before = applied(self.running).await;
        assert!(before > Some(2));
        until(async || {
            let now = applied(self.missed).await;
            (now >= before).then_some(()).ok_or(now)
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_missed_a_split_helps_to_elect_a_leader() {
    let mut split = miss_a_split().await;
    split.cluster.start_node(at(split.missed)).await;
    split.child_serves().await;
    join_all((0..LANES).map(|lane| push_to_lane(split.cluster.node(at(split.running)), lane))).await;
    split.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn missed_child_gets_a_leader_while_its_parent_has_no_quorum() {
    let mut split = miss_a_split().await;
    split.cluster.stop_node(at(split.rebuilt)).await;
    split.cluster.start_node(at(split.missed)).await;
    split.child_serves().await;
    split.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn listing_does_not_wait_for_the_voters_of_a_replica_that_moved_away() {
    let mut cluster = TestCluster::start_with(|options| options.limits.leader_wait_ms = 600_000).await;
    push_to_lane(cluster.node(0), 0).await;
    cluster.stop_node(0).await;
    let node = cluster.node(1);
    until(async || node.change_placement(configure(Some(2), None), false).await).await;
    voters_where(node, |voters| voters[..4].iter().all(|group| *group == [2, 3])).await;
    cluster.stop_node(2).await;
    // Its replicas still list all three nodes as voters, and two of those run.
    cluster.start_node(0).await;
    let listing = tokio::time::timeout(6 * SOON, with_partial_reads(cluster.node(0).queues()));
    let error = listing.await.unwrap().0.unwrap_err();
    assert!(error.message.contains("no partition can be read"), "{error}");
    cluster.stop().await;
}

/// Three stopped nodes, of which the given ones hold a backup of a cluster that grew from four partitions to
/// eight.
async fn restored_on(nodes: &[u16]) -> TestCluster {
    let cluster = TestCluster::new(3, |_| ());
    let source = TestCluster::start_of(1, |_| ()).await.node(0).clone();
    join_all((0..LANES).map(|lane| push_to_lane(&source, lane))).await;
    grow(&source, 8).await;
    let (mut backup, mut bytes) = (until(async || source.backup().await).await, Vec::new());
    while let Some(chunk) = std::future::poll_fn(|context| backup.poll_chunk(context)).await {
        bytes.extend_from_slice(&chunk.unwrap());
    }
    source.shutdown().await;
    for node in nodes {
        restore_on(
            cluster.vfs(at(*node)),
            &bytes[..],
            &cluster.options(at(*node)),
            || Ok(()),
        )
        .unwrap();
    }
    cluster
}

impl TestCluster {
    async fn start_together(&mut self) {
        let started = join_all((0..3).map(|at| self.try_start(at, self.options(at)))).await;
        self.nodes = started.into_iter().map(|node| Some(node.unwrap())).collect();
    }

    /// Checks that all three nodes vote in every group, and that the first `lanes` lanes have their message.
    async fn assert_whole(self, lanes: usize) {
        let is_whole =
            |voters: &[Vec<u16>]| voters.len() == 9 && voters.iter().all(|group| *group == [1, 2, 3]);
        for node in self.nodes.iter().flatten() {
            voters_where(node, is_whole).await;
        }
        self.ready().await;
        let mut delivered = BTreeSet::new();
        until(async || {
            if let Ok(mut reply) = self.node(2).pop(pop_request("q")).await {
                reply.delivered();
                delivered.extend(payloads(&reply));
            }
            (delivered.len() == lanes).then_some(()).ok_or(delivered.len())
        })
        .await;
        self.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restored_grown_cluster_heals_after_a_restart_while_it_adds_a_node() {
    let mut cluster = restored_on(&[1]).await;
    cluster.start_together().await;
    let groups = until(async || {
        let groups = cluster.node(2).status().await.groups;
        let has_child = groups
            .iter()
            .any(|group| group.partition == PartitionId(4) && group.applied_index > 0);
        has_child.then_some(groups).ok_or("node 3 has no new partition")
    })
    .await;
    // Without the catalog it could be elected in that partition, and would never serve it.
    assert_eq!(groups[0].partition, PartitionId::CATALOG);
    assert!(groups[0].last_index > 0, "{groups:?}");
    for at in 0..3 {
        cluster.stop_node(at).await;
    }
    cluster.start_together().await;
    cluster.assert_whole(LANES).await;
}

#[tokio::test(start_paused = true)]
async fn same_backup_restored_on_every_node_gives_one_cluster() {
    let mut cluster = restored_on(&[1, 2, 3]).await;
    cluster.start_together().await;
    cluster.assert_whole(LANES).await;
}

#[tokio::test(start_paused = true)]
async fn restored_node_serves_alone_and_later_copies_join_it() {
    let mut cluster = restored_on(&[1, 2, 3]).await;
    cluster.start_node(2).await;
    push_to_lane(cluster.node(2), LANES).await;
    cluster.start_node(0).await;
    cluster.start_node(1).await;
    cluster.assert_whole(LANES + 1).await;
}

#[tokio::test(start_paused = true)]
async fn restored_nodes_that_both_served_refuse_until_one_is_emptied() {
    let mut cluster = restored_on(&[1, 2]).await;
    cluster.start_node(0).await;
    push_to_lane(cluster.node(0), LANES).await;
    cluster.stop_node(0).await;
    cluster.start_node(1).await;
    push_to_lane(cluster.node(1), LANES + 1).await;
    cluster.start_node(0).await;
    for node in cluster.nodes.iter().flatten() {
        until(async || {
            let now = node.readiness();
            let says_why = now
                .reasons
                .iter()
                .any(|reason| reason.contains("restored from the same backup"));
            (!now.ready && says_why).then_some(()).ok_or(now)
        })
        .await;
        let error = node.pop(pop_request("q")).await.unwrap_err();
        assert!(error.message.contains("separate clusters"), "{error}");
    }
    cluster.wipe(1).await;
    cluster.start_node(1).await;
    cluster.start_node(2).await;
    cluster.assert_whole(LANES + 1).await;
}

#[tokio::test(start_paused = true)]
async fn interrupted_discard_of_restored_data_is_finished_at_the_next_start() {
    let mut cluster = restored_on(&[1, 2]).await;
    let (disk, dir) = (cluster.vfs(1), cluster.dir(1));
    disk.rename(&dir.join("restored"), &dir.join("restored-discard"))
        .unwrap();
    disk.remove(&dir.join("identity")).unwrap();
    cluster.start_together().await;
    cluster.assert_whole(LANES).await;
}

#[tokio::test]
async fn corrupt_tombstone_of_a_later_partition_is_found_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = Node::start(small(dir.path())).await.unwrap();
    node.shutdown().await;
    std::fs::create_dir_all(dir.path().join("partitions")).unwrap();
    std::fs::write(dir.path().join("partitions/0007.dropped"), "not a tombstone").unwrap();
    let error = Node::start(small(dir.path())).await.unwrap_err().to_string();
    assert!(error.contains("0007.dropped"), "{error}");
}
