//! Compares a layout with the actual state, for operators.

use std::collections::BTreeSet;

use laneway_core::ids::PartitionId;
use laneway_raft::node_number;

use super::survey::{GroupReport, Survey};
use crate::api::{GroupPlacement, MovePhase, NodePlacement, NodeState, Placement, ReplicaMove};
use crate::routing::group_name;
use crate::routing::layout::Layout;

pub(super) fn describe(layout: &Layout, survey: &Survey) -> Placement {
    let ids = survey.groups.keys().chain(&survey.leaderless);
    let mut groups: Vec<_> = ids.map(|id| describe_group(layout, survey, *id)).collect();
    groups.sort_by_key(|group| group.partition);
    let moves: Vec<_> = groups
        .iter()
        .filter_map(|group| pending_move(group, survey))
        .collect();
    let nodes = layout.nodes.iter().map(|(&node, entry)| NodePlacement {
        node,
        address: entry.address.clone(),
        zone: entry.zone.clone(),
        state: entry.state,
        health: survey.health(layout, node),
        disk_free_bytes: survey.nodes.get(&node).map(|report| report.free_bytes),
    });
    let mut now = Placement {
        replicas: layout.replicas,
        rebuild_after_seconds: layout.rebuild_after_seconds,
        move_bytes_per_second: layout.move_bytes_per_second,
        waiting_for: None,
        nodes: nodes.collect(),
        groups,
        moves,
    };
    now.waiting_for = waiting_for(layout, survey, &now);
    now
}

fn describe_group(layout: &Layout, survey: &Survey, id: PartitionId) -> GroupPlacement {
    let (report, unknown) = (survey.groups.get(&id), GroupReport::default());
    let (actual, assignment) = (report.unwrap_or(&unknown), layout.assignments.get(&id));
    let voters = survey.holders(&actual.voters);
    GroupPlacement {
        partition: id,
        leader: report.map(|report| report.leader),
        target_leader: assignment.and_then(|assignment| assignment.leader),
        target: assignment.map_or_else(
            || voters.clone(),
            |assignment| assignment.voters.iter().copied().collect(),
        ),
        voters,
        learners: survey.holders(&actual.learners),
        bytes: actual.bytes,
    }
}

fn pending_move(group: &GroupPlacement, survey: &Survey) -> Option<ReplicaMove> {
    if group.leader.is_none() || group.voters == group.target {
        return None;
    }
    let without = |all: &[u16], some: &[u16]| {
        all.iter()
            .copied()
            .filter(|node| !some.contains(node))
            .collect::<Vec<_>>()
    };
    let add = without(&group.target, &group.voters);
    let voters = &survey.groups.get(&group.partition)?.voters;
    let votes = |node: &u16| {
        voters
            .iter()
            .any(|id| node_number(*id) == *node && survey.is_current(*id))
    };
    let phase = if add.iter().all(votes) {
        MovePhase::Switching
    } else if add.iter().any(|node| group.learners.contains(node)) {
        MovePhase::Copying
    } else {
        MovePhase::Waiting
    };
    let bytes = group.bytes * add.len() as u64;
    let received = add
        .iter()
        .filter_map(|node| survey.nodes.get(node)?.receiving.get(&group.partition));
    Some(ReplicaMove {
        partition: group.partition,
        copied_bytes: bytes.min(received.sum()),
        bytes,
        add,
        remove: without(&group.voters, &group.target),
        phase,
    })
}

/// Counts the selected moves, and names a node that holds them up. `None` if there are none.
pub(super) fn moves_left(
    survey: &Survey,
    now: &Placement,
    is_meant: impl Fn(&ReplicaMove) -> bool,
) -> Option<String> {
    let moving: BTreeSet<_> = now
        .moves
        .iter()
        .filter(|one| is_meant(one))
        .map(|one| one.partition)
        .collect();
    let groups = now
        .groups
        .iter()
        .filter(|group| moving.contains(&group.partition));
    let down = groups
        .flat_map(|group| &group.target)
        .find(|node| !survey.is_up(**node));
    let hindrance = down
        .map(|node| format!(", and node {node} is down"))
        .unwrap_or_default();
    (!moving.is_empty()).then(|| format!("{} move(s) left{hindrance}", moving.len()))
}

fn waiting_for(layout: &Layout, survey: &Survey, now: &Placement) -> Option<String> {
    if let Some(id) = survey.leaderless.first() {
        return Some(format!("{} has no leader", group_name(*id)));
    }
    if let Some(moves) = moves_left(survey, now, |_| true) {
        return Some(moves);
    }
    let groups = &now.groups;
    let catalog = groups.last()?;
    let of_node = layout.nodes.iter().find_map(|(node, entry)| match entry.state {
        NodeState::Leaving => Some(format!("node {node} is being removed")),
        _ if !catalog.voters.contains(node) && !catalog.learners.contains(node) => {
            Some(format!("node {node} has not joined yet"))
        }
        NodeState::Drained if groups.iter().any(|group| group.leader == Some(*node)) => {
            Some(format!("node {node} still leads"))
        }
        NodeState::Drained | NodeState::Active => None,
    });
    of_node.or_else(|| {
        let short = groups
            .iter()
            .find(|group| group.target.len() < layout.voter_count(group.partition))?;
        Some(format!(
            "{} lacks a replica, and no running node has disk space for it",
            group_name(short.partition)
        ))
    })
}
