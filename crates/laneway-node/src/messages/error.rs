//! Why a message queue request failed.

use std::fmt;

use laneway_core::messages::{AdminError, MessageReply, ReceiptError, Rejection};
use serde::{Deserialize, Serialize};

use crate::api::{self, ErrorClass, RequestError};
use crate::routing::unexpected;

/// A failed request. Unless the code is `OutcomeUnknown` or `Internal`, nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: ErrorCode,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorCode {
    InvalidRequest,
    InvalidReceipt,
    QueueTypeMismatch,
    InvalidRedrive,
    RedriveCycle,
    QueueNotFound,
    DeadLetterQueueNotFound,
    RedriveNotFound,
    SubscriptionNotFound,
    QueueExists,
    QueueInUse,
    IdempotencyMismatch,
    RedriveActive,
    NotADeadLetterQueue,
    ReceiptExpired,
    MessageTooLarge,
    RateLimited,
    LimitReached,
    NoLeader,
    OutcomeUnknown,
    StorageFull,
    Internal,
    InFlightLimit,
}

impl ErrorCode {
    pub const fn as_str(self) -> &'static str {
        self.describe().0
    }

    pub const fn class(self) -> ErrorClass {
        self.describe().1
    }

    /// Whether the same request may succeed later.
    pub const fn is_retryable(self) -> bool {
        matches!(
            self.class(),
            ErrorClass::Overloaded | ErrorClass::Unavailable | ErrorClass::OutcomeUnknown
        )
    }

    const fn describe(self) -> (&'static str, ErrorClass) {
        match self {
            Self::InvalidRequest => ("invalid_request", ErrorClass::Invalid),
            Self::InvalidReceipt => ("invalid_receipt", ErrorClass::Invalid),
            Self::QueueTypeMismatch => ("queue_type_mismatch", ErrorClass::Invalid),
            Self::InvalidRedrive => ("invalid_redrive", ErrorClass::Invalid),
            Self::RedriveCycle => ("redrive_cycle", ErrorClass::Invalid),
            Self::QueueNotFound => ("queue_not_found", ErrorClass::NotFound),
            Self::DeadLetterQueueNotFound => ("dead_letter_queue_not_found", ErrorClass::NotFound),
            Self::RedriveNotFound => ("redrive_not_found", ErrorClass::NotFound),
            Self::SubscriptionNotFound => ("subscription_not_found", ErrorClass::NotFound),
            Self::QueueExists => ("queue_exists", ErrorClass::Conflict),
            Self::QueueInUse => ("queue_in_use", ErrorClass::Conflict),
            Self::IdempotencyMismatch => ("idempotency_mismatch", ErrorClass::Conflict),
            Self::RedriveActive => ("redrive_active", ErrorClass::Conflict),
            Self::NotADeadLetterQueue => ("not_a_dead_letter_queue", ErrorClass::Conflict),
            Self::ReceiptExpired => ("receipt_expired", ErrorClass::Conflict),
            Self::MessageTooLarge => ("message_too_large", ErrorClass::TooLarge),
            Self::RateLimited | Self::InFlightLimit => ("rate_limited", ErrorClass::Overloaded),
            Self::LimitReached => ("limit_reached", ErrorClass::Overloaded),
            Self::NoLeader => ("no_leader", ErrorClass::Unavailable),
            Self::OutcomeUnknown => ("outcome_unknown", ErrorClass::OutcomeUnknown),
            Self::StorageFull => ("storage_full", ErrorClass::StorageFull),
            Self::Internal => ("internal", ErrorClass::Internal),
        }
    }
}

impl Error {
    pub fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        Self {
            code,
            message: message.to_string(),
        }
    }

    pub(crate) fn invalid(message: impl fmt::Display) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    pub(crate) fn invalid_cursor() -> Self {
        Self::invalid("cursor must be the nextCursor of an earlier page")
    }

    /// For a reply other than the one that the command gives on success.
    pub(crate) fn of_reply(reply: &MessageReply) -> Self {
        match reply {
            MessageReply::Rejected(rejection) => (*rejection).into(),
            other => unexpected(other).into(),
        }
    }

    /// The error of a request whose parts all failed. An unknown outcome must not pass for a definite
    /// failure.
    pub(super) fn worst(errors: impl IntoIterator<Item = Self>) -> Option<Self> {
        errors.into_iter().max_by_key(|error| {
            (
                error.code == ErrorCode::OutcomeUnknown,
                error.code != ErrorCode::NoLeader,
            )
        })
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        let code = match error.class {
            ErrorClass::Invalid => ErrorCode::InvalidRequest,
            ErrorClass::TooLarge => ErrorCode::MessageTooLarge,
            ErrorClass::StorageFull => ErrorCode::StorageFull,
            ErrorClass::Overloaded if error.is(api::ErrorCode::LimitReached) => ErrorCode::LimitReached,
            ErrorClass::Overloaded => ErrorCode::RateLimited,
            ErrorClass::Unavailable => ErrorCode::NoLeader,
            ErrorClass::OutcomeUnknown => {
                let message = "the request may or may not have been applied; a retry with the same Idempotency-Key is safe";
                return Self::new(ErrorCode::OutcomeUnknown, message);
            }
            ErrorClass::NotFound | ErrorClass::Conflict | ErrorClass::Internal => ErrorCode::Internal,
        };
        Self {
            code,
            message: error.message,
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let code = match rejection {
            Rejection::QueueGone => ErrorCode::QueueNotFound,
            Rejection::Outdated | Rejection::KeyPending | Rejection::NeedsTokens(_) => ErrorCode::NoLeader,
            Rejection::LanesFull
            | Rejection::TrackedFull
            | Rejection::ControlsFull
            | Rejection::RecordsFull => ErrorCode::LimitReached,
            Rejection::InFlightFull => ErrorCode::InFlightLimit,
            Rejection::IdempotencyFull => ErrorCode::RateLimited,
            Rejection::IdempotencyMismatch => ErrorCode::IdempotencyMismatch,
        };
        Self::new(code, rejection)
    }
}

impl From<AdminError> for Error {
    fn from(error: AdminError) -> Self {
        let code = match error {
            AdminError::QueueNotFound | AdminError::DestinationNotFound => ErrorCode::QueueNotFound,
            AdminError::QueueExists => ErrorCode::QueueExists,
            AdminError::QueueInUse(_) => ErrorCode::QueueInUse,
            AdminError::QueuesFull | AdminError::SubscriptionsFull => ErrorCode::LimitReached,
            AdminError::DeadLetterQueueNotFound => ErrorCode::DeadLetterQueueNotFound,
            AdminError::TypeMismatch => ErrorCode::QueueTypeMismatch,
            AdminError::SelfTarget => ErrorCode::InvalidRedrive,
            AdminError::Cycle => ErrorCode::RedriveCycle,
            AdminError::ScopeFixed
            | AdminError::FifoOnly
            | AdminError::MetadataTooLarge
            | AdminError::ExceptionsFull => ErrorCode::InvalidRequest,
            AdminError::NotADeadLetterQueue => ErrorCode::NotADeadLetterQueue,
            AdminError::RedriveActive(_) => ErrorCode::RedriveActive,
            AdminError::RedriveNotFound => ErrorCode::RedriveNotFound,
            AdminError::SubscriptionNotFound => ErrorCode::SubscriptionNotFound,
            AdminError::IdempotencyMismatch => ErrorCode::IdempotencyMismatch,
            AdminError::IdempotencyFull => ErrorCode::RateLimited,
        };
        Self::new(code, error)
    }
}

/// Why one receipt of a request was not settled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettleError {
    #[error("this is not a receipt")]
    Malformed,
    #[error(transparent)]
    Rejected(ReceiptError),
    /// The receipt's partition failed while others succeeded.
    #[error(transparent)]
    Failed(Error),
}

impl From<SettleError> for Error {
    fn from(error: SettleError) -> Self {
        match error {
            SettleError::Malformed => Self::new(ErrorCode::InvalidReceipt, error),
            SettleError::Rejected(ReceiptError::PastVisibilityLimit) => Self::invalid(error),
            SettleError::Rejected(_) => Self::new(ErrorCode::ReceiptExpired, error),
            SettleError::Failed(error) => error,
        }
    }
}

/// For a request about jobs, whose errors have more codes than [`ErrorCode`].
pub(crate) fn failed(Error { code, message }: Error) -> RequestError {
    RequestError {
        class: code.class(),
        code: code.as_str(),
        message,
    }
}
