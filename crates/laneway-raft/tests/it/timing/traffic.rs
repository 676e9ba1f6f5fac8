//! Busy groups batch what no commit waits for, and idle ones go quiet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use laneway_raft::AppliedState;
use laneway_storage::wal::WalRecovery;
use tokio::time::{Instant, sleep};

use super::{Cluster, ms};
use crate::cluster::raft_id;
use crate::harness::{Replica, bodies, body};

/// After 200 commits in a row, with node 3 as the slower follower.
async fn busy() -> (Cluster, u64) {
    let cluster = Cluster::start(ms(0)).await;
    cluster.links.set_delay(|_, to, _| ms(u64::from(to == 3)));
    let term = cluster.node(1).term().await;
    for number in 0..200 {
        cluster.node(1).apply(term, number..number + 1).await;
    }
    (cluster, term)
}

#[tokio::test(start_paused = true)]
async fn spare_follower_gets_every_entry_with_fewer_syncs() {
    let (cluster, _) = busy().await;
    // One interval of pacing, and the link.
    sleep(ms(60)).await;
    for node in [2, 3] {
        assert_eq!(cluster.node(node).machine.seen().bodies(), bodies(0..200));
    }
    let [needed, spare] = [2, 3].map(|node| cluster.nodes[&node].2.stats().fsyncs);
    assert!(needed >= 200 && spare < 100, "{needed} and {spare} syncs");
}

#[tokio::test(start_paused = true)]
async fn spare_follower_takes_over_from_one_that_stalls() {
    let (cluster, term) = busy().await;
    cluster.block(|_, to, _| to == 2);
    let stalled = Instant::now();
    for number in 200..220 {
        cluster.node(1).apply(term, number..number + 1).await;
    }
    assert!(stalled.elapsed() < ms(100), "{:?}", stalled.elapsed());
}

#[tokio::test(start_paused = true)]
async fn announced_commit_is_not_delayed() {
    let (cluster, _) = busy().await;
    let group = &cluster.node(1).group;
    group.announce_commit(group.metrics().last_index.unwrap());
    sleep(ms(8)).await;
    for node in [2, 3] {
        assert_eq!(cluster.node(node).machine.seen().bodies(), bodies(0..200));
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_entries_each_commit_in_one_round_trip() {
    let cluster = Cluster::start(ms(20)).await;
    let leader = cluster.node(1);
    let term = leader.term().await;
    leader.group.propose(term, 0, body(0));
    sleep(ms(15)).await;
    let proposed = Instant::now();
    // The first commits 15 ms before this one. An append with only that news would make it wait for another
    // response.
    leader.apply(term, 1..2).await;
    assert!(proposed.elapsed() < ms(50), "{:?}", proposed.elapsed());
}

/// Node 1 holds enough other groups for its idle ones to go quiet.
async fn quiet() -> (Cluster, Vec<Replica>) {
    let cluster = Cluster::start(ms(0)).await;
    let (_, peers, wal) = &cluster.nodes[&1];
    let (mut others, mut recovery) = (Vec::new(), WalRecovery::default());
    for partition in 1..=32 {
        let replica = Replica::open_among(
            partition,
            raft_id(1),
            wal,
            &mut recovery,
            AppliedState::default(),
            peers.clone(),
        );
        others.push(replica.await.unwrap());
    }
    sleep(ms(9_000)).await;
    (cluster, others)
}

#[tokio::test(start_paused = true)]
async fn quiet_group_sends_only_keepalives_and_still_serves() {
    let (cluster, _others) = quiet().await;
    let group = &cluster.node(1).group;
    let before = group.leadership();
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    cluster.links.set_delay(move |_, to, bytes| {
        counter.fetch_add(if to == 2 { bytes } else { 0 }, Relaxed);
        ms(0)
    });
    sleep(ms(1_000)).await;
    // A keepalive for one group is a frame of 43 bytes.
    assert!((9 * 43..=11 * 43).contains(&sent.load(Relaxed)), "{sent:?}");
    assert!(group.metrics().since_quorum.unwrap() < ms(300));
    cluster.check_serves(1).await;
    sleep(ms(5_000)).await;
    group.set_voters([1, 2].map(raft_id).into()).await.unwrap();
    assert_eq!(group.leadership(), before);
}

#[tokio::test(start_paused = true)]
async fn quiet_group_replaces_a_hung_leader_as_fast_as_an_active_one() {
    let (cluster, _others) = quiet().await;
    let hung = Instant::now();
    cluster.block(|from, to, _| from == 1 || to == 1);
    let successor = cluster.successor().await;
    assert!(hung.elapsed() < ms(630), "{:?}", hung.elapsed());
    assert!(cluster.node(1).group.read_index().await.is_err());
    cluster.check_serves(successor).await;
}

#[tokio::test(start_paused = true)]
async fn quiet_leader_survives_a_cut_link_and_can_hand_over() {
    let (cluster, _others) = quiet().await;
    let group = &cluster.node(1).group;
    let before = group.leadership();
    cluster.block(|from, to, _| (from, to) == (1, 3));
    sleep(ms(3_000)).await;
    assert_eq!(group.leadership(), before);

    let (cluster, _others) = quiet().await;
    cluster.node(1).group.transfer_leader(raft_id(2)).await.unwrap();
    cluster.check_serves(2).await;
}
