//! Start, ack, nack, release, sleep, visibility changes and watches.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_core::messages::jobs::UNKNOWN_JOB;
use laneway_core::messages::settlement::NackReason;
use laneway_node::FeatureLevel;
use laneway_node::dead_letters::failure_details;
use laneway_node::messages::{
    Error, ErrorCode, Extras, JobSleep, QueueRef, SLEEP_SECONDS_MAX, SettleAction, SettleError, SettleRequest,
};
use laneway_wire::queues as wire;
use serde_json::value::RawValue;

use super::call::Call;
use super::log::with_log;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, waits};

/// Receipts are echoed in the response. A real one is much shorter than this.
const ECHO_BYTES_MAX: usize = 1024;

/// Below the 15 s after which some proxies end a request.
const WATCH_SECONDS_DEFAULT: u32 = 10;

pub(crate) async fn start(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ReceiptsRequest { receipts } = call.body()?;
    let queue = call.queue().await?;
    let outcomes = Box::pin(call.messages().confirm_starts(&queue, &receipts)).await?;
    let results = results(&call, echoes(receipts.iter()), outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(crate) async fn ack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::JobAckRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let items = receipts.into_iter().map(acked);
    let items = items.map(|(receipt, extras)| ((receipt, SettleAction::Ack), extras));
    settle(&call, &queue, items.unzip()).await
}

pub(super) fn acked(ack: wire::JobAck) -> (String, Extras) {
    let mut extras = with_log(&ack.receipt, ack.log);
    extras.value = ack.result.map(text);
    extras.charge = ack.charge;
    (ack.receipt, extras)
}

pub(crate) async fn release(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ReleaseRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let items = receipts.into_iter().map(|release| {
        let mut extras = with_log(&release.receipt, release.log);
        extras.charge = release.charge;
        extras.pause_seconds = release.pause.then(|| release.delay.unwrap_or(0));
        extras.reason = match release.delay {
            _ if release.interrupted => Some(NackReason::Interrupted),
            Some(1..) => Some(NackReason::Release),
            _ => None,
        };
        let action = extras
            .reason
            .map_or(SettleAction::Release, |_| SettleAction::Nack {
                delay_seconds: release.delay,
                error: None,
            });
        ((release.receipt, action), extras)
    });
    settle(&call, &queue, items.unzip()).await
}

pub(crate) async fn sleep(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let mut call = Call::read(gateway, request, &[]).await?;
    call.reserve_for_entries().await?;
    let wire::SleepRequest { receipts, .. } = call.body()?;
    if receipts.iter().any(|item| !item.waits.is_empty()) {
        let level = FeatureLevel::RELEASE_0_10;
        call.gateway.node.require_level(level, "a named wait").await?;
    }
    let queue = call.queue().await?;
    let echoes = echoes(receipts.iter().map(|item| &item.receipt));
    let items = receipts.into_iter().map(|item| {
        let mut log = with_log(&item.receipt, item.log);
        log.charge = item.charge;
        let is_open_ended = !item.waits.is_empty() && matches!(item.delay, 0 | u32::MAX);
        let sleep = JobSleep {
            receipt: item.receipt,
            seconds: if is_open_ended {
                SLEEP_SECONDS_MAX
            } else {
                item.delay
            },
            waits: item.waits.into_iter().map(waits::new_wait).collect(),
        };
        (sleep, log)
    });
    let (sleeps, logs): (Vec<_>, _) = items.unzip();
    let outcomes = call.messages().sleep_jobs(&queue, &sleeps, logs).await?;
    let results = results(&call, echoes, outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(crate) async fn nack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::DetailedNackRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let items = receipts.into_iter().map(|nack| {
        let mut extras = with_log(&nack.receipt, nack.log);
        extras.charge = nack.charge;
        extras.pause_seconds = nack.pause.then(|| nack.delay.unwrap_or(0));
        extras.details = failure_details(nack.error_class.as_deref(), nack.stack.as_deref()).map(Box::new);
        extras.reason = nack_reason(nack.reason, nack.error.as_deref());
        let (delay_seconds, error) = (nack.delay, nack.error);
        (
            (nack.receipt, SettleAction::Nack { delay_seconds, error }),
            extras,
        )
    });
    settle(&call, &queue, items.unzip()).await
}

/// Workers before 0.9 give no reason, so their error's text stands for it.
fn nack_reason(given: Option<wire::NackReason>, error: Option<&str>) -> Option<NackReason> {
    let reads_as_unknown = error.is_some_and(|error| error.starts_with(UNKNOWN_JOB));
    match given {
        Some(wire::NackReason::UnknownJob) => Some(NackReason::UnknownJob),
        Some(_) => reads_as_unknown.then_some(NackReason::Error),
        None => reads_as_unknown.then_some(NackReason::UnknownJob),
    }
}

pub(crate) async fn dead_letter(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::DeadLetterRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let echoes = echoes(receipts.iter().map(|item| &item.receipt));
    let items = receipts.into_iter().map(|item| {
        let mut extras = with_log(&item.receipt, item.log);
        extras.details = failure_details(item.error_class.as_deref(), item.stack.as_deref()).map(Box::new);
        extras.charge = item.charge;
        ((item.receipt, item.error), extras)
    });
    let (errors, extras): (Vec<_>, Vec<_>) = items.unzip();
    let outcomes = call
        .messages()
        .dead_letter(&queue, errors, extras, call.idempotency_key()?)
        .await?;
    let results = results(&call, echoes, outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(crate) async fn visibility(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ProgressRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let items = receipts.into_iter().map(|change| {
        let mut extras = with_log(&change.receipt, change.log);
        extras.value = change.progress.map(text);
        let seconds = change.visibility_timeout;
        ((change.receipt, SettleAction::Visibility { seconds }), extras)
    });
    settle(&call, &queue, items.unzip()).await
}

pub(crate) async fn watch(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::WatchRequest {
        receipts, wait_time, ..
    } = call.body()?;
    let queue = call.queue().await?;
    let (seconds, stop) = (wait_time.unwrap_or(WATCH_SECONDS_DEFAULT), call.gateway.closing());
    let ended = call
        .jobs()
        .watch(&queue, &receipts, seconds, Box::pin(stop))
        .await?;
    let mut response = wire::WatchResponse::default();
    response.ended = ended.into_iter().map(|index| receipts[index].clone()).collect();
    Ok(json::response(StatusCode::OK, &response))
}

pub(super) fn text(value: Box<RawValue>) -> Bytes {
    String::from(Box::<str>::from(value)).into()
}

async fn settle(
    call: &Call,
    queue: &QueueRef,
    (receipts, extras): (Vec<(String, SettleAction)>, Vec<Extras>),
) -> Result<Response, ApiError> {
    let echoes = echoes(receipts.iter().map(|(receipt, _)| receipt));
    let request = SettleRequest {
        receipts,
        lenient: false,
        extras,
    };
    let key = call.idempotency_key()?;
    let outcomes = call.messages().settle(queue, request, key).await?;
    let results = results(call, echoes, outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(super) fn echoes<'a>(receipts: impl Iterator<Item = &'a String>) -> Vec<String> {
    receipts
        .map(|receipt| json::shorten(receipt.clone(), ECHO_BYTES_MAX))
        .collect()
}

pub(super) fn results(
    call: &Call,
    echoes: Vec<String>,
    outcomes: Vec<Result<(), SettleError>>,
) -> Vec<wire::SettleResult> {
    echoes
        .into_iter()
        .zip(outcomes)
        .map(|(receipt, outcome)| wire::SettleResult {
            receipt,
            ok: outcome.is_ok(),
            error: outcome.err().map(|error| item_error(call, error.into())),
        })
        .collect()
}

fn item_error(call: &Call, error: Error) -> wire::ErrorDetail {
    // Only the values of a job can be too large here, and they are no messages.
    let is_too_large = error.code == ErrorCode::MessageTooLarge;
    let mut detail = call.item_error("settle", error);
    if is_too_large {
        "payload_too_large".clone_into(&mut detail.code);
    }
    detail
}
