//! Default timeouts on slow, blocked and fast links. Time is paused, so durations do not depend on the
//! machine.

mod shared_read;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_raft::{AppliedState, ChangeError, FeatureLevel, Peers};
use laneway_storage::vfs::SimVfs;
use laneway_storage::wal::{Wal, WalOptions, WalRecovery};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Echo, options, raft_id};
use crate::harness::Replica;
use crate::links::{BLOCKED, Endpoint, Links};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

struct Cluster {
    links: Arc<Links>,
    nodes: BTreeMap<u16, (Replica, Peers, Wal)>,
}

async fn start_node(links: &Arc<Links>, node: u16) -> (Replica, Peers, Wal) {
    let transport = Arc::new(Endpoint(Arc::clone(links), node));
    let peers = Peers::start(transport, options(node, &[1, 2, 3]), Arc::new(Echo))
        .await
        .unwrap();
    let queued = Arc::new(Notify::new());
    let wake = Arc::clone(&queued);
    let small = WalOptions {
        segment_bytes: 1 << 20,
        ..WalOptions::default()
    };
    let vfs = Arc::new(SimVfs::new());
    let (wal, mut recovery) =
        Wal::open_undriven(vfs, "/wal".into(), small, Box::new(move || wake.notify_one())).unwrap();
    let writer = wal.clone();
    tokio::spawn(async move {
        loop {
            queued.notified().await;
            sleep(ms(2)).await;
            writer.step();
        }
    });
    let applied = AppliedState::default();
    let replica = Replica::open_among(0, raft_id(node), &wal, &mut recovery, applied, peers.clone());
    (replica.await.unwrap(), peers, wal)
}

impl Cluster {
    /// Three voters, led by node 1.
    async fn start(one_way: Duration) -> Self {
        let links = Arc::new(Links::default());
        links.set_delay(move |_, _, _| one_way);
        let mut nodes = BTreeMap::new();
        for node in 1..=3 {
            nodes.insert(node, start_node(&links, node).await);
            nodes[&node].1.require_level(FeatureLevel::LATEST);
        }
        let cluster = Self { links, nodes };
        sleep(ms(2_000)).await;
        cluster
            .node(1)
            .group
            .initialize((1..=3).map(raft_id).collect())
            .await
            .unwrap();
        cluster.node(1).term().await;
        sleep(ms(1_000)).await;
        cluster
    }

    fn node(&self, node: u16) -> &Replica {
        &self.nodes[&node].0
    }

    fn block(&self, blocked: fn(u16, u16, usize) -> bool) {
        self.links
            .set_delay(move |from, to, bytes| if blocked(from, to, bytes) { BLOCKED } else { ms(0) });
    }

    /// Lifts all delays, and counts the bytes that node 1 sends to node 2 from now on.
    fn count_bytes(&self) -> impl Fn() -> usize + use<> {
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sent);
        self.links.set_delay(move |from, to, bytes| {
            counter.fetch_add(if (from, to) == (1, 2) { bytes } else { 0 }, Relaxed);
            ms(0)
        });
        move || sent.load(Relaxed)
    }

    /// Waits for node 2 or 3 to lead.
    async fn successor(&self) -> u16 {
        tokio::select! {
            _ = self.node(2).term() => 2,
            _ = self.node(3).term() => 3,
        }
    }

    /// Writes, reads and idle periods pass without a rejection or an election.
    async fn check_serves(&self, node: u16) {
        let leader = self.node(node);
        let term = leader.term().await;
        for number in 0..6 {
            leader.apply(term, number..number + 1).await;
            leader.group.read_index().await.unwrap();
            sleep(ms(370 * number)).await;
        }
        assert_eq!(leader.machine.seen().failed, []);
        assert_eq!(leader.group.leadership().term, term);
    }
}

#[tokio::test(start_paused = true)]
async fn distant_node_takes_over_and_serves() {
    for one_way in [60, 150] {
        let cluster = Cluster::start(ms(0)).await;
        cluster
            .links
            .set_delay(move |from, to, _| ms(if from == 3 || to == 3 { one_way } else { 0 }));
        cluster.node(1).group.transfer_leader(raft_id(3)).await.unwrap();
        cluster.check_serves(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_with_300_ms_round_trips_serves_and_fails_over() {
    let cluster = Cluster::start(ms(150)).await;
    cluster.check_serves(1).await;
    cluster
        .links
        .set_delay(|from, to, _| if from == 1 || to == 1 { BLOCKED } else { ms(150) });
    cluster.check_serves(cluster.successor().await).await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_gets_no_responses_steps_down() {
    let cluster = Cluster::start(ms(0)).await;
    cluster.block(|_, to, _| to == 1);
    cluster.check_serves(cluster.successor().await).await;
    assert!(!cluster.node(1).group.leadership().is_self);
}

#[tokio::test(start_paused = true)]
async fn leader_that_can_send_only_heartbeats_steps_down() {
    let cluster = Cluster::start(ms(0)).await;
    cluster.block(|from, _, bytes| from == 1 && bytes > 1_500);
    let leader = cluster.node(1);
    leader
        .group
        .propose(leader.term().await, 9, Bytes::from(vec![0; 4_000]));
    cluster.check_serves(cluster.successor().await).await;
}

#[tokio::test(start_paused = true)]
async fn slow_transfer_of_a_large_entry_causes_no_election() {
    let cluster = Cluster::start(ms(0)).await;
    cluster
        .links
        .set_delay(|_, _, bytes| ms(if bytes > 1_500 { 6_000 } else { 0 }));
    let leader = cluster.node(1);
    let term = leader.term().await;
    leader.group.propose(term, 9, Bytes::from(vec![0; 1 << 20]));
    leader.machine.wait(|seen| !seen.bodies().is_empty()).await;
    assert_eq!(leader.group.leadership().term, term);
}

#[tokio::test(start_paused = true)]
async fn follower_that_cannot_hear_the_leader_does_not_depose_it() {
    let cluster = Cluster::start(ms(0)).await;
    let before = cluster.node(1).group.leadership();
    // Node 2 times out once, which ends openraft's own lease there for the rest of the term.
    cluster
        .links
        .set_delay(|_, to, _| ms(if to == 2 { 800 } else { 0 }));
    sleep(ms(200)).await;
    cluster.block(|_, _, _| false);
    sleep(ms(2_000)).await;
    cluster.block(|from, to, _| (from, to) == (1, 3));
    sleep(ms(6_000)).await;
    assert_eq!(cluster.node(1).group.leadership(), before);
}

#[tokio::test(start_paused = true)]
async fn hung_leader_is_replaced_after_one_lease_and_one_timeout() {
    let cluster = Cluster::start(ms(0)).await;
    let hung = Instant::now();
    cluster.block(|from, to, _| from == 1 || to == 1);
    cluster.successor().await;
    assert!(hung.elapsed() < ms(630), "{:?}", hung.elapsed());
}

#[tokio::test(start_paused = true)]
async fn killed_leader_is_replaced_without_a_timeout() {
    let cluster = Cluster::start(ms(0)).await;
    let killed = Instant::now();
    cluster.nodes[&1].1.shutdown();
    cluster.successor().await;
    assert!(killed.elapsed() < ms(50), "{:?}", killed.elapsed());
}

#[tokio::test(start_paused = true)]
async fn restarted_followers_elect_after_one_timeout_without_a_lease() {
    let mut cluster = Cluster::start(ms(0)).await;
    for (replica, ..) in cluster.nodes.values() {
        replica.group.shutdown().await;
    }
    let restarted = Instant::now();
    for node in [2, 3] {
        let (replica, peers, wal) = cluster.nodes.get_mut(&node).unwrap();
        let mut recovery = WalRecovery::default();
        recovery
            .partitions
            .insert(PartitionId(0), wal.recovered(PartitionId(0)));
        let applied = AppliedState::default();
        let reopened = Replica::open_among(0, raft_id(node), wal, &mut recovery, applied, peers.clone());
        *replica = reopened.await.unwrap();
    }
    cluster.successor().await;
    assert!(restarted.elapsed() < ms(330), "{:?}", restarted.elapsed());
}

#[tokio::test(start_paused = true)]
async fn transfer_waits_for_no_lease() {
    let cluster = Cluster::start(ms(0)).await;
    let begun = Instant::now();
    cluster.node(1).group.transfer_leader(raft_id(3)).await.unwrap();
    assert!(begun.elapsed() < ms(50), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn new_leader_changes_no_members_before_it_has_committed() {
    let cluster = Cluster::start(ms(0)).await;
    // Node 3 answers heartbeats, but a large entry holds up its log.
    cluster
        .links
        .set_delay(|_, to, bytes| ms(if to == 3 && bytes > 1_500 { 3_000 } else { 0 }));
    let (old, new) = (cluster.node(1), cluster.node(2));
    old.group
        .propose(old.term().await, 9, Bytes::from(vec![0; 4_000]));
    old.machine.wait(|seen| !seen.bodies().is_empty()).await;
    cluster.nodes[&1].1.shutdown();
    while !new.group.leadership().is_self || new.group.metrics().since_quorum.is_none() {
        sleep(ms(10)).await;
    }

    let (before, voters) = (new.group.members(), [raft_id(2), raft_id(3)]);
    assert_eq!(
        new.group.set_voters(voters.into()).await,
        Err(ChangeError::InProgress)
    );
    assert_eq!(new.group.members(), before);
    new.term().await;
    assert_eq!(new.group.set_voters(voters.into()).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn interrupted_change_of_voters_is_finished() {
    let cluster = Cluster::start(ms(20)).await;
    let (group, alone) = (&cluster.node(1).group, BTreeSet::from([raft_id(1)]));
    assert_eq!(group.finish_change().await, Ok(false));
    // The call is dropped while the first of its two entries is on the way.
    timeout(ms(10), group.set_voters(alone.clone()))
        .await
        .unwrap_err();
    sleep(ms(1_000)).await;
    assert!(group.members().joint);
    assert_eq!(group.finish_change().await, Ok(true));
    assert_eq!((group.members().joint, group.members().voters), (false, alone));
    assert_eq!(group.finish_change().await, Ok(false));
    cluster.check_serves(1).await;
}
