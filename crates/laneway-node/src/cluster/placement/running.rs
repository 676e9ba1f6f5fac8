//! Which changes of the layout are still being carried out, what they wait for, and how each is undone. Pure.

use std::collections::BTreeMap;

use laneway_core::ids::PartitionId;
use serde::{Deserialize, Serialize};

use super::operations::{self, conflict};
use super::planner::plan;
use super::progress::{describe, moves_left};
use super::survey::{GroupReport, Survey};
use crate::api::{GroupPlacement, NodeState, Placement, PlacementChange, RequestError};
use crate::cluster::operation::{Operation, OperationId};
use crate::routing::group_name;
use crate::routing::layout::Layout;

/// What a change overwrote in the layout. Stored, so variants are only appended.
///
/// Removals and drains need none, because the node's state shows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Undo {
    AddNode(u16),
    ReplaceNode {
        node: u16,
        address: String,
        overrides_file: bool,
    },
    Configure {
        replicas: Option<u16>,
    },
}

impl Undo {
    /// `None` if the change needs none, or repeats an earlier one.
    pub(super) fn of(change: &PlacementChange, before: &Layout) -> Option<Self> {
        match change {
            PlacementChange::AddNode { node, .. } if !before.nodes.contains_key(node) => {
                Some(Self::AddNode(*node))
            }
            PlacementChange::ReplaceNode { node, peer } => {
                let entry = before.nodes.get(node).filter(|entry| entry.address != *peer)?;
                Some(Self::ReplaceNode {
                    node: *node,
                    address: entry.address.clone(),
                    overrides_file: entry.overrides_file,
                })
            }
            PlacementChange::Configure { replicas, .. }
                if replicas.is_some() && *replicas != before.replicas =>
            {
                Some(Self::Configure {
                    replicas: before.replicas,
                })
            }
            _ => None,
        }
    }

    pub(super) fn id(&self) -> OperationId {
        match self {
            Self::AddNode(node) => OperationId::AddNode(*node),
            Self::ReplaceNode { node, .. } => OperationId::ReplaceNode(*node),
            Self::Configure { .. } => OperationId::Configure,
        }
    }

    /// `None` if the change is done, or not in the layout.
    fn operation(&self, layout: &Layout, survey: &Survey, now: &Placement) -> Option<Operation> {
        let (waiting_for, on_cancel) = match self {
            Self::AddNode(node) => (
                joining(*node, layout, survey, now)?,
                format!("node {node} is removed again"),
            ),
            Self::ReplaceNode { node, address, .. } if layout.nodes.get(node)?.address != *address => (
                joining(*node, layout, survey, now)?,
                format!("node {node} is expected at {address} again"),
            ),
            Self::Configure { replicas } if *replicas != layout.replicas => (
                no_leader(survey).or_else(|| moves_left(survey, now, |_| true))?,
                match replicas {
                    Some(replicas) => format!("the replication factor returns to {replicas}"),
                    None => "every node holds every partition again".to_owned(),
                },
            ),
            Self::ReplaceNode { .. } | Self::Configure { .. } => return None,
        };
        Some(operation(self.id(), waiting_for, on_cancel))
    }
}

/// Like [`describe`], and not settled while one of these changes runs. A replacement that has not started yet
/// causes no move.
pub(super) fn describe_with(layout: &Layout, survey: &Survey, undos: &[Undo]) -> Placement {
    let mut now = describe(layout, survey);
    if now.waiting_for.is_none() {
        let running = undos.iter().find_map(|undo| undo.operation(layout, survey, &now));
        now.waiting_for = running.map(|operation| operation.waiting_for);
    }
    now
}

/// The running changes of a planned layout.
pub(super) fn list(layout: &Layout, survey: &Survey, undos: &[Undo], is_growing: bool) -> Vec<Operation> {
    let now = describe(layout, survey);
    let mut running: Vec<_> = undos
        .iter()
        .filter_map(|undo| undo.operation(layout, survey, &now))
        .collect();
    running.extend(
        layout
            .nodes
            .iter()
            .filter_map(|(&node, entry)| match entry.state {
                NodeState::Active => None,
                NodeState::Drained => draining(node, &now),
                NodeState::Leaving => Some(leaving(node, survey, &now, is_growing)),
            }),
    );
    if running.is_empty()
        && let Some(waiting_for) = moves_left(survey, &now, |_| true)
    {
        running.push(Operation {
            id: OperationId::Rebalance,
            node: None,
            waiting_for,
            on_cancel: None,
        });
    }
    running
}

/// Without a layout, a node is added to one group after the other, and to the catalog last.
pub(super) fn list_without_layout(survey: &Survey) -> Vec<Operation> {
    let Some(catalog) = survey.groups.get(&PartitionId::CATALOG) else {
        return Vec::new();
    };
    let is_new = |node: &u16| !catalog.has_voter(*node);
    let describe = |node: u16| {
        let groups = survey.groups.values();
        let left = groups.filter(|group| !group.has_voter(node)).count();
        let hindrance = if survey.is_up(node) { "" } else { ", and is down" };
        let operation = operation(
            OperationId::AddNode(node),
            format!(
                "node {node} has yet to catch up in {left} group(s){hindrance}; repeat add-node if it was interrupted"
            ),
            format!("node {node} is removed again"),
        );
        (node, operation)
    };
    let nodes = survey.groups.values().flat_map(GroupReport::nodes).filter(is_new);
    let by_node: BTreeMap<_, _> = nodes.map(describe).collect();
    by_node.into_values().collect()
}

/// The layout in which the running change `id` is undone.
pub(super) fn cancel(
    mut layout: Layout,
    survey: &Survey,
    undos: &[Undo],
    id: OperationId,
) -> Result<Layout, RequestError> {
    match (id, undos.iter().find(|undo| undo.id() == id)) {
        // It holds copies that count, so the checks of a removal apply.
        (OperationId::AddNode(node), _) if survey.groups.values().any(|group| group.has_voter(node)) => {
            return operations::remove(layout, survey, node);
        }
        (OperationId::AddNode(node), _) => operations::member(&mut layout, node)?.state = NodeState::Leaving,
        (OperationId::RemoveNode(node) | OperationId::Drain(node), _) => {
            operations::member(&mut layout, node)?.state = NodeState::Active;
        }
        (
            _,
            Some(Undo::ReplaceNode {
                node,
                address,
                overrides_file,
            }),
        ) => {
            operations::set_address(&mut layout, *node, address)?;
            operations::member(&mut layout, *node)?.overrides_file = *overrides_file;
        }
        (_, Some(Undo::Configure { replicas })) => layout.replicas = *replicas,
        _ => {
            return Err(conflict(
                "these moves restore the replication factor or the balance, and cannot be cancelled: slow them with laneway ctl cluster configure --move-rate",
            ));
        }
    }
    Ok(plan(&layout, survey))
}

fn operation(id: OperationId, waiting_for: String, on_cancel: String) -> Operation {
    Operation {
        id,
        node: id.node(),
        waiting_for,
        on_cancel: Some(on_cancel),
    }
}

fn no_leader(survey: &Survey) -> Option<String> {
    Some(format!(
        "{} has no leader",
        group_name(*survey.leaderless.first()?)
    ))
}

/// What a new machine still lacks.
fn joining(node: u16, layout: &Layout, survey: &Survey, now: &Placement) -> Option<String> {
    let entry = layout
        .nodes
        .get(&node)
        .filter(|entry| entry.state != NodeState::Leaving)?;
    if !survey.is_up(node) {
        return Some(format!("node {node} does not respond at {}", entry.address));
    }
    let is_in_catalog = now
        .groups
        .last()
        .is_some_and(|catalog| catalog.voters.contains(&node) || catalog.learners.contains(&node));
    moves_left(survey, now, |one| one.add.contains(&node))
        .or_else(|| no_leader(survey))
        .or_else(|| (!is_in_catalog).then(|| format!("node {node} has not joined yet")))
}

fn leaving(node: u16, survey: &Survey, now: &Placement, is_growing: bool) -> Operation {
    let kept = now.groups.iter().find(|group| group.target.contains(&node));
    let waiting_for = no_leader(survey)
        .or_else(|| moves_left(survey, now, |one| one.remove.contains(&node)))
        .or_else(|| {
            Some(format!(
                "no other running node has disk space for {}",
                group_name(kept?.partition)
            ))
        })
        .or_else(|| is_growing.then(|| "the partition count is still growing".to_owned()))
        .unwrap_or_else(|| "the last membership changes are being committed".to_owned());
    let on_cancel = format!("node {node} stays a member, and gets its share of replicas back");
    operation(OperationId::RemoveNode(node), waiting_for, on_cancel)
}

fn draining(node: u16, now: &Placement) -> Option<Operation> {
    let may_lead = |group: &&GroupPlacement| match group.leader {
        Some(leader) => leader == node,
        None => group.target.contains(&node),
    };
    let led = now.groups.iter().filter(may_lead).count();
    (led > 0).then(|| {
        operation(
            OperationId::Drain(node),
            format!("{led} group(s) have no other leader yet"),
            format!("node {node} may lead again"),
        )
    })
}
