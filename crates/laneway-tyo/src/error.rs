//! Errors as clients see them.

use laneway_node::registry::WriteError;
use laneway_node::{RequestError, messages};
use serde_json::{Value, json};

pub(crate) const BAD_NAME: i32 = -1;
pub(crate) const DUPLICATE_CONSUMER: i32 = -3;
pub(crate) const ANONYMOUS_REJECTED: i32 = -4;
pub(crate) const QUEUE_GONE: i32 = 410;
pub(crate) const UNAVAILABLE: i32 = 503;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Debug)]
pub(crate) struct Error {
    /// An HTTP status, or one of the protocol's negative codes.
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(code: i32, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    pub(crate) fn response(&self) -> Value {
        json!({"ok": false, "code": self.code, "message": self.message})
    }
}

impl From<messages::Error> for Error {
    fn from(error: messages::Error) -> Self {
        use messages::ErrorCode::{
            InFlightLimit, LimitReached, NoLeader, OutcomeUnknown, QueueNotFound, RateLimited, StorageFull,
        };
        let code = match error.code {
            NoLeader | OutcomeUnknown | RateLimited | InFlightLimit => UNAVAILABLE,
            QueueNotFound => return Self::new(QUEUE_GONE, "The subscription was removed"),
            LimitReached => 429,
            StorageFull => 507,
            _ => 500,
        };
        Self::new(code, error.message)
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        messages::Error::from(error).into()
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        Self::new(
            if error == WriteError::Conflict { 409 } else { 429 },
            error.to_string(),
        )
    }
}
