mod cancel;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use laneway_core::ids::PartitionId;
use laneway_raft::node_id;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::mover::next_voters;
use super::planner::plan;
use super::survey::{GroupReport, NodeReport, Survey};
use super::{operations, progress};
use crate::api::MovePhase;
use crate::api::PlacementChange::{self, AddNode, Configure, Drain, RemoveNode, ReplaceNode, Undrain};
use crate::routing::layout::Layout;

const PARTITION_BYTES: u64 = 100;

struct World {
    layout: Layout,
    survey: Survey,
    zones: u16,
}

impl World {
    /// Starts with everything on three nodes, and adds the others.
    fn new(nodes: u16, partitions: u16, zones: u16) -> Self {
        let mut world = Self {
            layout: Layout {
                replicas: Some(3),
                ..Layout::default()
            },
            survey: Survey::default(),
            zones,
        };
        let group = GroupReport {
            leader: 1,
            voters: (1..=3).map(|node| node_id(node, 0)).collect(),
            bytes: PARTITION_BYTES,
            ..GroupReport::default()
        };
        world.survey.groups = (0..partitions)
            .map(PartitionId)
            .chain([PartitionId::CATALOG])
            .map(|id| (id, group.clone()))
            .collect();
        (1..=nodes).for_each(|node| world.start(node));
        world.settle();
        world
    }

    fn start(&mut self, node: u16) {
        self.layout.nodes.entry(node).or_default().address = format!("host:{node}");
        let zone = node.checked_rem(self.zones).map(|zone| zone.to_string());
        self.survey.nodes.insert(
            node,
            NodeReport {
                raft_id: node_id(node, 0),
                zone,
                spare_bytes: u64::MAX,
                ..NodeReport::default()
            },
        );
    }

    fn stop(&mut self, node: u16, seconds: u64) {
        self.survey.nodes.remove(&node);
        self.survey.silent_seconds.insert(node, seconds);
    }

    /// Plans, carries out the moves, and returns how many partition replicas were copied.
    fn settle(&mut self) -> usize {
        self.layout = plan(&self.layout, &self.survey);
        assert!(
            plan(&self.layout, &self.survey) == self.layout,
            "the plan changes before it is carried out"
        );
        let moves = progress::describe(&self.layout, &self.survey).moves;
        for (id, group) in &mut self.survey.groups {
            group.voters = self.layout.assignments[id]
                .voters
                .iter()
                .map(|node| node_id(*node, 0))
                .collect();
        }
        assert!(
            plan(&self.layout, &self.survey) == self.layout,
            "the plan changes after it is carried out"
        );
        moves
            .iter()
            .filter(|one| one.partition != PartitionId::CATALOG)
            .map(|one| one.add.len())
            .sum()
    }

    fn change(&mut self, change: PlacementChange) -> Result<usize, String> {
        self.layout = operations::apply(self.layout.clone(), &self.survey, &change, |_| None)
            .map_err(|error| error.message)?;
        Ok(self.settle())
    }

    /// Replicas and leaders of a node.
    fn load(&self, node: u16) -> (usize, usize) {
        let held = self
            .layout
            .assignments
            .range(..PartitionId::CATALOG)
            .filter(|(_, one)| one.voters.contains(&node));
        (
            held.clone().count(),
            held.filter(|(_, one)| one.leader == Some(node)).count(),
        )
    }

    /// The number of nodes with which each node shares a partition.
    fn peers(&self) -> Vec<usize> {
        let peers = |node: &u16| {
            let partitions = self.layout.assignments.range(..PartitionId::CATALOG);
            let shared = partitions
                .map(|(_, one)| &one.voters)
                .filter(|voters| voters.contains(node));
            shared.flatten().collect::<BTreeSet<_>>().len() - 1
        };
        self.survey.nodes.keys().map(peers).collect()
    }

    fn assert_loads(&self, replicas: RangeInclusive<usize>, leaders: RangeInclusive<usize>) {
        for node in self.survey.nodes.keys() {
            let load = self.load(*node);
            assert!(
                replicas.contains(&load.0) && leaders.contains(&load.1),
                "node {node}: {load:?}"
            );
        }
    }

    #[track_caller]
    fn assert_rejects(&mut self, change: PlacementChange, reason: &str) {
        let error = self.change(change).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

fn factor(replicas: u16) -> PlacementChange {
    Configure {
        replicas: Some(replicas),
        rebuild_after_seconds: None,
        move_bytes_per_second: None,
    }
}

#[test]
fn planner_converges_for_100_nodes_and_1024_partitions() {
    let (nodes, partitions) = laneway_rig::cases((50, 512), (100, 1024));
    let mut world = World::new(nodes, partitions, 5);
    world.assert_loads(30..=31, 10..=11);
    for (id, assignment) in &world.layout.assignments {
        let zones: BTreeSet<_> = assignment.voters.iter().map(|node| node % 5).collect();
        let count = if *id == PartitionId::CATALOG { 5 } else { 3 };
        assert_eq!((assignment.voters.len(), zones.len()), (count, count));
    }
    world.start(nodes + 1);
    assert_eq!(world.settle(), 30, "only the new node's share is copied");
    world.assert_loads(30..=31, 10..=11);
}

#[test]
fn nodes_share_partitions_with_few_peers() {
    assert_eq!(World::new(9, 18, 0).peers(), [2; 9]);
    let mut world = World::new(3, 120, 0);
    for node in 4..=30 {
        world.start(node);
        assert!(
            world.settle() <= 360 / usize::from(node),
            "only its share is copied"
        );
    }
    world.assert_loads(12..=12, 4..=4);
    // Without the preference, the average is about 12.
    assert!(
        world.peers().iter().sum::<usize>() <= 30 * 7,
        "{:?}",
        world.peers()
    );
}

#[test]
fn lowering_the_factor_copies_nothing() {
    let mut world = World::new(9, 18, 0);
    assert_eq!(world.change(factor(9)), Ok(6 * 18));
    assert_eq!(world.change(factor(3)), Ok(0));
    world.assert_loads(6..=6, 2..=2);
}

#[test]
fn replicas_are_rebuilt_only_after_the_delay_and_if_there_is_a_node_for_them() {
    let mut world = World::new(4, 8, 0);
    world.stop(4, 599);
    assert_eq!(world.settle(), 0);
    world.stop(4, 600);
    assert_eq!((world.settle(), world.load(4)), (6, (0, 0)));
    world.stop(3, 600);
    assert_eq!((world.settle(), world.load(3)), (0, (8, 0)));
}

#[test]
fn drained_node_keeps_its_replicas_and_leads_nothing() {
    let mut world = World::new(3, 6, 0);
    assert_eq!(
        (world.change(Drain(1)), world.load(1), world.load(2)),
        (Ok(0), (6, 0), (6, 3))
    );
    world.change(Drain(2)).unwrap();
    world.assert_rejects(Drain(3), "no other node could lead");
    assert_eq!((world.change(Undrain(1)), world.load(1)), (Ok(0), (6, 3)));
}

#[test]
fn unsafe_and_malformed_changes_are_rejected() {
    World::new(3, 4, 0).assert_rejects(RemoveNode(3), "2 node(s) would be left for 3");
    let mut world = World::new(4, 8, 0);
    let add = |node, peer: &str| AddNode {
        node,
        peer: Some(peer.into()),
    };
    world.assert_rejects(add(5, "http://host:5"), "host:port");
    world.assert_rejects(add(5, "HOST:2"), "address of node 2");
    world.assert_rejects(add(2, "host:9"), "already a member");
    world.assert_rejects(AddNode { node: 5, peer: None }, "--peer");
    world.assert_rejects(
        ReplaceNode {
            node: 2,
            peer: "host:9".into(),
        },
        "still running",
    );
    world.assert_rejects(Drain(9), "not a member");
    world.assert_rejects(factor(0), "from 1 to 9");
    world.assert_rejects(factor(5), "the cluster has 4");

    // One of the two partitions that it lacks would fit.
    world.survey.nodes.get_mut(&1).unwrap().spare_bytes = PARTITION_BYTES + 1;
    world.assert_rejects(RemoveNode(4), "disk space");
    world.assert_rejects(factor(4), "disk space");
    world.start(1);
    world.change(factor(4)).unwrap();
    world.layout.replicas = None;
    world.stop(1, 0);
    world.assert_rejects(RemoveNode(4), "node 1 is down");
    world.survey.leaderless.push(PartitionId(8));
    world.assert_rejects(RemoveNode(1), "partition 8 has no leader");
}

#[test]
fn random_histories_keep_the_factor_and_reach_a_fixed_point() {
    for seed in 0..laneway_rig::cases(8, 40) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = World::new(
            rng.random_range(3..8),
            rng.random_range(1..20),
            rng.random_range(0..4),
        );
        for _ in 0..20 {
            let node = rng.random_range(1..10);
            match rng.random_range(0..6) {
                0 => world.stop(node, rng.random_range(0..1_200)),
                1 => drop(world.change(RemoveNode(node))),
                2 => drop(world.change(Drain(node))),
                3 => drop(world.change(factor(node / 2))),
                _ => world.start(node),
            }
            world.settle();
            for (id, assignment) in world.layout.assignments.range(..PartitionId::CATALOG) {
                assert_eq!(
                    assignment.voters.len(),
                    world.layout.voter_count(*id),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn voters_change_without_losing_a_current_copy() {
    let set = |digits: &str| {
        digits
            .bytes()
            .map(|digit| u64::from(digit - b'0'))
            .collect::<BTreeSet<_>>()
    };
    for (voters, wanted, in_sync, next) in [
        ("123", "124", "123", "123"),
        ("123", "124", "1234", "124"),
        ("123", "124", "12", "123"),
        ("123", "124", "124", "124"),
        ("123", "124", "134", "1234"),
        ("123", "456", "1234", "134"),
        ("12345", "345", "12345", "345"),
        ("12345", "145", "1", "12345"),
    ] {
        assert_eq!(
            next_voters(&set(voters), &set(wanted), 3, &set(in_sync), 1),
            set(next),
            "{voters} to {wanted} with {in_sync}"
        );
    }
}

#[test]
fn replacement_is_not_finished_while_the_former_data_directory_votes() {
    let mut world = World::new(3, 1, 0);
    world.survey.nodes.get_mut(&2).unwrap().raft_id = node_id(2, 1);
    for group in world.survey.groups.values_mut() {
        group.voters.insert(node_id(2, 1));
    }
    let now = progress::describe(&world.layout, &world.survey);
    assert_eq!(now.waiting_for.as_deref(), Some("2 move(s) left"));
    assert_eq!(
        (&*now.moves[0].add, now.moves[0].phase),
        (&[2][..], MovePhase::Switching)
    );
    for group in world.survey.groups.values_mut() {
        group.voters.remove(&node_id(2, 0));
    }
    assert_eq!(progress::describe(&world.layout, &world.survey).waiting_for, None);
}

#[test]
fn new_data_directory_takes_the_vote_of_the_former_one() {
    let [leader, down, former, new, copying] = [(1, 0), (2, 0), (3, 0), (3, 1), (4, 0)]
        .map(|(node, generation)| laneway_raft::node_id(node, generation));
    let (voters, wanted) = ([leader, down, former].into(), [leader, new, copying].into());
    let next = next_voters(&voters, &wanted, 3, &[leader, new].into(), leader);
    assert_eq!(next, [leader, down, new].into());
}
