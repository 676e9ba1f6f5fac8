//! Ack, nack, release and visibility changes.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::messages::{SettleAction, SettleError, SettleRequest};
use laneway_wire::queues as wire;

use super::call::Call;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

/// Receipts are echoed in the response. A real one is much shorter than this.
const ECHO_BYTES_MAX: usize = 1024;

pub(crate) async fn ack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ReceiptsRequest { receipts } = call.body()?;
    let actions = receipts.into_iter().map(|receipt| (receipt, SettleAction::Ack));
    settle(&call, actions.collect()).await
}

pub(crate) async fn release(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::ReceiptsRequest { receipts } = call.body()?;
    let actions = receipts
        .into_iter()
        .map(|receipt| (receipt, SettleAction::Release));
    settle(&call, actions.collect()).await
}

pub(crate) async fn nack(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::NackRequest { receipts } = call.body()?;
    let actions = receipts.into_iter().map(|nack| {
        let (delay_seconds, error) = (nack.delay, nack.error);
        (nack.receipt, SettleAction::Nack { delay_seconds, error })
    });
    settle(&call, actions.collect()).await
}

pub(crate) async fn dead_letter(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let call = Call::read(gateway, request, &[]).await?;
    let wire::DeadLetterRequest { receipts, .. } = call.body()?;
    let queue = call.queue().await?;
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
    let wire::VisibilityRequest { receipts } = call.body()?;
    let actions = receipts.into_iter().map(|change| {
        let seconds = change.visibility_timeout;
        (change.receipt, SettleAction::Visibility { seconds })
    });
    settle(&call, actions.collect()).await
}

async fn settle(call: &Call, receipts: Vec<(String, SettleAction)>) -> Result<Response, ApiError> {
    let queue = call.queue().await?;
    let echoes = echoes(receipts.iter().map(|(receipt, _)| receipt));
    let request = SettleRequest {
        receipts,
        lenient: false,
    };
    let outcomes = call
        .messages()
        .settle(&queue, request, call.idempotency_key()?)
        .await?;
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
            error: outcome.err().map(|error| call.item_error("settle", error.into())),
        })
        .collect()
}
