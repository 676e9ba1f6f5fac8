//! Stuck lanes and blocked FIFO groups: what lane queues and message queues share.

use std::sync::atomic::{AtomicU64, Ordering};

use laneway_core::messages::Position;
use laneway_core::parking::{CORRECTION_BYTES_MAX, CORRECTIONS_BYTES_MAX, Intervened};

use crate::api::error_pattern::error_pattern;
pub use crate::api::stuck::{Head, HeadAction, HeadMessage, HeadState, StuckFilter};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::hash::content_hash;
use crate::routing::{AtLeader, RetryDeadline, Route, RouteError, Router};

/// A larger stored payload is not shown. Encryption adds to a payload's size, so this exceeds the largest
/// correction.
pub(crate) const SHOWN_BYTES_MAX: usize = 2 * CORRECTION_BYTES_MAX;

/// The reason of a dead letter that had no error of its own.
pub(crate) const REASON_OPERATOR: &str = "Dead-lettered by an operator";

impl StuckFilter {
    pub(crate) fn matches(&self, origin: &str, lane: &str, error: &str) -> bool {
        let contains = |text: &String| [error, lane].iter().any(|own| own.to_lowercase().contains(text));
        self.group
            .is_none_or(|key| key == group_key(origin, error) || key == pattern_key(origin, error))
            && self.search.as_ref().is_none_or(contains)
    }
}

/// The same as for dead letters. The origin is the consumer group, or the name of a FIFO queue.
pub(crate) fn group_key(origin: &str, error: &str) -> u64 {
    content_hash(&[origin.as_bytes(), error.as_bytes()])
}

/// The key of a group by pattern. It differs from every [`group_key`], so a key alone says which errors it
/// means.
pub(crate) fn pattern_key(origin: &str, error: &str) -> u64 {
    content_hash(&[origin.as_bytes(), error_pattern(error).as_bytes(), b"pattern"])
}

/// Whether an action changed something.
pub(crate) fn is_done(result: Intervened) -> Result<bool, RequestError> {
    Err(match result {
        Intervened::Done => return Ok(true),
        Intervened::Unneeded => return Ok(false),
        Intervened::HeadMoved => head_moved(),
        Intervened::Parked => conflict("the lane is parked: resume it instead"),
        Intervened::Leased => conflict("the message is being delivered: release its lease instead"),
        Intervened::CorrectionsFull => RequestError::of(
            ErrorClass::Overloaded,
            ErrorCode::LimitReached,
            format!(
                "the partition holds {} MiB of corrected payloads; retry when consumers have settled some",
                CORRECTIONS_BYTES_MAX >> 20
            ),
        ),
    })
}

pub(crate) fn head_moved() -> RequestError {
    conflict("that message is not at the head of the lane, so nothing was done; look at the lane again")
}

pub(crate) fn conflict(message: &str) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

pub(crate) fn not_found(message: &str) -> RequestError {
    RequestError::of(ErrorClass::NotFound, ErrorCode::NotFound, message)
}

pub(crate) fn invalid(message: &str) -> RequestError {
    RequestError::of(ErrorClass::Invalid, ErrorCode::BadRequest, message)
}

/// One step of bulk work in a partition: how many items it changed, and where the next step starts.
pub(crate) type Stepped = (u64, Option<Position>);

/// Runs bulk work in every partition, and returns how many items it is known to have changed.
///
/// Steps must be safe to repeat: they are retried through a change of leader, and a split starts both halves
/// again.
pub(crate) async fn in_steps<R: AtLeader<Answer = Stepped>>(
    router: &Router,
    step_from: &(dyn Fn(Position) -> R + Sync),
) -> Result<u64, RequestError> {
    let changed = AtomicU64::new(0);
    let results = router
        .on_each_partition(|route| steps_in(router, route, step_from, &changed))
        .await;
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(changed.into_inner())
}

async fn steps_in<R: AtLeader<Answer = Stepped>>(
    router: &Router,
    route: Route,
    step_from: &(dyn Fn(Position) -> R + Sync),
    changed: &AtomicU64,
) -> Result<(), RouteError> {
    let (mut next, mut retries) = (Some(Position::MIN), None);
    while let Some(from) = next {
        match Box::pin(router.at_route(route, step_from(from))).await {
            Ok((count, after)) => {
                changed.fetch_add(count, Ordering::Relaxed);
                (next, retries) = (after, None);
            }
            Err(RouteError::Failed(mut error)) if is_transient(&error) => {
                let retries = retries.get_or_insert_with(|| RetryDeadline::new(&router.replicas.limits));
                if !retries.wait().await {
                    error.message = format!("only a part may be done, and a repeat does the rest: {error}");
                    (error.class, error.code) =
                        (ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown.as_str());
                    return Err(error.into());
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_transient(error: &RequestError) -> bool {
    matches!(
        error.class,
        ErrorClass::Unavailable | ErrorClass::OutcomeUnknown | ErrorClass::Overloaded
    )
}
