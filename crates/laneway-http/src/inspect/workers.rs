//! `GET /v1/overview/workers`

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_wire::inspect as wire;

use super::{page, scope};
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::Call;
use crate::{json, stamp};

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["kind", "queue", "limit", "offset"]).await?;
    let scope = scope(&call)?;
    if scope.name.is_none() {
        return Err(ApiError::bad_request("queue is required"));
    }
    let found = call.gateway.node.inspector().queue_workers(scope).await?;
    let mut body = wire::QueueWorkers::default();
    (body.total, body.webhooks) = (found.consumers.len(), found.webhooks);
    (body.missing_nodes, body.truncated) = (found.missing_nodes, found.is_truncated);
    for (consumer, at) in page(&call, Vec::from_iter(found.consumers))? {
        let mut row = wire::LiveWorker::default();
        row.consumer_group = consumer.group.as_deref().map(str::to_owned);
        row.last_contact_at = stamp::millis(at);
        if let Some(worker) = consumer.worker {
            (row.id, row.host) = (Some(worker.id.clone()), Some(worker.host.clone()));
            (row.pid, row.concurrency) = (worker.pid, worker.concurrency);
        }
        body.workers.push(row);
    }
    for (group, backlog) in found.unattended {
        let mut row = wire::UnattendedBacklog::default();
        (row.consumer_group, row.backlog) = (group, backlog);
        body.unattended.push(row);
    }
    Ok(json::response(StatusCode::OK, &body))
}
