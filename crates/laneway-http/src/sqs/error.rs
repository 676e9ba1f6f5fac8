//! The errors that AWS SDKs know, and how Laneway's map to them.

use axum::http::StatusCode;
use laneway_node::ErrorClass;
use laneway_node::access::Denied;
use laneway_node::messages::{self, ErrorCode};
use tracing::Level;

use crate::error::{ApiError, Failure};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) code: Code,
    pub(crate) message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    QueueDoesNotExist,
    QueueNameExists,
    InvalidAttributeName,
    InvalidAttributeValue,
    MissingParameter,
    InvalidParameterValue,
    InvalidMessageContents,
    ReceiptHandleIsInvalid,
    EmptyBatchRequest,
    TooManyEntriesInBatchRequest,
    BatchEntryIdsNotDistinct,
    InvalidBatchEntryId,
    BatchRequestTooLong,
    ResourceNotFound,
    InvalidAction,
    InvalidClientTokenId,
    SignatureDoesNotMatch,
    AccessDenied,
    RequestThrottled,
    OverLimit,
    ServiceUnavailable,
    OutcomeUnknown,
    InternalError,
    // The rest occur only in SNS.
    NotFound,
    ParameterValueInvalid,
    TagLimitExceeded,
    TopicLimitExceeded,
    SubscriptionLimitExceeded,
}

impl Code {
    pub(crate) fn with(self, message: impl Into<String>) -> Error {
        Error {
            code: self,
            message: message.into(),
        }
    }

    /// The code of the Query protocol, which SDKs also report for JSON.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::QueueDoesNotExist => "AWS.SimpleQueueService.NonExistentQueue",
            Self::QueueNameExists => "QueueAlreadyExists",
            Self::InvalidAttributeName => "InvalidAttributeName",
            Self::InvalidAttributeValue => "InvalidAttributeValue",
            Self::MissingParameter => "MissingParameter",
            Self::InvalidParameterValue => "InvalidParameterValue",
            Self::InvalidMessageContents => "InvalidMessageContents",
            Self::ReceiptHandleIsInvalid => "ReceiptHandleIsInvalid",
            Self::EmptyBatchRequest => "AWS.SimpleQueueService.EmptyBatchRequest",
            Self::TooManyEntriesInBatchRequest => "AWS.SimpleQueueService.TooManyEntriesInBatchRequest",
            Self::BatchEntryIdsNotDistinct => "AWS.SimpleQueueService.BatchEntryIdsNotDistinct",
            Self::InvalidBatchEntryId => "AWS.SimpleQueueService.InvalidBatchEntryId",
            Self::BatchRequestTooLong => "AWS.SimpleQueueService.BatchRequestTooLong",
            Self::ResourceNotFound => "ResourceNotFoundException",
            Self::InvalidAction => "InvalidAction",
            Self::InvalidClientTokenId => "InvalidClientTokenId",
            Self::SignatureDoesNotMatch => "SignatureDoesNotMatch",
            Self::AccessDenied => "AccessDenied",
            Self::RequestThrottled => "RequestThrottled",
            Self::OverLimit => "OverLimit",
            Self::ServiceUnavailable | Self::OutcomeUnknown => "ServiceUnavailable",
            Self::InternalError => "InternalError",
            Self::NotFound => "NotFound",
            Self::ParameterValueInvalid => "ParameterValueInvalid",
            Self::TagLimitExceeded => "TagLimitExceeded",
            Self::TopicLimitExceeded => "TopicLimitExceeded",
            Self::SubscriptionLimitExceeded => "SubscriptionLimitExceeded",
        }
    }

    /// The error's name in the service model, from which SDKs choose an exception class.
    pub(super) fn shape(self) -> &'static str {
        match self {
            Self::QueueDoesNotExist => "QueueDoesNotExist",
            Self::QueueNameExists => "QueueNameExists",
            Self::MissingParameter => "MissingRequiredParameterException",
            Self::InvalidParameterValue => "InvalidParameterValueException",
            _ => self.as_str().trim_start_matches("AWS.SimpleQueueService."),
        }
    }

    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::ReceiptHandleIsInvalid | Self::ResourceNotFound | Self::NotFound => StatusCode::NOT_FOUND,
            Self::InvalidClientTokenId
            | Self::SignatureDoesNotMatch
            | Self::AccessDenied
            | Self::RequestThrottled
            | Self::OverLimit
            | Self::TopicLimitExceeded
            | Self::SubscriptionLimitExceeded => StatusCode::FORBIDDEN,
            Self::ServiceUnavailable | Self::OutcomeUnknown => StatusCode::SERVICE_UNAVAILABLE,
            Self::InternalError => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Code::InvalidParameterValue.with(message)
}

pub(super) fn missing(name: &str) -> Error {
    Code::MissingParameter.with(format!("the request must contain the parameter {name}"))
}

impl Error {
    /// For an engine error that has no code of its own.
    pub(crate) fn of_class(class: ErrorClass, message: String) -> Self {
        let code = match class {
            ErrorClass::Overloaded => Code::RequestThrottled,
            ErrorClass::Unavailable | ErrorClass::StorageFull => Code::ServiceUnavailable,
            ErrorClass::OutcomeUnknown => {
                return Code::OutcomeUnknown.with("the request may or may not have been applied");
            }
            ErrorClass::Internal => Code::InternalError,
            _ => Code::InvalidParameterValue,
        };
        code.with(message)
    }

    /// Replaces `OverLimit`, because SNS has a code for each limit.
    pub(crate) fn limit_as(self, code: Code) -> Self {
        match self.code {
            Code::OverLimit => code.with(self.message),
            _ => self,
        }
    }

    pub(super) fn may_have_taken_effect(&self) -> bool {
        matches!(self.code, Code::OutcomeUnknown | Code::InternalError)
    }

    pub(super) fn failure(&self) -> Failure {
        let level = match self.code {
            Code::InternalError => Level::ERROR,
            Code::RequestThrottled | Code::OverLimit | Code::ServiceUnavailable | Code::OutcomeUnknown => {
                Level::WARN
            }
            _ => Level::DEBUG,
        };
        Failure {
            code: self.code.shape(),
            message: self.message.clone(),
            level,
        }
    }
}

impl From<messages::Error> for Error {
    fn from(error: messages::Error) -> Self {
        let code = match error.code {
            ErrorCode::QueueNotFound => Code::QueueDoesNotExist,
            ErrorCode::QueueExists => Code::QueueNameExists,
            ErrorCode::InvalidReceipt => Code::ReceiptHandleIsInvalid,
            ErrorCode::RedriveNotFound => Code::ResourceNotFound,
            ErrorCode::InFlightLimit | ErrorCode::LimitReached => Code::OverLimit,
            other => return Self::of_class(other.class(), error.message),
        };
        code.with(error.message)
    }
}

impl From<Denied> for Error {
    fn from(denied: Denied) -> Self {
        Code::AccessDenied.with(denied.to_string())
    }
}

/// For failures of the browser check and of reading a body.
impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let failure = error.failure();
        let code = match failure.code {
            "forbidden" => Code::AccessDenied,
            "overloaded" => Code::RequestThrottled,
            "timeout" => Code::ServiceUnavailable,
            _ => Code::InvalidParameterValue,
        };
        code.with(failure.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_failures_get_codes_that_sdks_retry() {
        for cause in [
            ErrorCode::NoLeader,
            ErrorCode::OutcomeUnknown,
            ErrorCode::StorageFull,
        ] {
            let code = Error::from(messages::Error::new(cause, "x")).code;
            assert_eq!(
                (code.status().as_u16(), code.as_str()),
                (503, "ServiceUnavailable")
            );
        }
    }
}
