//! Recovering the groups that lost their quorum, while the cluster runs.

use std::collections::BTreeSet;
use std::ops::Range;

use laneway_core::ids::PartitionId;
use laneway_node::PopRequest;
use laneway_node::cluster::{RecoveryReport, RecoverySource};

use super::placement::until;
use super::*;
use crate::growth::grow;
use crate::stopped_log::{StoppedLog, without_checkpoints};

/// One message per lane, whose payload is the lane's number.
async fn push_lanes(node: &Node, queue: &str, lanes: Range<usize>) {
    let push_one = async |lane: usize| {
        let request = || PushRequest {
            request_id: None,
            items: vec![item(queue, &lane.to_string(), "id", &lane.to_string())],
        };
        until(async || node.push(request()).await).await;
    };
    join_all(lanes.map(push_one)).await;
}

/// Pops until it has all of `wanted` and the queue is empty. No message may come twice.
async fn drain(node: &Node, queue: &str, wanted: Range<usize>) -> BTreeSet<usize> {
    let mut delivered = BTreeSet::new();
    until(async || {
        let request = PopRequest {
            auto_ack: true,
            ..pop_request(queue)
        };
        let mut reply = node.pop(request).await.map_err(|error| error.message)?;
        reply.delivered();
        for payload in payloads(&reply) {
            assert!(delivered.insert(payload.parse().unwrap()), "{payload} came twice");
        }
        let is_done = reply.lanes.is_empty() && wanted.clone().all(|lane| delivered.contains(&lane));
        is_done.then_some(()).ok_or_else(|| format!("{delivered:?}"))
    })
    .await;
    delivered
}

fn sources(report: &RecoveryReport) -> Vec<(PartitionId, RecoverySource)> {
    let groups = report.groups.iter();
    groups.map(|group| (group.partition, group.source)).collect()
}

impl TestCluster {
    /// Waits until the survivors agree that the nodes are gone.
    async fn dry_run(&self, lost: &[u16]) -> RecoveryReport {
        until(async || self.node(0).recover_cluster(lost, true).await).await
    }

    async fn recover(&self, lost: &[u16]) -> RecoveryReport {
        self.dry_run(lost).await;
        self.node(0).recover_cluster(lost, false).await.unwrap()
    }

    async fn lose(&mut self, nodes: &[u16]) {
        let lost = nodes
            .iter()
            .map(|node| self.nodes[usize::from(node - 1)].take().unwrap());
        let lost: Vec<_> = lost.collect();
        join_all(lost.iter().map(Node::shutdown)).await;
    }

    async fn voters_everywhere(&self, count: usize) {
        self.settled(|now| now.groups.iter().all(|group| group.voters.len() == count))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_four_are_lost_and_only_their_groups_are_recovered() {
    let mut cluster = TestCluster::start_of(4, |_| ()).await;
    cluster.set_replicas(3).await;
    push_lanes(cluster.node(0), "q", 0..32).await;
    cluster.settle().await;
    let before = cluster.node(0).placement().await;
    let is_lost = |voters: &[u16]| voters.contains(&3) && voters.contains(&4);
    let expected = before.groups.iter().filter(|group| is_lost(&group.voters));
    let expected: Vec<_> = expected
        .map(|group| (group.partition, RecoverySource::Replica))
        .collect();
    cluster.lose(&[3, 4]).await;

    assert_eq!(sources(&cluster.dry_run(&[3, 4]).await), expected);
    for (lost, reason) in [
        (&[2, 3, 4][..], "node 2 responds"),
        (&[1, 3, 4], "node 1 responds"),
        (&[3], "node 4 does not respond"),
        (&[3, 4, 9], "node 9 is not a member"),
    ] {
        let error = cluster.node(0).recover_cluster(lost, false).await.unwrap_err();
        assert!(
            error.code == "conflict" && error.message.contains(reason),
            "{error}"
        );
    }
    assert!(!cluster.has_file(0, "fenced"));

    // Two operators at once, and each gives up now and then.
    let operator = async |at: usize| {
        let mut patience = Duration::from_millis(5);
        until(async || {
            patience = (patience * 2).min(SOON);
            let attempt = tokio::time::timeout(patience, cluster.node(at).recover_cluster(&[3, 4], false));
            attempt
                .await
                .map_err(|_| String::new())?
                .map_err(|error| error.message)
        })
        .await
    };
    tokio::join!(operator(0), operator(1));
    assert_eq!(cluster.dry_run(&[3, 4]).await.healthy_groups, 5);
    push_lanes(cluster.node(1), "q", 32..64).await;

    // The fence outlasts a restart, and the lost nodes' old quorum does them no good.
    cluster.stop_node(1).await;
    cluster.start_node(1).await;
    for at in [2, 3] {
        cluster.start_node(at).await;
    }
    for at in [2, 3] {
        let failure = until(async || cluster.node(at).failure().ok_or(())).await;
        assert!(failure.contains("declared this node's data lost"), "{failure}");
        cluster.stop_node(at).await;
        cluster.start_node(at).await;
    }
    cluster.voters_everywhere(3).await;
    until(async || cluster.has_file(3, "fenced").then_some(()).ok_or(())).await;
    assert_eq!(drain(cluster.node(3), "q", 0..64).await.len(), 64);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn partition_without_a_replica_comes_back_empty() {
    let mut cluster = TestCluster::start().await;
    cluster.set_replicas(1).await;
    push_lanes(cluster.node(0), "q", 0..32).await;
    let before = cluster.node(0).placement().await;
    let expected = before.groups.iter().filter(|group| group.voters == [3]);
    let expected: Vec<_> = expected
        .map(|group| (group.partition, RecoverySource::Empty))
        .collect();
    cluster.lose(&[3]).await;

    assert_eq!(sources(&cluster.recover(&[3]).await), expected);
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    push_lanes(cluster.node(1), "q", 32..64).await;
    let delivered = drain(cluster.node(0), "q", 32..64).await.len();
    assert!((33..64).contains(&delivered), "{delivered}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn survivor_that_missed_a_split_repeats_it() {
    let mut cluster = TestCluster::start_of(4, |_| ()).await;
    cluster.set_replicas(3).await;
    push_lanes(cluster.node(0), "q", 0..32).await;
    cluster.settle().await;
    cluster.stop_node(0).await;
    until(async || cluster.node(1).growth().grow(8, false).await).await;
    grow(cluster.node(1), 8).await;
    cluster.lose(&[3, 4]).await;
    cluster.start_node(0).await;

    let report = cluster.recover(&[3, 4]).await;
    let repeated = report
        .groups
        .iter()
        .filter(|group| group.source == RecoverySource::Parent);
    assert!(repeated.count() >= 1, "{report:?}");
    push_lanes(cluster.node(0), "q", 32..64).await;
    assert_eq!(drain(cluster.node(1), "q", 0..64).await.len(), 64);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn catalog_and_parent_that_are_behind_the_other_partitions_catch_up() {
    let mut cluster = TestCluster::start_with(without_checkpoints).await;
    // A late checkpoint of this start would pass for that of the next.
    until(async || {
        let groups = cluster.node(0).status().await.groups;
        let are_written = groups.iter().all(|group| group.checkpoint_index > 0);
        are_written.then_some(()).ok_or(groups)
    })
    .await;
    cluster.node(0).growth().grow(4, true).await.unwrap();
    push_lanes(cluster.node(0), "old", 0..32).await;
    cluster.settle().await;
    let before = cluster.node(0).status().await.groups;
    cluster.stop_node(0).await;
    let log = StoppedLog::open(cluster.vfs(0), &cluster.options(0));
    let mut marks = [PartitionId::CATALOG, PartitionId(0)].map(|group| log.mark(group));
    drop(log);
    cluster.start_node(0).await;
    // Each start takes one checkpoint, and a log cannot go back behind it.
    for mark in &mut marks {
        let checkpoint = |groups: &[laneway_node::GroupStatus]| {
            let group = groups.iter().find(|group| group.partition == mark.0);
            group.unwrap().checkpoint_index
        };
        let taken = until(async || {
            let now = checkpoint(&cluster.node(0).status().await.groups);
            (now > checkpoint(&before)).then_some(now).ok_or(now)
        });
        let taken = taken.await;
        mark.1 = mark.1.max(taken);
    }
    cluster.ready().await;
    push_lanes(cluster.node(0), "new", 0..32).await;
    grow(cluster.node(0), 5).await;
    cluster.settle().await;
    until(async || {
        (cluster.node(0).status().await.groups.len() == 6)
            .then_some(())
            .ok_or(())
    })
    .await;
    cluster.lose(&[1, 2, 3]).await;
    let log = StoppedLog::open(cluster.vfs(0), &cluster.options(0));
    marks.into_iter().for_each(|mark| log.go_back(mark));
    drop(log);
    cluster.start_node(0).await;

    let report = cluster.recover(&[2, 3]).await;
    assert_eq!((report.groups.len(), report.healthy_groups), (6, 0));
    assert!(
        report.catalog_changes_lost > 0 && report.lost_queues == ["new"],
        "{report:?}"
    );
    push_lanes(cluster.node(0), "newer", 100..132).await;
    assert_eq!(drain(cluster.node(0), "newer", 100..132).await.len(), 32);
    assert_eq!(drain(cluster.node(0), "old", 0..32).await.len(), 32);

    for at in [1, 2] {
        cluster.disks[at] = empty_disk();
        cluster.start_node(at).await;
    }
    cluster.voters_everywhere(3).await;
    assert_eq!(cluster.node(2).placement().await.groups.len(), 6);
    cluster.stop().await;
}
