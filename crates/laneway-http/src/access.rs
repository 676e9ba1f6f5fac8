//! The HTTP side of [`laneway_node::access`]: the caller's queue patterns, and errors.

pub(crate) mod reads;
pub(crate) mod scope;
pub(crate) mod subscriptions;

use laneway_node::access::{AccessError, Denied};
use laneway_node::{ErrorClass, RequestError};

use crate::error::ApiError;

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        Self::forbidden(format!("Insufficient permissions: {denied}"))
    }
}

impl From<AccessError> for ApiError {
    fn from(error: AccessError) -> Self {
        let (class, code) = match error {
            AccessError::Denied(denied) => return denied.into(),
            AccessError::Failed(error) => return error.into(),
            AccessError::Invalid { .. } => (ErrorClass::Invalid, "invalid_request"),
            AccessError::KeysDisabled => (ErrorClass::Conflict, "api_keys_disabled"),
            AccessError::KeyNotFound => (ErrorClass::NotFound, "key_not_found"),
            AccessError::IdempotencyMismatch => (ErrorClass::Conflict, "idempotency_mismatch"),
        };
        RequestError {
            class,
            code,
            message: error.to_string(),
        }
        .into()
    }
}
