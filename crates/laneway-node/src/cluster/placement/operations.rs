//! Applies an operator's change to a layout, or rejects it with the reason. Pure.

use laneway_core::ids::PartitionId;

use super::planner::plan;
use super::survey::Survey;
use crate::api::{ErrorClass, ErrorCode, NodeState, PlacementChange, RequestError, is_peer_address};
use crate::routing::group_name;
use crate::routing::layout::{Layout, NodeEntry};

const NODES_MAX: usize = 1024;
const REPLICAS_MAX: u16 = 9;

/// Slower transfers would pause for so long between chunks that they seem stuck.
const MOVE_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Returns the planned layout. `in_file` looks up a node's address in the cluster file.
pub(super) fn apply(
    mut layout: Layout,
    survey: &Survey,
    change: &PlacementChange,
    in_file: impl Fn(u16) -> Option<String>,
) -> Result<Layout, RequestError> {
    match *change {
        PlacementChange::AddNode { node, ref peer } => {
            add(&mut layout, node, peer.as_deref(), in_file(node))?
        }
        PlacementChange::ReplaceNode { node, ref peer } => {
            if member(&mut layout, node)?.address != *peer && survey.is_up(node) {
                return Err(conflict(format!(
                    "node {node} is still running: stop it first, or add a new node and remove this one"
                )));
            }
            set_address(&mut layout, node, peer)?;
        }
        PlacementChange::RemoveNode(node) => return remove(layout, survey, node),
        PlacementChange::Drain(node) => return drain(layout, survey, node),
        PlacementChange::Undrain(node) => set_state(&mut layout, node, NodeState::Active)?,
        PlacementChange::Configure {
            replicas,
            rebuild_after_seconds,
            move_bytes_per_second,
        } => {
            if move_bytes_per_second.is_some_and(|rate| (1..MOVE_BYTES_PER_SECOND_MIN).contains(&rate)) {
                return Err(invalid(
                    "the move rate must be at least 1 MiB per second, or 0 for no limit",
                ));
            }
            layout.rebuild_after_seconds = rebuild_after_seconds.unwrap_or(layout.rebuild_after_seconds);
            layout.move_bytes_per_second = move_bytes_per_second.unwrap_or(layout.move_bytes_per_second);
            if let Some(replicas) = replicas {
                return set_replicas(layout, survey, replicas);
            }
        }
    }
    Ok(plan(&layout, survey))
}

fn add(
    layout: &mut Layout,
    node: u16,
    peer: Option<&str>,
    in_file: Option<String>,
) -> Result<(), RequestError> {
    if let Some(entry) = layout.nodes.get_mut(&node) {
        if peer.is_some_and(|peer| peer != entry.address) {
            return Err(conflict(format!(
                "node {node} is already a member at {}: choose another number, or use replace-node",
                entry.address
            )));
        }
        if entry.state == NodeState::Leaving {
            entry.state = NodeState::Active;
        }
        return Ok(());
    }
    if node == 0 {
        return Err(invalid("node numbers start at 1"));
    }
    if layout.nodes.len() >= NODES_MAX {
        return Err(conflict(format!("a cluster has at most {NODES_MAX} nodes")));
    }
    match (peer, in_file) {
        (Some(peer), _) => set_address(layout, node, peer)?,
        (None, Some(address)) => layout.nodes.entry(node).or_default().address = address,
        (None, None) => {
            return Err(conflict(format!(
                "node {node} is not in the cluster file: give its address with --peer HOST:PORT"
            )));
        }
    }
    Ok(())
}

pub(super) fn set_address(layout: &mut Layout, node: u16, peer: &str) -> Result<(), RequestError> {
    if !is_peer_address(peer) {
        return Err(invalid(
            "peer must be a reachable host:port without a scheme, such as 10.0.0.1:7632",
        ));
    }
    if let Some((other, _)) = layout
        .nodes
        .iter()
        .find(|(other, entry)| **other != node && entry.address.eq_ignore_ascii_case(peer))
    {
        return Err(conflict(format!("{peer} is the address of node {other}")));
    }
    let entry = layout.nodes.entry(node).or_default();
    (entry.address, entry.overrides_file) = (peer.to_owned(), true);
    Ok(())
}

pub(super) fn remove(mut layout: Layout, survey: &Survey, node: u16) -> Result<Layout, RequestError> {
    let was_leaving =
        std::mem::replace(&mut member(&mut layout, node)?.state, NodeState::Leaving) == NodeState::Leaving;
    let planned = plan(&layout, survey);
    if was_leaving {
        return Ok(planned);
    }
    let (left, needed) = (
        layout.staying().count(),
        usize::from(layout.replicas.unwrap_or(1)),
    );
    let holds_any = survey.groups.values().any(|group| group.has_voter(node));
    if left < needed && holds_any {
        return Err(conflict(format!(
            "without node {node}, {left} node(s) would be left for {needed} replica(s): first add a node or lower the replication factor"
        )));
    }
    require_leaders(survey)?;
    for (id, group) in survey.groups.iter().filter(|(_, group)| group.has_voter(node)) {
        let voters = &planned.assignments[id].voters;
        if voters.contains(&node) {
            return Err(no_room(*id, group.bytes));
        }
        if survey.is_up(node)
            && let Some(down) = voters.iter().find(|voter| !survey.is_up(**voter))
        {
            return Err(conflict(format!(
                "removing node {node} would endanger the quorum of {}, because node {down} is down: first start, replace or remove that one",
                group_name(*id)
            )));
        }
    }
    Ok(planned)
}

fn drain(mut layout: Layout, survey: &Survey, node: u16) -> Result<Layout, RequestError> {
    set_state(&mut layout, node, NodeState::Drained)?;
    let planned = plan(&layout, survey);
    let can_lead = |voter: &u16| survey.is_up(*voter) && planned.state(*voter) == NodeState::Active;
    for (id, assignment) in &planned.assignments {
        if assignment.voters.contains(&node) && !assignment.voters.iter().any(can_lead) {
            return Err(conflict(format!(
                "no other node could lead {}: it has no replica on a running node that is not drained",
                group_name(*id)
            )));
        }
    }
    Ok(planned)
}

fn set_state(layout: &mut Layout, node: u16, state: NodeState) -> Result<(), RequestError> {
    let entry = member(layout, node)?;
    if entry.state == NodeState::Leaving {
        return Err(conflict(format!(
            "node {node} is being removed: add-node {node} cancels that"
        )));
    }
    entry.state = state;
    Ok(())
}

fn set_replicas(mut layout: Layout, survey: &Survey, replicas: u16) -> Result<Layout, RequestError> {
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return Err(invalid(format!("replicas must be from 1 to {REPLICAS_MAX}")));
    }
    let nodes = layout.staying().count();
    if nodes < replicas.into() {
        return Err(conflict(format!(
            "{replicas} replicas need as many nodes, and the cluster has {nodes}"
        )));
    }
    require_leaders(survey)?;
    layout.replicas = Some(replicas);
    let planned = plan(&layout, survey);
    let is_short = |id: PartitionId| {
        id != PartitionId::CATALOG && planned.assignments[&id].voters.len() < replicas.into()
    };
    match survey.groups.iter().find(|(id, _)| is_short(**id)) {
        Some((id, group)) => Err(no_room(*id, group.bytes)),
        None => Ok(planned),
    }
}

fn require_leaders(survey: &Survey) -> Result<(), RequestError> {
    let Some(id) = survey.leaderless.first() else {
        return Ok(());
    };
    let message = format!(
        "{} has no leader with a quorum, so its replicas cannot move: start its nodes, then retry",
        group_name(*id)
    );
    Err(RequestError::of(
        ErrorClass::Unavailable,
        ErrorCode::Retry,
        message,
    ))
}

pub(super) fn member(layout: &mut Layout, node: u16) -> Result<&mut NodeEntry, RequestError> {
    layout.nodes.get_mut(&node).ok_or_else(|| {
        RequestError::of(
            ErrorClass::NotFound,
            ErrorCode::NotFound,
            format!("node {node} is not a member of the cluster"),
        )
    })
}

fn no_room(id: PartitionId, bytes: u64) -> RequestError {
    conflict(format!(
        "no other running node has disk space for {} ({bytes} bytes): start or add a node, or free space",
        group_name(id)
    ))
}

pub(super) fn conflict(message: impl std::fmt::Display) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

fn invalid(message: impl std::fmt::Display) -> RequestError {
    RequestError::of(ErrorClass::Invalid, ErrorCode::BadRequest, message)
}
