//! Members come, become voters and go.

use std::collections::BTreeSet;
use std::time::Duration;

use laneway_raft::{ChangeError, Group, GroupState, Members, TransferError};

use crate::cluster::{Cluster, raft_id};
use crate::harness::{Replica, Seen, body};

fn ids<const N: usize>(nodes: [u16; N]) -> BTreeSet<u64> {
    nodes.into_iter().map(raft_id).collect()
}

fn group(cluster: &Cluster, node: u16) -> &Group {
    &cluster.nodes[&node].replica.group
}

/// A target gets only half a second to catch up. If it needs longer, the leader stays and can try again.
async fn transfer(leader: &Group, to: u16) {
    let deadline = tokio::time::Instant::now() + laneway_rig::WAIT_MAX;
    while let Err(error) = leader.transfer_leader(raft_id(to)).await {
        let is_behind = matches!(error, TransferError::Behind { .. });
        assert!(is_behind && tokio::time::Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn stop(cluster: Cluster) {
    for (_, node) in cluster.nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_catches_up_becomes_a_voter_and_outlives_the_first() {
    let mut cluster = Cluster::start_with(1..=1).await;
    let (leader, term) = cluster.leader().await;
    assert_eq!(leader, 1);
    cluster.nodes[&1].replica.apply(term, 0..50).await;
    assert_eq!(group(&cluster, 2).members(), Members::default());
    assert!(group(&cluster, 2).is_member(), "it belongs to nothing else");

    let unknown = group(&cluster, 1).set_voters(ids([1, 2])).await;
    assert_eq!(unknown, Err(ChangeError::UnknownMember { raft_id: raft_id(2) }));
    for learner in [2, 3] {
        group(&cluster, 1).add_learner(raft_id(learner)).await.unwrap();
    }
    for node in [2, 3] {
        cluster.nodes[&node].has_applied(0..50).await;
    }
    let members = group(&cluster, 1).members();
    assert_eq!((members.voters, members.learners), (ids([1]), ids([2, 3])));
    // What a group tells of itself may come a moment after what it applied.
    let is_learner = async {
        let learner = group(&cluster, 2);
        while !learner.is_member() || learner.metrics().state != GroupState::Learner {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), is_learner)
        .await
        .unwrap();

    group(&cluster, 1).set_voters(ids([1, 2])).await.unwrap();
    let members = group(&cluster, 1).members();
    assert_eq!(
        members,
        Members {
            voters: ids([1, 2]),
            learners: ids([3]),
            joint: false
        }
    );
    let mut known: BTreeSet<u64> = group(&cluster, 1).matched().into_keys().collect();
    assert_eq!(known, ids([1, 2, 3]));
    group(&cluster, 1).set_voters(ids([1, 2, 3])).await.unwrap();
    cluster.nodes[&1].replica.apply(term, 50..60).await;

    // The first leaves: it hands over once its removal is committed.
    group(&cluster, 1).set_voters(ids([2, 3])).await.unwrap();
    let too_late = group(&cluster, 1).add_learner(raft_id(1)).await;
    assert!(
        matches!(too_late, Err(ChangeError::NotLeader { .. })),
        "{too_late:?}"
    );
    cluster.nodes.remove(&1).unwrap().stop().await;
    let (leader, later) = cluster.leader().await;
    assert!(later > term);
    cluster.nodes[&leader].replica.apply(later, 60..70).await;
    for node in cluster.nodes.values() {
        node.has_applied(0..70).await;
        assert_eq!(node.replica.group.members().voters, ids([2, 3]));
    }
    known = group(&cluster, leader).matched().into_keys().collect();
    assert_eq!(known, ids([2, 3]), "it is gone, not a learner");
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn learner_is_removed_and_a_voter_is_not_removed_as_one() {
    let cluster = Cluster::start_with(1..=2).await;
    let (leader, _) = cluster.leader().await;
    let at_leader = group(&cluster, leader);
    at_leader.add_learner(raft_id(3)).await.unwrap();
    at_leader.add_learner(raft_id(3)).await.unwrap();
    assert_eq!(at_leader.members().learners, ids([3]));
    let voter = raft_id(3 - leader);
    assert_eq!(
        at_leader.remove_learner(voter).await,
        Err(ChangeError::UnknownMember { raft_id: voter })
    );
    at_leader.remove_learner(raft_id(3)).await.unwrap();
    at_leader.remove_learner(raft_id(3)).await.unwrap();
    assert_eq!(at_leader.members().learners, ids([]));
    assert_eq!(
        at_leader.set_voters(BTreeSet::new()).await,
        Err(ChangeError::NoVoters)
    );
    let elsewhere = group(&cluster, 3 - leader).add_learner(raft_id(3)).await;
    assert_eq!(
        elsewhere,
        Err(ChangeError::NotLeader {
            leader: Some(raft_id(leader))
        })
    );
    assert!(group(&cluster, 3 - leader).matched().is_empty());
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lead_passes_to_the_named_voter_and_to_nobody_else() {
    let cluster = Cluster::start_with(1..=2).await;
    let (leader, term) = cluster.leader().await;
    let (at_leader, other) = (group(&cluster, leader), 3 - leader);
    at_leader.add_learner(raft_id(3)).await.unwrap();
    assert_eq!(
        at_leader.transfer_leader(raft_id(3)).await,
        Err(TransferError::NotAVoter { raft_id: raft_id(3) })
    );
    assert_eq!(at_leader.transfer_leader(raft_id(leader)).await, Ok(()));
    transfer(at_leader, other).await;
    let later = cluster.nodes[&other].replica.term().await;
    assert!(later > term);
    cluster.nodes[&other].replica.apply(later, 0..5).await;
    assert!(matches!(
        group(&cluster, leader).transfer_leader(raft_id(3)).await,
        Err(TransferError::NotLeader { .. })
    ));
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_on_its_way_when_the_lead_passes_on() {
    let cluster = Cluster::start_with(1..=3).await;
    let (leader, term) = cluster.leader().await;
    let other = leader % 3 + 1;
    let Replica { group, machine } = &cluster.nodes[&leader].replica;
    cluster.nodes[&leader].replica.apply(term, 0..200).await;

    let (mut load_told, mut told) = (machine.watch(), machine.watch());
    let load = async {
        let mut next = 200;
        while group.leadership().is_self {
            for number in next..next + 3 {
                group.propose(term, number, body(number));
            }
            next += 3;
            load_told.changed().await.expect("the machine lives");
        }
        next
    };
    let until_the_end = async {
        let ended = |seen: &Seen| seen.leadership.last().is_some_and(|now| !now.is_self);
        told.wait_for(ended).await.expect("the machine lives").bodies()
    };
    let ((), proposed, at_the_end) = tokio::join!(transfer(group, other), load, until_the_end);
    let later = cluster.nodes[&other].replica.term().await;
    assert!(later > term);
    let count = usize::try_from(proposed).expect("few");
    let all = |seen: &Seen| seen.failed.len() + seen.bodies().len() == count;
    let seen = machine.wait(all).await;
    assert!(
        seen.failed.iter().all(|(_, definite)| *definite),
        "an unknown outcome"
    );
    assert!(
        seen.bodies() == at_the_end,
        "all of the term was applied within it"
    );
    cluster.nodes[&other]
        .replica
        .apply(later, proposed..proposed + 5)
        .await;
    stop(cluster).await;
}

#[tokio::test]
async fn proposal_at_the_end_of_a_transfer_is_rejected_at_once() {
    let cluster = Cluster::start_with(1..=3).await;
    let (leader, term) = cluster.leader().await;
    let Replica { group, machine } = &cluster.nodes[&leader].replica;
    let load = async {
        let mut number = 0;
        while group.try_propose(term, number, body(number)) {
            number += 1;
            let is_resolved = |seen: &Seen| (seen.failed.len() + seen.bodies().len()) as u64 == number;
            machine.wait(is_resolved).await;
        }
        assert!(group.leadership().is_self, "rejected only after the change");
        number
    };
    let ((), rejected) = tokio::join!(transfer(group, leader % 3 + 1), load);
    assert!(!group.try_propose(term, rejected + 1, body(rejected + 1)));
    for number in [rejected, rejected + 1] {
        machine.wait(|seen| seen.failed.contains(&(number, true))).await;
    }
    stop(cluster).await;
}

/// A leader with its term, and a voter that is gone and lacks five entries.
async fn one_voter_lags() -> (Cluster, u16, u64, u16) {
    let mut cluster = Cluster::start_with(1..=3).await;
    let (leader, term) = cluster.leader().await;
    let gone = leader % 3 + 1;
    cluster.nodes[&leader].replica.apply(term, 0..10).await;
    let all = Some(group(&cluster, leader).metrics().last_index);
    while group(&cluster, leader).matched().get(&raft_id(gone)).copied() != all {
        tokio::task::yield_now().await;
    }
    let node = cluster.nodes.remove(&gone).expect("one of three");
    node.stop().await;
    cluster.nodes[&leader].replica.apply(term, 10..15).await;
    (cluster, leader, term, gone)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lead_stays_when_its_target_does_not_catch_up() {
    let (cluster, leader, term, gone) = one_voter_lags().await;
    let behind = TransferError::Behind {
        raft_id: raft_id(gone),
        entries: 5,
    };
    assert_eq!(
        group(&cluster, leader).transfer_leader(raft_id(gone)).await,
        Err(behind)
    );
    cluster.nodes[&leader].replica.apply(term, 15..25).await;
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_transfer_lets_proposals_in_again() {
    let (cluster, leader, term, gone) = one_voter_lags().await;
    let Replica { group, machine } = &cluster.nodes[&leader].replica;
    let mut next = 15;
    loop {
        let refused = async {
            group.propose(term, next, body(next));
            let number = next;
            next += 1;
            let seen = machine
                .wait(|seen| {
                    seen.failed.contains(&(number, true)) || seen.bodies().last() == Some(&body(number))
                })
                .await;
            seen.failed.contains(&(number, true))
        };
        // The transfer is dropped half-way, if the machine is not so slow that it has ended by then.
        let was_refused = tokio::select! {
            biased;
            _ = group.transfer_leader(raft_id(gone)) => false,
            was_refused = refused => was_refused,
        };
        if was_refused {
            break;
        }
    }
    cluster.nodes[&leader].replica.apply(term, next..next + 10).await;
    assert!(group.leadership().is_self);
    stop(cluster).await;
}
