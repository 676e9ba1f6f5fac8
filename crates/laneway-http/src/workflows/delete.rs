//! Deleting finished jobs and workflows.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::access::Denied;
use laneway_node::internal::jobs::{RecordFilter, RecordKind};
use laneway_wire::input::boolean;
use laneway_wire::workflows::DeletedRecords;

use super::params;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;
use crate::queues::call::{Call, NoFields};

const PARAMETERS: &[&str] = &["queue", "olderThan", "dryRun", "cursor"];

pub(crate) async fn jobs(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    delete(Call::read(gateway, request, PARAMETERS).await?, RecordKind::Job).await
}

pub(crate) async fn workflows(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    delete(
        Call::read(gateway, request, PARAMETERS).await?,
        RecordKind::Workflow,
    )
    .await
}

async fn delete(call: Call, kind: RecordKind) -> Result<Response, ApiError> {
    // A filter that is empty, or given in the body, must not widen the deletion.
    call.query.only(PARAMETERS)?;
    let NoFields {} = call.body()?;
    let dry_run = call.query.text("dryRun").map_or(Some(false), boolean);
    let dry_run = dry_run.ok_or_else(|| ApiError::bad_request("dryRun must be true or false"))?;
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
    let batch = call.messages().delete_records(filter, cursor, dry_run).await;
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
