//! A partition's rejections as request errors.

use laneway_core::reply::Refusal;

use crate::api::{ErrorClass, ErrorCode, RequestError};

pub(crate) fn unexpected(reply: &impl std::fmt::Debug) -> RequestError {
    tracing::error!(?reply, "a command got the answer of another kind");
    RequestError::of(
        ErrorClass::Internal,
        ErrorCode::Internal,
        "the partition gave an answer of another kind, a fault of the broker; the node's log has it",
    )
}

/// A refusal that the caller can do something about.
pub(crate) fn refused(refusal: Refusal) -> RequestError {
    let (class, code, message) = match refusal {
        Refusal::QueueGone => (
            ErrorClass::NotFound,
            ErrorCode::QueueDeleted,
            "the queue was deleted while the request was on its way; repeat it if it is meant for a new queue of that name",
        ),
        Refusal::LanesFull => (
            ErrorClass::Overloaded,
            ErrorCode::LimitReached,
            "the partition has no room for another lane; delete queues that are not needed or raise lanes_max",
        ),
        Refusal::GroupUnknown => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "the consumer group is not known in the partition yet; retry after a moment",
        ),
        Refusal::PlanOutdated => (
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            "an earlier request that this one rests on was refused; retry",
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
            "a transaction that is not decided yet holds what the request needs; nothing was done: retry after a moment",
        ),
        Refusal::BundlesFull => (
            ErrorClass::Overloaded,
            ErrorCode::Overloaded,
            "transactions that are not decided yet fill their room in the partition; nothing was done: retry after a moment",
        ),
        Refusal::BundleLeaseEnded { .. }
        | Refusal::BundleAckRefused { .. }
        | Refusal::BundleDuplicate { .. } => (
            ErrorClass::Conflict,
            ErrorCode::Conflict,
            "the transaction was rolled back: a part of it cannot be done",
        ),
    };
    RequestError::of(class, code, message)
}

pub(crate) fn unreadable(error: &impl std::fmt::Display) -> RequestError {
    tracing::error!(%error, "stored messages cannot be read");
    RequestError::of(
        ErrorClass::Internal,
        ErrorCode::Internal,
        "stored messages cannot be read and stay where they are; the node's log names the damage",
    )
}
