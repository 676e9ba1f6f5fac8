//! Listing and forgetting the memos of one job.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use laneway_wire::workflows as wire;

use super::job::{NOT_FOUND, find, read};
use super::params;
use crate::audit_note::AuditNote;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::queues::call::{Call, NoFields};
use crate::{json, stamp};

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &["cursor"]).await?;
    let job = read(&call, params::id(&call, NOT_FOUND)?, 0).await?.job;
    let page = call.jobs().memos_of_job(&job, call.query.text("cursor")).await?;
    let mut body = wire::JobMemoPage::default();
    for stored in page.items {
        let mut memo = wire::JobMemo::default();
        (memo.key, memo.stored_at) = (stored.key, stamp::millis(stored.stored));
        (memo.attempt, memo.bytes) = (stored.attempt, stored.value.len() as u64);
        body.memos.push(memo);
    }
    body.next_cursor = page.next_cursor;
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn forget(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let job = find(&call, params::id(&call, NOT_FOUND)?, 0).await?.job;
    let forgotten = call.jobs().forget_memos(&job).await;
    let note = AuditNote::Changed {
        detail: format!(" memos of job {}", job.reference()),
        queue: job.record.queue_name.into(),
    };
    Ok(note.on_v1_result(forgotten.map(|()| StatusCode::NO_CONTENT.into_response())))
}
