//! `POST /admin/v1/cluster/recover`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::cluster as node;
use laneway_wire::recovery::{RecoverRequest, RecoverResponse, RecoveredGroup, RecoverySource};

use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

pub(crate) async fn recover(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let request: RecoverRequest = json::parse(&received.bytes)?;
    if !request.dry_run && !request.accept_data_loss {
        return Err(ApiError::bad_request(
            "a recovery can lose acknowledged writes: set dryRun to see which, then acceptDataLoss to go ahead",
        ));
    }
    let report = gateway
        .node
        .recover_cluster(&request.lost_nodes, request.dry_run)
        .await?;
    let mut response = RecoverResponse::default();
    response.dry_run = request.dry_run;
    response.groups = report.groups.iter().map(describe).collect();
    response.healthy_groups = report.healthy_groups;
    response.catalog_changes_lost = report.catalog_changes_lost;
    response.lost_queues = report.lost_queues;
    Ok(AuditNote::body(&request, request.dry_run).on(json::response(StatusCode::OK, &response)))
}

fn describe(group: &node::RecoveredGroup) -> RecoveredGroup {
    let mut described = RecoveredGroup::default();
    described.partition = group.partition.to_string();
    described.source = match group.source {
        node::RecoverySource::Replica => RecoverySource::Replica,
        node::RecoverySource::Parent => RecoverySource::Parent,
        node::RecoverySource::Empty => RecoverySource::Empty,
    };
    described.node = group.node;
    described.last_index = group.last_index;
    described.last_write = group.last_write.map(stamp::millis);
    described.open_transactions = group.open_transactions;
    described
}
