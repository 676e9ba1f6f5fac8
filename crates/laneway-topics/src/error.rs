//! Why a request to a topic failed.

use laneway_node::messages::{self, ErrorCode};
use laneway_node::{ErrorClass, RequestError};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Nothing changed, unless the class of a `Cluster` error is `OutcomeUnknown` or `Internal`.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("the topic does not exist")]
    TopicNotFound,
    #[error("the subscription does not exist")]
    SubscriptionNotFound,
    #[error("the topic exists with other settings")]
    TopicExists,
    #[error("the endpoint is subscribed with other settings")]
    SubscriptionExists,
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    InvalidAttribute(String),
    #[error("a topic can have at most {} tags", crate::validate::TAGS_MAX)]
    TooManyTags,
    #[error("{0}")]
    TooLarge(String),
    /// Too many topics or subscriptions.
    #[error("{0}")]
    LimitReached(String),
    /// No leader, overload, a quota, a feature level that is too low, and the like. Its class says which.
    #[error("{}", .0.message)]
    Cluster(RequestError),
}

impl Error {
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }

    pub(crate) fn invalid_cursor() -> Self {
        Self::invalid("the cursor must be one that an earlier page returned")
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        Self::Cluster(error)
    }
}

impl From<messages::Error> for Error {
    fn from(messages::Error { code, message }: messages::Error) -> Self {
        Self::Cluster(RequestError {
            class: code.class(),
            code: code.as_str(),
            message,
        })
    }
}

/// Gives the codes of the `/v1` API.
impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        let shared = |code: ErrorCode| (code.class(), code.as_str());
        let (class, code) = match error {
            Error::TopicNotFound => (ErrorClass::NotFound, "topic_not_found"),
            Error::SubscriptionNotFound => shared(ErrorCode::SubscriptionNotFound),
            Error::TopicExists => (ErrorClass::Conflict, "topic_exists"),
            Error::SubscriptionExists => (ErrorClass::Conflict, "subscription_exists"),
            Error::Invalid(_) | Error::InvalidAttribute(_) | Error::TooManyTags => {
                shared(ErrorCode::InvalidRequest)
            }
            Error::TooLarge(_) => shared(ErrorCode::MessageTooLarge),
            Error::LimitReached(_) => shared(ErrorCode::LimitReached),
            Error::Cluster(error) => return error,
        };
        Self {
            class,
            code,
            message: error.to_string(),
        }
    }
}
