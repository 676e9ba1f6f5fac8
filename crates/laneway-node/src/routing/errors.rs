//! A partition's rejections as request errors.

use laneway_core::reply::Refusal;

use crate::api::{ErrorClass, ErrorCode, RequestError};

pub(crate) fn unexpected(reply: &impl std::fmt::Debug) -> RequestError {
    tracing::error!(?reply, "a command got the answer of another kind");
    RequestError::of(
        ErrorClass::Internal,
        ErrorCode::Internal,
        "internal error: unexpected response from the partition; see the node's log",
    )
}

/// A refusal that the caller can do something about.
pub(crate) fn refused(refusal: Refusal) -> RequestError {
    let (class, code, message) = match refusal {
        Refusal::QueueGone => (
            ErrorClass::NotFound,
            ErrorCode::QueueDeleted,
            "the queue was deleted during the request; retry if it is meant for a new queue of that name",
        ),
        Refusal::LanesFull => (
            ErrorClass::Overloaded,
            ErrorCode::LimitReached,
            "the partition has reached its lane limit; enable retention so that empty lanes are reclaimed, delete unused queues or raise lanes_max",
        ),
        Refusal::GroupUnknown => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "the consumer group is not known in the partition yet; retry after a moment",
        ),
        Refusal::WrongPartition => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "the partition was split during the request; nothing was done: retry",
        ),
        Refusal::PlanOutdated => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "an earlier request that this one depends on was rejected; retry",
        ),
        Refusal::RequestIdReused => (
            ErrorClass::Conflict,
            ErrorCode::RequestIdReused,
            "the request id was used for a different request; use a new one for each request",
        ),
        Refusal::DeadLetterGone => (
            ErrorClass::NotFound,
            ErrorCode::NotFound,
            "there is no such dead letter: it was replayed or deleted before",
        ),
        Refusal::BundlePending => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "the request conflicts with a pending transaction; nothing was done: retry after a moment",
        ),
        Refusal::BundlesFull => (
            ErrorClass::Overloaded,
            ErrorCode::Overloaded,
            "the partition has too many pending transactions; nothing was done: retry after a moment",
        ),
        Refusal::BundleLeaseEnded { .. }
        | Refusal::BundleAckRefused { .. }
        | Refusal::BundleDuplicate { .. } => (
            ErrorClass::Conflict,
            ErrorCode::Conflict,
            "the transaction was rolled back: one of its operations was rejected",
        ),
    };
    RequestError::of(class, code, message)
}

/// Whether the error's message already tells the client to retry.
pub(crate) fn advises_retry(error: &RequestError) -> bool {
    ["; retry", ": retry", "then retry"]
        .into_iter()
        .any(|advice| error.message.contains(advice))
}

/// Joins a request's outcome and its cause, and advises a retry unless the cause does.
pub(crate) fn retry_message(outcome: &str, cause: &RequestError) -> String {
    let advice = if advises_retry(cause) { "" } else { "; retry it" };
    format!("{outcome}: {cause}{advice}")
}

pub(crate) fn unreadable(error: &impl std::fmt::Display) -> RequestError {
    tracing::error!(%error, "stored messages cannot be read");
    RequestError::of(
        ErrorClass::Internal,
        ErrorCode::Internal,
        "stored messages cannot be read and were not removed; see the node's log for the corruption",
    )
}
