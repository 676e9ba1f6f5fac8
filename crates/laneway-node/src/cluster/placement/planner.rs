//! Assigns replicas to nodes. A pure function that changes as little as it can, and nothing when run on its
//! own result.
//!
//! Its goals, in order: the replication factor, distinct zones, equal replica counts, and few peers for each
//! node. The last only chooses among the moves that the others need.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::PartitionId;

use super::leaders;
use super::survey::Survey;
use crate::api::{NodeHealth, NodeState};
use crate::routing::layout::Layout;

/// Partitions compared for one balancing move. Comparing all would make a large plan quadratic.
const CANDIDATES_MAX: usize = 64;

/// Groups without a leader keep their assignments: nothing could carry out a move.
pub(super) fn plan(layout: &Layout, survey: &Survey) -> Layout {
    let mut planner = Planner::new(layout.clone(), survey);
    for id in survey.groups.keys() {
        planner.resize(*id);
    }
    // Each swap improves the zone spread, or else the balance, so this ends.
    loop {
        let mut swapped = false;
        for id in survey.groups.keys() {
            while let Some((from, to)) = planner.zone_swap(*id) {
                planner.swap(*id, from, to);
                swapped = true;
            }
        }
        while let Some((id, from, to)) = planner.balance_swap() {
            planner.swap(id, from, to);
            swapped = true;
        }
        if !swapped {
            break;
        }
    }
    leaders::balance(&mut planner.layout, survey);
    planner.layout
}

struct Planner<'a> {
    layout: Layout,
    survey: &'a Survey,
    /// The nodes that may get replicas.
    targets: Vec<u16>,
    /// The partitions assigned to each node. The catalog does not count, as every node holds it.
    assigned: BTreeMap<u16, BTreeSet<PartitionId>>,
    /// How many partitions two nodes have in common, under both orders of the pair.
    shared: BTreeMap<(u16, u16), usize>,
    /// Bytes that each node has yet to receive.
    pending_bytes: BTreeMap<u16, u64>,
}

impl<'a> Planner<'a> {
    fn new(mut layout: Layout, survey: &'a Survey) -> Self {
        for (node, entry) in &mut layout.nodes {
            if let Some(report) = survey.nodes.get(node) {
                entry.zone.clone_from(&report.zone);
            }
        }
        for (id, group) in &survey.groups {
            let voters = &mut layout.assignments.entry(*id).or_default().voters;
            if voters.is_empty() {
                voters.extend(group.nodes());
            }
        }
        // They are added again one by one, so that they are counted.
        let assignments: Vec<_> = layout
            .assignments
            .iter_mut()
            .map(|(id, assignment)| (*id, std::mem::take(&mut assignment.voters)))
            .collect();
        let targets = layout.staying().filter(|node| survey.is_up(*node)).collect();
        let mut planner = Self {
            layout,
            survey,
            targets,
            assigned: BTreeMap::new(),
            shared: BTreeMap::new(),
            pending_bytes: BTreeMap::new(),
        };
        for (id, voters) in assignments {
            voters.into_iter().for_each(|node| planner.add(id, node));
        }
        planner
    }

    fn voters(&self, id: PartitionId) -> &BTreeSet<u16> {
        &self.layout.assignments[&id].voters
    }

    fn load(&self, node: u16) -> usize {
        self.assigned.get(&node).map_or(0, BTreeSet::len)
    }

    /// The bytes to copy, or `None` if the node has the replica already.
    fn copy_bytes(&self, id: PartitionId, node: u16) -> Option<u64> {
        self.survey
            .groups
            .get(&id)
            .filter(|group| !group.has_voter(node))
            .map(|group| group.bytes)
    }

    fn add(&mut self, id: PartitionId, node: u16) {
        self.layout.assignments.entry(id).or_default().voters.insert(node);
        *self.pending_bytes.entry(node).or_default() += self.copy_bytes(id, node).unwrap_or(0);
        if id != PartitionId::CATALOG {
            self.assigned.entry(node).or_default().insert(id);
        }
        self.count_shared(id, node, |count| *count += 1);
    }

    fn remove(&mut self, id: PartitionId, node: u16) {
        self.layout
            .assignments
            .entry(id)
            .or_default()
            .voters
            .remove(&node);
        *self.pending_bytes.entry(node).or_default() -= self.copy_bytes(id, node).unwrap_or(0);
        self.assigned.entry(node).or_default().remove(&id);
        self.count_shared(id, node, |count| *count -= 1);
    }

    fn count_shared(&mut self, id: PartitionId, node: u16, change: fn(&mut usize)) {
        let others = self.layout.assignments[&id].voters.iter();
        for &other in others.filter(|other| **other != node && id != PartitionId::CATALOG) {
            change(self.shared.entry((node, other)).or_default());
            change(self.shared.entry((other, node)).or_default());
        }
    }

    /// How many partitions `node` shares with the voters of `id` other than `except`. Appends to one peer
    /// share a write and a sync.
    fn affinity(&self, id: PartitionId, node: u16, except: u16) -> usize {
        let others = self.voters(id).iter().filter(|other| **other != except);
        others.filter_map(|other| self.shared.get(&(node, *other))).sum()
    }

    fn swap(&mut self, id: PartitionId, from: u16, to: u16) {
        self.remove(id, from);
        self.add(id, to);
    }

    fn can_take(&self, id: PartitionId, node: u16) -> bool {
        let pending = self.pending_bytes.get(&node).copied().unwrap_or(0);
        !self.voters(id).contains(&node)
            && self
                .copy_bytes(id, node)
                .is_none_or(|bytes| pending + bytes < self.survey.nodes[&node].spare_bytes)
    }

    /// How many voters other than `except` are in the zone of `node`. A node without a zone shares it with
    /// none.
    fn in_zone(&self, id: PartitionId, node: u16, except: u16) -> usize {
        let zone_of = |node| self.layout.nodes.get(&node)?.zone.as_ref();
        zone_of(node).map_or(0, |zone| {
            self.voters(id)
                .iter()
                .filter(|voter| **voter != except && zone_of(**voter) == Some(zone))
                .count()
        })
    }

    /// The best node for a further replica, or for that of `replaced`.
    fn best_target(&self, id: PartitionId, replaced: Option<u16>) -> Option<u16> {
        let candidates = self
            .targets
            .iter()
            .copied()
            .filter(|node| self.can_take(id, *node));
        candidates.min_by_key(|&node| {
            (
                self.in_zone(id, node, replaced.unwrap_or(node)),
                self.copy_bytes(id, node),
                self.load(node),
                Reverse(self.affinity(id, node, replaced.unwrap_or(node))),
            )
        })
    }

    fn is_leaving(&self, node: u16) -> bool {
        self.layout.state(node) == NodeState::Leaving
    }

    /// Reaches the voter count, and replaces leaving and dead nodes where another can take over.
    fn resize(&mut self, id: PartitionId) {
        let count = self.layout.voter_count(id).max(1);
        while self.voters(id).len() > count
            && let Some(node) = self.most_dispensable(id)
        {
            self.remove(id, node);
        }
        for from in self.voters(id).clone() {
            if (self.is_leaving(from) || self.survey.health(&self.layout, from) == NodeHealth::Dead)
                && let Some(to) = self.best_target(id, Some(from))
            {
                self.swap(id, from, to);
            }
        }
        while self.voters(id).len() < count
            && let Some(node) = self.best_target(id, None)
        {
            self.add(id, node);
        }
    }

    fn most_dispensable(&self, id: PartitionId) -> Option<u16> {
        self.voters(id).iter().copied().max_by_key(|&node| {
            (
                self.is_leaving(node),
                !self.survey.is_up(node),
                self.in_zone(id, node, node),
                self.copy_bytes(id, node),
                self.load(node),
            )
        })
    }

    /// Optional moves wait until all of the group's nodes are up.
    fn is_movable(&self, id: PartitionId) -> bool {
        self.survey.groups.contains_key(&id) && self.voters(id).iter().all(|node| self.survey.is_up(*node))
    }

    fn zone_swap(&self, id: PartitionId) -> Option<(u16, u16)> {
        let from = self
            .most_dispensable(id)
            .filter(|from| self.in_zone(id, *from, *from) > 0 && self.is_movable(id))?;
        let to = self.best_target(id, Some(from))?;
        (self.in_zone(id, to, from) < self.in_zone(id, from, from)).then_some((from, to))
    }

    /// A move from the fullest possible node to the emptiest. It prefers redirecting a pending copy, then no
    /// copy at all, then few peers, then small partitions.
    fn balance_swap(&self) -> Option<(PartitionId, u16, u16)> {
        let mut nodes: Vec<_> = self
            .targets
            .iter()
            .map(|node| (self.load(*node), *node))
            .collect();
        nodes.sort_unstable();
        nodes.iter().rev().find_map(|&(high, from)| {
            nodes
                .iter()
                .take_while(|(low, _)| low + 1 < high)
                .find_map(|&(_, to)| {
                    let keeps_zones =
                        |id: &PartitionId| self.in_zone(*id, to, from) <= self.in_zone(*id, from, from);
                    let movable = self.assigned[&from]
                        .iter()
                        .copied()
                        .filter(keeps_zones)
                        .filter(|id| self.can_take(*id, to) && self.is_movable(*id));
                    let id = movable.take(CANDIDATES_MAX).min_by_key(|&id| {
                        (
                            Reverse(self.copy_bytes(id, from).is_some()),
                            self.copy_bytes(id, to).is_some(),
                            self.affinity(id, from, from).cast_signed()
                                - self.affinity(id, to, from).cast_signed(),
                            self.copy_bytes(id, to),
                        )
                    })?;
                    Some((id, from, to))
                })
        })
    }
}
