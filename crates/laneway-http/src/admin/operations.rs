//! `GET /api/v1/cluster/operations`, `POST /admin/v1/cluster/cancel`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::cluster::{Operation, OperationId};
use laneway_wire::cluster_operations::{CancelRequest, ClusterOperation, ClusterOperations};

use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::names::quoted;

pub(crate) async fn list(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let mut list = ClusterOperations::default();
    list.operations = gateway.node.operations().await.into_iter().map(to_wire).collect();
    Ok(json::response(StatusCode::OK, &list))
}

pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (_, received) = gateway.receive(request).await?;
    let request: CancelRequest = json::parse(&received.bytes)?;
    let id = OperationId::parse(&request.id).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{} is not the id of an operation, such as add-node-4 or grow",
            quoted(&request.id)
        ))
    })?;
    let cancelled = gateway.node.cancel_operation(id).await;
    let response = cancelled.map(|operation| json::response(StatusCode::OK, &to_wire(operation)));
    Ok(AuditNote::body(&request, false).on_result(response))
}

fn to_wire(operation: Operation) -> ClusterOperation {
    let mut wire = ClusterOperation::default();
    wire.id = operation.id.to_string();
    operation.id.kind().clone_into(&mut wire.kind);
    wire.node = operation.node;
    wire.waiting_for = operation.waiting_for;
    wire.on_cancel = operation.on_cancel;
    wire
}
