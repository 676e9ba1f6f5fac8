//! `GET /api/v1/cluster/growth`, `POST /admin/v1/cluster/growth`

use std::cmp::Ordering;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::growth::GrowthStatus;
use laneway_wire::growth::{GrowRequest, GrowthResponse, PartitionSplit, SplitState};

use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

pub(crate) async fn status(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    Ok(respond(gateway.node.growth().status().await?, false))
}

pub(crate) async fn grow(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let request: GrowRequest = json::parse(&received.bytes)?;
    let GrowRequest { partitions, dry_run } = request;
    let status = gateway.node.growth().grow(partitions, dry_run).await;
    Ok(AuditNote::body(&request, dry_run).on_result(status.map(|status| respond(status, dry_run))))
}

fn respond(status: GrowthStatus, dry_run: bool) -> Response {
    let splits = status.splits.iter().map(|split| PartitionSplit {
        parent: split.parent.0,
        child: split.child.0,
        slots: split.slots,
        state: match split.child.0.cmp(&status.partitions) {
            Ordering::Less => SplitState::Done,
            Ordering::Equal if !dry_run => SplitState::Running,
            _ => SplitState::Pending,
        },
    });
    let response = GrowthResponse {
        partitions: status.partitions,
        from: status.from,
        target: status.target,
        running: !dry_run && status.partitions < status.target,
        splits: splits.collect(),
        waiting_for: status.waiting_for,
    };
    json::response(StatusCode::OK, &response)
}
