use std::sync::Arc;

use laneway_core::ids::QueueId;

use super::*;
use crate::cluster::recovery::inventory::Inventory;

const CATALOG: PartitionId = PartitionId::CATALOG;
const FIRST: PartitionId = PartitionId(0);
const CHILD: PartitionId = PartitionId(1);
const SPLIT: Split = Split {
    initial: 1,
    child: CHILD,
};

fn raft_id(node: u16) -> u64 {
    u64::from(node) << 48 | 7
}

fn ids(nodes: &[u16]) -> BTreeSet<u64> {
    nodes.iter().copied().map(raft_id).collect()
}

fn replica(term: u64, index: u64, voter_sets: &[&[u16]]) -> Replica {
    Replica {
        last: (index, term, raft_id(1)),
        voter_sets: voter_sets.iter().map(|set| ids(set)).collect(),
        members: ids(&voter_sets.concat()),
        ..Replica::default()
    }
}

fn leader(split_epoch: u16) -> Replica {
    Replica {
        serves: true,
        split_epoch,
        ..replica(1, 9, &[&[1, 2]])
    }
}

/// Nodes 1 and 2 survive in a cluster that was created with one partition. The catalog serves unless it is
/// listed.
fn survivors(count: u16, replicas: Vec<(u16, PartitionId, Replica)>) -> Survivors {
    let mut survivors = Survivors {
        initial: 1,
        ..Survivors::default()
    };
    for node in [1, 2] {
        let mut inventory = Inventory {
            raft_id: raft_id(node),
            ..Inventory::default()
        };
        inventory.catalog.growth = Some(Growth {
            from: 1,
            count,
            target: count,
        });
        survivors.inventories.insert(node, inventory);
    }
    for (node, group, replica) in [(1, CATALOG, leader(0))].into_iter().chain(replicas) {
        let inventory = survivors.inventories.get_mut(&node).unwrap();
        inventory.replicas.insert(group, replica);
    }
    survivors
}

fn lost(plan: &Plan) -> Vec<(PartitionId, RecoverySource, u16)> {
    let groups = plan.lost.iter();
    groups
        .map(|group| (group.partition, group.source, group.node))
        .collect()
}

fn only_force(plan: &Plan) -> &Force {
    match &plan.steps[..] {
        [(_, Step::Force(force))] => force,
        other => panic!("{other:?}"),
    }
}

#[test]
fn group_that_can_elect_a_leader_is_left_alone() {
    let voter = |node, index| (node, FIRST, replica(1, index, &[&[1, 2, 3]]));
    let plan = Plan::new(&survivors(1, vec![voter(1, 5), voter(2, 8)]));
    assert!(plan.lost.is_empty() && plan.steps.is_empty());
    assert_eq!(plan.unfinished, [FIRST]);
}

#[test]
fn learner_with_a_later_term_beats_a_voter_with_a_longer_log() {
    let mut learner = replica(3, 5, &[&[1, 3, 4]]);
    learner.members.insert(raft_id(2));
    let plan = Plan::new(&survivors(
        1,
        vec![(1, FIRST, replica(2, 9, &[&[1, 3, 4]])), (2, FIRST, learner)],
    ));
    assert_eq!(lost(&plan), [(FIRST, RecoverySource::Replica, 2)]);
    assert_eq!(only_force(&plan).learners, ids(&[1]));
}

#[test]
fn joint_membership_needs_both_majorities() {
    let joint = replica(1, 6, &[&[1, 2, 3], &[1, 3, 4]]);
    // Node 2 still has the old membership, but node 1 would not vote for its shorter log.
    let plan = Plan::new(&survivors(
        1,
        vec![(1, FIRST, joint), (2, FIRST, replica(1, 5, &[&[1, 2, 3]]))],
    ));
    assert_eq!(lost(&plan), [(FIRST, RecoverySource::Replica, 1)]);
}

#[test]
fn replica_below_its_vote_floor_gives_no_quorum() {
    let voter = replica(1, 5, &[&[1, 2, 3]]);
    let returned = Replica {
        vote_floor: Some((9, 1, raft_id(1))),
        ..replica(1, 4, &[&[1, 2, 3]])
    };
    let plan = Plan::new(&survivors(1, vec![(1, FIRST, voter), (2, FIRST, returned)]));
    assert_eq!(lost(&plan), [(FIRST, RecoverySource::Replica, 1)]);
}

#[test]
fn parent_that_lost_a_split_repeats_it_unless_the_child_survives() {
    let parent = (1, FIRST, replica(1, 5, &[&[1, 3, 4]]));
    let plan = Plan::new(&survivors(2, vec![parent.clone()]));
    assert_eq!(
        lost(&plan),
        [
            (FIRST, RecoverySource::Replica, 1),
            (CHILD, RecoverySource::Parent, 1)
        ]
    );
    assert_eq!(
        only_force(&plan).splits,
        [LostSplit {
            split: SPLIT,
            child_survives: false
        }]
    );

    // The child is forced only after its parent.
    let plan = Plan::new(&survivors(
        1,
        vec![parent, (2, CHILD, replica(1, 3, &[&[2, 3, 4]]))],
    ));
    assert_eq!(lost(&plan)[1], (CHILD, RecoverySource::Replica, 2));
    assert_eq!(
        only_force(&plan).splits,
        [LostSplit {
            split: SPLIT,
            child_survives: true
        }]
    );
}

#[test]
fn interrupted_force_is_completed_through_the_leader() {
    let plan = Plan::new(&survivors(2, vec![(1, FIRST, leader(0)), (2, CHILD, leader(2))]));
    let split = LostSplit {
        split: SPLIT,
        child_survives: true,
    };
    assert_eq!(plan.steps, [(1, Step::Split { parent: FIRST, split })]);
}

#[test]
fn child_is_recreated_only_when_no_member_can_still_fork_it() {
    let follower = |split_epoch| {
        (
            2,
            FIRST,
            Replica {
                serves: false,
                ..leader(split_epoch)
            },
        )
    };
    let plan = Plan::new(&survivors(2, vec![(1, FIRST, leader(2)), follower(0)]));
    assert!(plan.steps.is_empty());
    let plan = Plan::new(&survivors(2, vec![(1, FIRST, leader(2)), follower(2)]));
    assert_eq!(lost(&plan), [(CHILD, RecoverySource::Empty, 1)]);
    assert!(matches!(
        plan.steps[..],
        [(
            1,
            Step::Recreate {
                partition: CHILD,
                split: Some(SPLIT),
                ..
            }
        )]
    ));
}

#[test]
fn empty_parent_does_not_take_back_the_slots_of_its_child() {
    let plan = Plan::new(&survivors(2, vec![(2, CHILD, leader(2))]));
    assert!(matches!(
        plan.steps[..],
        [(
            1,
            Step::Recreate {
                partition: FIRST,
                split: Some(SPLIT),
                ..
            }
        )]
    ));
}

#[test]
fn catalog_comes_last_and_moves_past_what_others_have_seen() {
    let catalog = (1, CATALOG, replica(1, 5, &[&[1, 3, 4]]));
    let plan = Plan::new(&survivors(
        1,
        vec![catalog.clone(), (1, FIRST, replica(1, 5, &[&[1, 3, 4]]))],
    ));
    assert_eq!((plan.lost.len(), only_force(&plan).group), (2, FIRST));

    let mut survivors = survivors(1, vec![catalog, (2, FIRST, leader(2)), (2, CHILD, leader(2))]);
    let ahead = survivors.inventories.get_mut(&2).unwrap();
    ahead.newest_version = 12;
    ahead.unknown_queues.insert(QueueId(11), "new".to_owned());
    ahead.layout = KnownLayout {
        revision: 2,
        layout: Some(Arc::default()),
    };
    let plan = Plan::new(&survivors);
    let mut machine =
        laneway_core::catalog::CatalogMachine::new(laneway_core::catalog::CatalogLimits::default());
    for command in only_force(&plan).repairs.clone() {
        machine.apply(command);
    }
    assert_eq!(
        machine.version(),
        CatalogVersion(13),
        "past 12, then the lost queue's deletion"
    );
    assert_eq!(machine.registry_header(layout::deletion().table).revision, 3);
    let growth = laneway_replica::catalog::stored_growth(&machine).unwrap();
    assert_eq!((growth.count, growth.target), (2, 2));
}

#[test]
fn replaced_data_directory_is_fenced_without_being_named() {
    let mut survivors = survivors(1, vec![(1, FIRST, replica(1, 5, &[&[1, 2, 3]]))]);
    survivors.inventories.get_mut(&2).unwrap().raft_id += 1;
    assert_eq!(survivors.lost_raft_ids(&[3].into()), ids(&[2, 3]));
    assert!(only_force(&Plan::new(&survivors)).learners.is_empty());
}
