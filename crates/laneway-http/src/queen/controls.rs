//! Pausing and purging a lane queue, and its retry controls.

use std::fmt::Display;
use std::ops::RangeInclusive;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::controls::{Controls, ControlsPatch};
use laneway_wire::limits::{LEASE_EXPIRY_LIMIT_MAX, RETRY_BACKOFF_MS_MAX};
use laneway_wire::queues::OnExhausted;
use laneway_wire::{Int, controls as wire};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::audit_note::unless_dry_run;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::gateway::body::Received;
use crate::json;
use crate::names::{Segments, check_names};

const BACKOFF_MS: RangeInclusive<u64> = 0..=RETRY_BACKOFF_MS_MAX as u64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoFields {}

pub(crate) async fn get(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let queue = queue_of(&request)?;
    let controls = gateway.node.lane_controls().get(&queue).await?;
    Ok(respond(&gateway, queue, controls))
}

pub(crate) async fn patch(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (queue, received) = receive(&gateway, request).await?;
    let body: wire::LaneControlsPatch = json::parse(&received.bytes)?;
    drop(received);
    let patch = ControlsPatch {
        paused: body.paused,
        backoff_ms: within("retryBackoffMs", body.retry_backoff_ms, BACKOFF_MS)?,
        backoff_ms_max: within("retryBackoffMaxMs", body.retry_backoff_max_ms, BACKOFF_MS)?,
        lease_expiry_limit: within(
            "leaseExpiryLimit",
            body.lease_expiry_limit,
            0..=LEASE_EXPIRY_LIMIT_MAX,
        )?,
    };
    // This comes first, because it is the part that the feature level may reject.
    if let Some(option) = body.on_exhausted {
        let parks = option == OnExhausted::Park;
        gateway.node.lane_controls().set_parks(&queue, parks).await?;
    }
    let controls = gateway.node.lane_controls().set(&queue, patch).await?;
    Ok(respond(&gateway, queue, controls))
}

pub(crate) async fn pause(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    set_paused(gateway, request, true).await
}

pub(crate) async fn resume(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    set_paused(gateway, request, false).await
}

pub(crate) async fn purge(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let (queue, body): (_, wire::PurgeLanesRequest) = read(&gateway, request).await?;
    check_names(&queue, body.partition.as_deref(), None)?;
    let dry_run = body.dry_run.unwrap_or(false);
    let purged = gateway
        .node
        .lane_controls()
        .purge(&queue, body.partition, dry_run)
        .await?;
    let purged = wire::PurgeLanesResponse {
        messages: purged.messages,
        pending: purged.pending,
        dry_run,
    };
    Ok(unless_dry_run(dry_run, json::response(StatusCode::OK, &purged)))
}

async fn set_paused(gateway: Gateway, request: Request, paused: bool) -> Result<Response, ApiError> {
    let (queue, NoFields {}) = read(&gateway, request).await?;
    let patch = ControlsPatch {
        paused: Some(paused),
        ..ControlsPatch::default()
    };
    let controls = gateway.node.lane_controls().set(&queue, patch).await?;
    Ok(respond(&gateway, queue, controls))
}

fn respond(gateway: &Gateway, queue: String, controls: Controls) -> Response {
    let on_exhausted = if gateway.node.lane_controls().parks(&queue) {
        OnExhausted::Park
    } else {
        OnExhausted::DeadLetter
    };
    let mut body = wire::LaneControls::default();
    body.queue = queue;
    body.paused = controls.paused;
    body.retry_backoff_ms = controls.backoff_ms;
    body.retry_backoff_max_ms = controls.backoff_ms_max;
    body.lease_expiry_limit = controls.lease_expiry_limit;
    body.on_exhausted = Some(on_exhausted);
    json::response(StatusCode::OK, &body)
}

pub(super) fn queue_of(request: &Request) -> Result<String, ApiError> {
    let queue = Segments::of(request.uri().path()).get(4)?;
    check_names(&queue, None, None)?;
    Ok(queue)
}

/// The queue and the body.
pub(super) async fn read<T: DeserializeOwned>(
    gateway: &Gateway,
    request: Request,
) -> Result<(String, T), ApiError> {
    let (queue, received) = receive(gateway, request).await?;
    Ok((queue, json::parse(&received.bytes)?))
}

/// A query is rejected: ignoring `?dryRun=true` would delete messages.
async fn receive(gateway: &Gateway, request: Request) -> Result<(String, Received), ApiError> {
    let queue = queue_of(&request);
    let (parts, received) = gateway.receive(request).await?;
    if parts.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(ApiError::bad_request(
            "this route takes its options in a JSON body, not in the query; nothing was done",
        ));
    }
    Ok((queue?, received))
}

pub(super) fn within<T: TryFrom<i64> + PartialOrd + Display>(
    name: &str,
    value: Option<Int>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, ApiError> {
    let outside = || {
        ApiError::bad_request(format!(
            "{name} must be from {} to {}",
            range.start(),
            range.end()
        ))
    };
    value
        .map(|Int(value)| {
            T::try_from(value)
                .ok()
                .filter(|value| range.contains(value))
                .ok_or_else(outside)
        })
        .transpose()
}
