//! Start, ack, nack, release, sleep and visibility changes.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use laneway_core::internal::jobs::GiveBack;
use laneway_node::messages::{Error, ErrorCode, QueueRef, SettleAction, SettleError, SettleRequest};
use laneway_wire::queues as wire;
use serde_json::value::RawValue;

use super::call::Call;
use super::log::Logs;
use crate::error::ApiError;
use crate::failures::describe_nacks;
use crate::gateway::Gateway;
use crate::json;

/// Receipts are echoed in the response. A real one is much shorter than this.
const ECHO_BYTES_MAX: usize = 1024;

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
    let wire::JobAckRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    logs.store(&call, &queue).await;
    let items = receipts
        .into_iter()
        .map(|ack| ((ack.receipt, SettleAction::Ack), ack.result.map(text)));
    let (actions, results) = items.unzip();
    settle(&call, &queue, actions, With::Values(results)).await
}

pub(crate) async fn release(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ReleaseRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    logs.store(&call, &queue).await;
    let actions = receipts.into_iter().map(|release| {
        let action = match release.delay {
            None | Some(0) => SettleAction::Release,
            delay_seconds => SettleAction::Nack {
                delay_seconds,
                error: None,
            },
        };
        (release.receipt, action)
    });
    settle(&call, &queue, actions.collect(), With::GiveBack(GiveBack::All)).await
}

pub(crate) async fn sleep(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::SleepRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    logs.store(&call, &queue).await;
    let echoes = echoes(receipts.iter().map(|item| &item.receipt));
    let sleeps: Vec<_> = receipts
        .into_iter()
        .map(|item| (item.receipt, item.delay))
        .collect();
    let outcomes = call.messages().sleep_jobs(&queue, &sleeps).await?;
    let results = results(&call, echoes, outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(crate) async fn nack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::DetailedNackRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    logs.store(&call, &queue).await;
    let details = receipts
        .iter()
        .map(|nack| {
            (
                nack.receipt.as_str(),
                nack.error_class.as_deref(),
                nack.stack.as_deref(),
            )
        })
        .collect();
    describe_nacks(&call.gateway, &queue, details).await;
    let actions = receipts.into_iter().map(|nack| {
        let (delay_seconds, error) = (nack.delay, nack.error);
        (nack.receipt, SettleAction::Nack { delay_seconds, error })
    });
    settle(
        &call,
        &queue,
        actions.collect(),
        With::GiveBack(GiveBack::UnknownJobs),
    )
    .await
}

pub(crate) async fn dead_letter(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::DeadLetterRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    logs.store(&call, &queue).await;
    let details = receipts
        .iter()
        .map(|item| {
            (
                item.receipt.as_str(),
                item.error_class.as_deref(),
                item.stack.as_deref(),
            )
        })
        .collect();
    describe_nacks(&call.gateway, &queue, details).await;
    let echoes = echoes(receipts.iter().map(|item| &item.receipt));
    let receipts = receipts.into_iter().map(|item| (item.receipt, item.error));
    let outcomes = call
        .messages()
        .dead_letter(&queue, receipts.collect(), call.idempotency_key()?)
        .await?;
    let results = results(&call, echoes, outcomes);
    Ok(json::response(StatusCode::OK, &wire::SettleResponse { results }))
}

pub(crate) async fn visibility(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ProgressRequest { mut receipts, .. } = call.body()?;
    let queue = call.queue().await?;
    let logs = Logs::take(&mut receipts, |it| (&it.receipt, &mut it.log));
    let items = receipts.into_iter().map(|change| {
        let seconds = change.visibility_timeout;
        (
            (change.receipt, SettleAction::Visibility { seconds }),
            change.progress.map(text),
        )
    });
    let (actions, progress) = items.unzip();
    // The leases come first, since they may be about to end.
    let response = settle(&call, &queue, actions, With::Values(progress)).await?;
    logs.store(&call, &queue).await;
    Ok(response)
}

pub(super) fn text(value: Box<RawValue>) -> Bytes {
    String::from(Box::<str>::from(value)).into()
}

enum With {
    /// The result or progress of each receipt.
    Values(Vec<Option<Bytes>>),
    GiveBack(GiveBack),
}

async fn settle(
    call: &Call,
    queue: &QueueRef,
    receipts: Vec<(String, SettleAction)>,
    with: With,
) -> Result<Response, ApiError> {
    let echoes = echoes(receipts.iter().map(|(receipt, _)| receipt));
    let request = SettleRequest {
        receipts,
        lenient: false,
    };
    let (messages, key) = (call.messages(), call.idempotency_key()?);
    let outcomes = match with {
        With::Values(values) => messages.report(queue, request, values, key).await?,
        With::GiveBack(which) => messages.give_back(queue, request, which, key).await?,
    };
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
    // Only a result or a progress can be too large here, and neither is a message.
    let is_too_large = error.code == ErrorCode::MessageTooLarge;
    let mut detail = call.item_error("settle", error);
    if is_too_large {
        "payload_too_large".clone_into(&mut detail.code);
    }
    detail
}
