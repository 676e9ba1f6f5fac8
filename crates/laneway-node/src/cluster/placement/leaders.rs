//! Picks each group's preferred leader among its assigned nodes, so that all nodes lead about equally many
//! partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use laneway_core::ids::PartitionId;

use super::survey::Survey;
use crate::api::{NodeHealth, NodeState};
use crate::routing::layout::Layout;

/// The partitions of each node that may lead.
type Led = BTreeMap<u16, BTreeSet<PartitionId>>;

pub(super) fn balance(layout: &mut Layout, survey: &Survey) {
    let may_lead = |node: &u16| {
        layout.state(*node) == NodeState::Active && survey.health(layout, *node) != NodeHealth::Dead
    };
    let mut led: Led = layout
        .staying()
        .filter(may_lead)
        .map(|node| (node, BTreeSet::new()))
        .collect();
    for (id, assignment) in &mut layout.assignments {
        let actual = survey.groups.get(id).map(|group| group.leader);
        let candidates = assignment
            .voters
            .iter()
            .copied()
            .filter(|node| led.contains_key(node));
        assignment.leader = candidates.min_by_key(|node| {
            (
                Some(*node) != assignment.leader,
                Some(*node) != actual,
                led[node].len(),
            )
        });
        if let Some(leader) = assignment.leader
            && *id != PartitionId::CATALOG
        {
            led.entry(leader).or_default().insert(*id);
        }
    }
    while let Some(chain) = find_chain(layout, &led) {
        for (id, from, to) in chain {
            led.entry(from).or_default().remove(&id);
            led.entry(to).or_default().insert(id);
            layout.assignments.entry(id).or_default().leader = Some(to);
        }
    }
}

/// The shortest chain of transfers from a busy node to one that leads at least two partitions fewer.
fn find_chain(layout: &Layout, led: &Led) -> Option<Vec<(PartitionId, u16, u16)>> {
    let mut nodes: Vec<_> = led.iter().map(|(node, led)| (led.len(), *node)).collect();
    nodes.sort_unstable();
    // Shared by all searches: a node that was no help to a busier one is none to the next.
    let mut reached_by = BTreeMap::new();
    for (count, start) in nodes.into_iter().rev() {
        reached_by.insert(start, None);
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            if led[&from].len() + 1 < count {
                return Some(
                    std::iter::successors(reached_by[&from], |(_, from, _)| reached_by[from]).collect(),
                );
            }
            for id in &led[&from] {
                for to in layout.assignments[id]
                    .voters
                    .iter()
                    .filter(|to| led.contains_key(to))
                {
                    reached_by.entry(*to).or_insert_with(|| {
                        queue.push_back(*to);
                        Some((*id, from, *to))
                    });
                }
            }
        }
    }
    None
}
