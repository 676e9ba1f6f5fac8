//! The parameters in the path and the query.

use std::str::FromStr;
use std::time::Duration;

use axum::extract::Request;
use laneway_node::messages::{ErrorCode, QueueKey};
use laneway_node::{ErrorClass, RequestError, times};
use laneway_wire::input::duration;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::quoted;
use crate::queues::call::{Call, NoFields};
use crate::stamp;

/// The id in the path. A malformed one fails with the code `missing`.
pub(super) fn id<T: FromStr>(call: &Call, missing: &'static str) -> Result<T, ApiError> {
    let text = call.segment(2)?;
    text.trim().parse().map_err(|_| {
        ApiError::from(RequestError {
            class: ErrorClass::NotFound,
            code: missing,
            message: format!(
                "{} is not an id of 32 hexadecimal digits{}",
                quoted(&text),
                if missing == super::job::NOT_FOUND {
                    ", nor a UUID"
                } else {
                    ""
                }
            ),
        })
    })
}

/// A duration in the query, by default 0.
pub(super) fn seconds(call: &Call, name: &str) -> Result<u32, ApiError> {
    let Some(text) = call.query.text(name) else {
        return Ok(0);
    };
    times::check_duration(text).map_err(|why| ApiError::bad_request(stamp::refusal(name, text, &why)))?;
    duration(text, Duration::from_secs(1))
        .and_then(|seconds| u32::try_from(seconds).ok())
        .ok_or_else(|| ApiError::bad_request(format!("{name} {} is not a number of seconds", quoted(text))))
}

/// Reads a request that changes whatever its query selects, and returns whether it is a dry run.
pub(super) async fn read_bulk(
    gateway: Gateway,
    request: Request,
    filters: &[&str],
) -> Result<(Call, bool), ApiError> {
    let parameters = [filters, &["dryRun", "cursor"]].concat();
    let call = Call::read(gateway, request, &parameters).await?;
    // A filter that is empty, or given in the body, must not widen the change.
    call.query.only(&parameters)?;
    let NoFields {} = call.body()?;
    let dry_run = call.query.strict_flag("dryRun")?;
    Ok((call, dry_run))
}

/// The state that `?state=` names. `word` gives a state's form on the wire.
pub(super) fn state<T: Copy, W: FromStr<Err = String> + PartialEq>(
    call: &Call,
    all: &[T],
    word: fn(T) -> W,
) -> Result<Option<T>, ApiError> {
    let wanted = call.query.text("state").map(str::parse::<W>).transpose();
    let wanted = wanted.map_err(|error| ApiError::bad_request(format!("state {error}")))?;
    Ok(wanted.and_then(|wanted| all.iter().copied().find(|state| word(*state) == wanted)))
}

/// The queue that `?queue=` names. Records outlive their queue, so it need not exist.
pub(super) async fn queue_name(call: &Call) -> Result<Option<String>, ApiError> {
    let Some(text) = call.query.text("queue") else {
        return Ok(None);
    };
    let queue = call.authorize(text, ErrorCode::QueueNotFound).await?;
    Ok(Some(match &queue.key {
        QueueKey::Name(name) => name.clone(),
        QueueKey::Id(_) => call.messages().resolve(&queue).await?.name.clone(),
    }))
}
