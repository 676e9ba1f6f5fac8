//! Starting, reading and cancelling redrives.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::OnExpired;
use laneway_node::messages::{ErrorCode, NewRedrive, REDRIVE_RATE_DEFAULT, Redrive, RedriveStatus};
use laneway_wire::dead_letters::{RedriveDetails, RedriveDetailsPage};
use laneway_wire::queues as wire;

use super::call::{Call, NoFields, PAGING};
use crate::audit_note::unless_dry_run;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

pub(crate) async fn start(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::RedriveOptions = call.body()?;
    let queue = call.queue().await?;
    let destination = match &body.destination_queue_id {
        Some(text) => Some(call.authorize(text, ErrorCode::QueueNotFound).await?.key),
        None => None,
    };
    let on_expired = match body.on_expired {
        Some(wire::OnExpired::Drop) => OnExpired::Drop,
        None | Some(wire::OnExpired::Skip) => OnExpired::Skip,
        Some(wire::OnExpired::Renew) => OnExpired::Renew,
        Some(other) => {
            return Err(ApiError::bad_request(format!(
                "onExpired cannot be {}",
                other.as_str()
            )));
        }
    };
    let new = NewRedrive {
        destination,
        rate: body.max_messages_per_second,
        dry_run: body.dry_run.unwrap_or(false),
        ..NewRedrive::default()
    };
    let redrive = call
        .messages()
        .start_redrive(&queue, new, on_expired, call.idempotency_key()?)
        .await?;
    Ok(unless_dry_run(
        redrive.dry_run,
        json::response(StatusCode::CREATED, &to_wire(redrive)),
    ))
}

pub(crate) async fn list(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, PAGING).await?;
    let queue = call.queue().await?;
    let page = call.messages().list_redrives(&queue, &call.page()?).await?;
    let mut body = RedriveDetailsPage::default();
    body.next_cursor = page.next_cursor;
    for redrive in page.items {
        body.redrives.push(details(&call, redrive).await);
    }
    Ok(json::response(StatusCode::OK, &body))
}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let (queue, id) = (call.queue().await?, call.item_id(ErrorCode::RedriveNotFound)?);
    let redrive = call.messages().redrive(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &details(&call, redrive).await))
}

/// Cancelling is idempotent, so it needs no key.
pub(crate) async fn cancel(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let NoFields {} = call.body()?;
    let (queue, id) = (call.queue().await?, call.item_id(ErrorCode::RedriveNotFound)?);
    let redrive = call.messages().cancel_redrive(&queue, id).await?;
    Ok(json::response(StatusCode::OK, &details(&call, redrive).await))
}

async fn details(call: &Call, redrive: Redrive) -> RedriveDetails {
    let waiting_for = call.messages().redrive_waiting_for(&redrive).await;
    RedriveDetails::new(to_wire(redrive), waiting_for)
}

fn to_wire(redrive: Redrive) -> wire::Redrive {
    wire::Redrive {
        id: redrive.id.to_string(),
        queue_id: redrive.queue.to_string(),
        destination_queue_id: redrive.destination.map(|id| id.to_string()),
        status: match redrive.status {
            RedriveStatus::Running => wire::RedriveStatus::Running,
            RedriveStatus::Done => wire::RedriveStatus::Done,
            RedriveStatus::Cancelling => wire::RedriveStatus::Cancelling,
            RedriveStatus::Cancelled => wire::RedriveStatus::Cancelled,
            RedriveStatus::Failed => wire::RedriveStatus::Failed,
        },
        dry_run: redrive.dry_run,
        max_messages_per_second: redrive.rate.unwrap_or(REDRIVE_RATE_DEFAULT),
        moved: redrive.counts.moved,
        skipped: redrive.counts.skipped,
        expired: redrive.counts.expired,
        remaining: redrive.counts.remaining,
        started_at: stamp::millis(redrive.started),
        finished_at: redrive.finished.map(stamp::millis),
        failure: redrive.failure,
    }
}
