//! Deleting finished jobs and workflows.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::jobs::{RecordFilter, RecordKind};
use laneway_node::access::Denied;
use laneway_wire::workflows::DeletedRecords;

use super::params;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

pub(crate) async fn jobs(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    delete(gateway, request, RecordKind::Job).await
}

pub(crate) async fn workflows(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    delete(gateway, request, RecordKind::Workflow).await
}

async fn delete(gateway: Gateway, request: Request, kind: RecordKind) -> Result<Response, ApiError> {
    let (call, dry_run) = params::read_bulk(gateway, request, &["queue", "olderThan"]).await?;
    let queue = params::queue_name(&call).await?;
    // A workflow that used one queue may have used others too.
    if call.caller().has_patterns() && (queue.is_none() || kind == RecordKind::Workflow) {
        return Err(Denied::Unscoped.into());
    }
    let filter = RecordFilter {
        kind,
        project: call.caller().project().to_owned(),
        queue: queue.clone(),
        age_seconds: params::seconds(&call, "olderThan")?,
    };
    let cursor = call.query.text("cursor");
    let batch = call.jobs().delete_records(filter, cursor, dry_run).await;
    let note = match &batch {
        Ok(batch) if batch.count == 0 => AuditNote::DryRun,
        _ if dry_run => AuditNote::DryRun,
        _ => AuditNote::Changed {
            queue: queue.unwrap_or_default(),
            detail: batch
                .as_ref()
                .map_or_else(|_| String::new(), |batch| format!(" deleted {}", batch.count)),
        },
    };
    Ok(note.on_v1_result(batch.map(|batch| {
        let mut body = DeletedRecords::default();
        (body.deleted, body.dry_run, body.next_cursor) = (batch.count, dry_run, batch.next_cursor);
        json::response(StatusCode::OK, &body)
    })))
}
