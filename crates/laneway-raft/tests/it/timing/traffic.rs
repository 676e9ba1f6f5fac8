//! Busy groups batch what no commit waits for, and idle ones go quiet.

use tokio::time::{Instant, sleep};

use super::{Cluster, ms};
use crate::cluster::raft_id;
use crate::harness::{bodies, body};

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

/// Only keepalives have been sent for longer than a leader may go without a quorum.
async fn quiet() -> Cluster {
    let cluster = Cluster::start(ms(0)).await;
    sleep(ms(6_000)).await;
    cluster
}

async fn assert_only_keepalives(cluster: &Cluster) {
    let sent = cluster.count_bytes();
    sleep(ms(1_000)).await;
    // A keepalive for one group is a frame of 43 bytes.
    assert!([9 * 43, 10 * 43].contains(&sent()), "{}", sent());
}

#[tokio::test(start_paused = true)]
async fn group_is_quiet_right_after_a_write_and_with_a_replica_down() {
    let cluster = quiet().await;
    let term = cluster.node(1).term().await;
    for number in 0..2 {
        cluster.node(1).apply(term, number..number + 1).await;
        cluster
            .node(2)
            .machine
            .wait(|seen| seen.bodies().contains(&body(number)))
            .await;
        assert_only_keepalives(&cluster).await;
        cluster.nodes[&3].1.shutdown();
    }
    cluster.check_serves(1).await;
}

#[tokio::test(start_paused = true)]
async fn write_to_a_quiet_group_takes_one_round_trip() {
    let cluster = quiet().await;
    cluster.links.set_delay(|_, _, _| ms(20));
    let proposed = Instant::now();
    cluster.node(1).apply(cluster.node(1).term().await, 0..1).await;
    assert!(proposed.elapsed() < ms(50), "{:?}", proposed.elapsed());
}

#[tokio::test(start_paused = true)]
async fn quiet_leader_that_is_cut_off_rejects_writes() {
    let cluster = quiet().await;
    let leader = cluster.node(1);
    let term = leader.term().await;
    cluster.block(|from, to, _| from == 1 || to == 1);
    sleep(ms(1_300)).await;
    leader.group.propose(term, 7, body(7));
    let seen = leader.machine.wait(|seen| !seen.failed.is_empty()).await;
    assert_eq!(seen.failed, [(7, true)]);
}

#[tokio::test(start_paused = true)]
async fn quiet_leader_votes_for_another_when_its_transfer_fails() {
    let cluster = quiet().await;
    cluster.block(|from, to, _| from == 3 || to == 3);
    let begun = Instant::now();
    cluster
        .node(1)
        .group
        .transfer_leader(raft_id(3))
        .await
        .unwrap_err();
    assert_eq!(cluster.successor().await, 2);
    assert!(begun.elapsed() < ms(1_600), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn quiet_group_sends_only_keepalives_and_still_serves() {
    let cluster = quiet().await;
    let group = &cluster.node(1).group;
    let before = group.leadership();
    assert_only_keepalives(&cluster).await;
    assert!(group.metrics().since_quorum.unwrap() < ms(300));
    cluster.check_serves(1).await;
    sleep(ms(5_000)).await;
    group.set_voters([1, 2].map(raft_id).into()).await.unwrap();
    assert_eq!(group.leadership(), before);
}

#[tokio::test(start_paused = true)]
async fn quiet_group_replaces_a_hung_leader_as_fast_as_an_active_one() {
    let cluster = quiet().await;
    let hung = Instant::now();
    cluster.block(|from, to, _| from == 1 || to == 1);
    let successor = cluster.successor().await;
    assert!(hung.elapsed() < ms(630), "{:?}", hung.elapsed());
    assert!(cluster.node(1).group.read_index().await.is_err());
    cluster.check_serves(successor).await;
}

#[tokio::test(start_paused = true)]
async fn quiet_leader_survives_a_cut_link_and_can_hand_over() {
    let cluster = quiet().await;
    let group = &cluster.node(1).group;
    let before = group.leadership();
    cluster.block(|from, to, _| (from, to) == (1, 3));
    sleep(ms(3_000)).await;
    assert_eq!(group.leadership(), before);

    let cluster = quiet().await;
    cluster.node(1).group.transfer_leader(raft_id(2)).await.unwrap();
    cluster.check_serves(2).await;
}
