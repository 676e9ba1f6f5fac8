//! Reads of many groups share one request to each follower.

use futures_util::future::join_all;
use laneway_core::ids::PartitionId;
use laneway_raft::{AppliedState, Group, GroupOptions};
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, ms};
use crate::cluster::raft_id;
use crate::harness::{Gate, Recorder, Replica, body};

/// The size of the frame that asks a follower to confirm so many groups.
fn request_bytes(groups: usize) -> usize {
    25 + 18 * groups
}

/// The size of the response for one group.
const RESPONSE_BYTES: usize = 25;

/// Replaces the cluster's group with `count` others, which node 1 leads. The timers of the `slow` nodes do
/// not fire again during the test, as in a process that is paused.
async fn groups(cluster: &Cluster, count: u16, slow: &[u16]) -> Vec<Vec<Replica>> {
    for (replica, ..) in cluster.nodes.values() {
        replica.group.shutdown().await;
    }
    let mut groups = Vec::new();
    for partition in (1..=count).map(PartitionId) {
        let mut replicas = Vec::new();
        for (node, (_, peers, wal)) in &cluster.nodes {
            let mut options = GroupOptions::new(partition, raft_id(*node));
            if slow.contains(node) {
                options.heartbeat_ms *= 1_000;
                options.election_ms_min *= 1_000;
                options.election_ms_max *= 1_000;
            }
            let machine = Recorder::new();
            let opened = Group::open(
                options,
                wal.clone(),
                wal.recovered(partition),
                AppliedState::default(),
                machine.fsm.clone(),
                Some(peers.clone()),
                None,
            );
            let group = opened.await.unwrap();
            replicas.push(Replica { group, machine });
        }
        let voters = (1..=3).map(raft_id).collect();
        replicas[0].group.initialize(voters).await.unwrap();
        replicas[0].term().await;
        groups.push(replicas);
    }
    // The last keepalive at the old pace.
    sleep(ms(150)).await;
    groups
}

/// Makes `reads` concurrent reads, spread over four groups. Returns the bytes sent to one follower.
async fn cost_of_reads(reads: usize) -> usize {
    let cluster = Cluster::start(ms(0)).await;
    let groups = groups(&cluster, 4, &[1, 2, 3]).await;
    let sent = cluster.count_bytes();
    let leaders = groups.iter().cycle().take(reads);
    let indexes = join_all(leaders.map(|replicas| replicas[0].group.read_index())).await;
    assert_eq!(indexes, vec![Ok(1); reads]);
    sent()
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_of_all_groups_take_one_request() {
    for reads in [1, 4, 400] {
        assert_eq!(cost_of_reads(reads).await, request_bytes(reads.min(4)));
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_leader_cannot_read() {
    let cluster = Cluster::start(ms(0)).await;
    let replicas = groups(&cluster, 1, &[1]).await.remove(0);
    let old = &replicas[0].group;
    // Node 1 gets only the responses to its shared reads, so it never learns of the election.
    cluster.block(|_, to, bytes| to == 1 && bytes != RESPONSE_BYTES);
    assert_eq!(old.read_index().await, Ok(1));
    tokio::select! {
        term = replicas[1].term() => replicas[1].apply(term, 0..1).await,
        term = replicas[2].term() => replicas[2].apply(term, 0..1).await,
    }
    let read = timeout(ms(1_000), old.read_index()).await;
    assert!(old.leadership().is_self);
    assert!(!matches!(read, Ok(Ok(_))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn frozen_follower_delays_no_read() {
    let cluster = Cluster::start(ms(0)).await;
    cluster.block(|_, to, _| to == 2);
    let begun = Instant::now();
    for _ in 0..10 {
        cluster.node(1).group.read_index().await.unwrap();
    }
    assert_eq!(begun.elapsed(), ms(0));
}

#[tokio::test(start_paused = true)]
async fn read_does_not_join_a_request_that_has_left() {
    let cluster = Cluster::start(ms(20)).await;
    let group = &cluster.node(1).group;
    let later = async {
        sleep(ms(10)).await;
        cluster.block(|from, _, _| from == 1);
        group.read_index().await
    };
    let (first, later) = tokio::join!(group.read_index(), later);
    assert!(first.is_ok() && later.is_err(), "{first:?} {later:?}");
}

#[tokio::test(start_paused = true)]
async fn read_waits_for_what_a_follower_has_applied() {
    let cluster = Cluster::start(ms(0)).await;
    let leader = cluster.node(1);
    leader.machine.gate.send_replace(Gate::Closed);
    leader.group.propose(leader.term().await, 0, body(0));
    cluster
        .node(2)
        .machine
        .wait(|seen| !seen.bodies().is_empty())
        .await;
    let mut read = Box::pin(leader.group.read_index());
    timeout(ms(100), &mut read).await.unwrap_err();
    leader.machine.gate.send_replace(Gate::Open);
    assert_eq!(read.await, Ok(2));
}
