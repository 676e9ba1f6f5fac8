//! `GET /api/v1/cluster/placement`, `POST /admin/v1/cluster/placement`, and the placement metrics.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::ids::PartitionId;
use laneway_node::{
    GroupPlacement, MovePhase, NodeHealth, NodePlacement, NodeState, Placement, PlacementChange, ReplicaMove,
};
use laneway_wire::placement::{
    PlacementMove, PlacementNode, PlacementPartition, PlacementRequest, PlacementResponse,
};

use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::exposition::Page;
use crate::gateway::Gateway;
use crate::json;

pub(crate) async fn show(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    Ok(respond(gateway.node.placement().await))
}

pub(crate) async fn change(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let request: PlacementRequest = json::parse(&received.bytes)?;
    let dry_run = request.dry_run.unwrap_or(false);
    let audited = AuditNote::body(&request, dry_run);
    let placement = gateway.node.change_placement(parse(request)?, dry_run).await;
    Ok(audited.on_result(placement.map(respond)))
}

fn parse(request: PlacementRequest) -> Result<PlacementChange, ApiError> {
    let PlacementRequest {
        replicas,
        rebuild_after_seconds,
        move_bytes_per_second,
        ..
    } = request;
    let has_settings =
        replicas.is_some() || rebuild_after_seconds.is_some() || move_bytes_per_second.is_some();
    let action = request.action.to_ascii_lowercase().replace('_', "-");
    let peer = request
        .peer
        .map(|peer| peer.trim().trim_end_matches('/').to_owned());
    Ok(match (action.as_str(), request.node, peer, has_settings) {
        ("add-node", Some(node), peer, false) => PlacementChange::AddNode { node, peer },
        ("replace-node", Some(node), Some(peer), false) => PlacementChange::ReplaceNode { node, peer },
        ("remove-node", Some(node), None, false) => PlacementChange::RemoveNode(node),
        ("drain", Some(node), None, false) => PlacementChange::Drain(node),
        ("undrain", Some(node), None, false) => PlacementChange::Undrain(node),
        ("configure", None, None, true) => PlacementChange::Configure {
            replicas,
            rebuild_after_seconds,
            move_bytes_per_second,
        },
        _ => {
            return Err(ApiError::bad_request(
                "action must be add-node or replace-node with node and peer; remove-node, drain or undrain with node; or configure with replicas, rebuildAfterSeconds or moveBytesPerSecond",
            ));
        }
    })
}

fn respond(placement: Placement) -> Response {
    let partition = |group: GroupPlacement| PlacementPartition {
        partition: group.partition.to_string(),
        leader: group.leader,
        target_leader: group.target_leader,
        voters: group.voters,
        learners: group.learners,
        target: group.target,
        bytes: group.bytes,
    };
    let pending = |pending: ReplicaMove| PlacementMove {
        partition: pending.partition.to_string(),
        add: pending.add,
        remove: pending.remove,
        phase: String::from(match pending.phase {
            MovePhase::Waiting => "waiting",
            MovePhase::Copying => "copying",
            MovePhase::Switching => "switching",
        }),
        bytes: pending.bytes,
        copied_bytes: pending.copied_bytes,
    };
    let response = PlacementResponse {
        replicas: placement.replicas,
        rebuild_after_seconds: placement.rebuild_after_seconds,
        move_bytes_per_second: placement.move_bytes_per_second,
        settled: placement.waiting_for.is_none(),
        waiting_for: placement.waiting_for,
        nodes: placement
            .nodes
            .into_iter()
            .map(|node| member(node, &placement.groups))
            .collect(),
        partitions: placement.groups.into_iter().map(partition).collect(),
        moves: placement.moves.into_iter().map(pending).collect(),
    };
    json::response(StatusCode::OK, &response)
}

fn member(member: NodePlacement, groups: &[GroupPlacement]) -> PlacementNode {
    let node = member.node;
    let partitions = || {
        groups
            .iter()
            .filter(|group| group.partition != PartitionId::CATALOG)
    };
    PlacementNode {
        node,
        address: member.address,
        zone: member.zone,
        state: String::from(match member.state {
            NodeState::Active => "active",
            NodeState::Drained => "drained",
            NodeState::Leaving => "leaving",
        }),
        health: String::from(match member.health {
            NodeHealth::Up => "up",
            NodeHealth::Down => "down",
            NodeHealth::Dead => "dead",
        }),
        replicas: partitions().filter(|group| group.voters.contains(&node)).count(),
        target_replicas: partitions().filter(|group| group.target.contains(&node)).count(),
        leaders: partitions().filter(|group| group.leader == Some(node)).count(),
        disk_free_bytes: member.disk_free_bytes,
    }
}

pub(super) fn metrics(page: &mut Page, placement: &Placement) {
    let is_up = |node: &&u16| {
        placement
            .nodes
            .iter()
            .any(|member| member.node == **node && member.health == NodeHealth::Up)
    };
    let is_short =
        |group: &&GroupPlacement| group.voters.iter().filter(is_up).count() < group.target.len().max(1);
    let short = placement.groups.iter().filter(is_short).count();
    page.add_all(
        &[],
        &[
            (
                "replica_moves",
                placement.moves.len() as u64,
                "Groups whose replicas are moving or waiting to move.",
            ),
            (
                "under_replicated_partitions",
                short as u64,
                "Groups with fewer voters on running nodes than assigned.",
            ),
        ],
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_the_action_are_accepted() {
        let read = |body: &str| json::parse(body.as_bytes()).and_then(parse).ok();
        assert_eq!(
            read(r#"{"action":"Add_Node","node":4,"peer":" h:1/"}"#),
            Some(PlacementChange::AddNode {
                node: 4,
                peer: Some("h:1".into())
            })
        );
        for body in [
            r#"{"action":"drain"}"#,
            r#"{"action":"drain","node":1,"dry":true}"#,
            r#"{"action":"drain","node":1,"replicas":3}"#,
            r#"{"action":"replace-node","node":1}"#,
            r#"{"action":"configure"}"#,
        ] {
            assert_eq!(read(body), None, "{body}");
        }
    }
}
