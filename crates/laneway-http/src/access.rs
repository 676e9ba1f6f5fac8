//! The HTTP side of [`laneway_node::access`]: the caller, its queue patterns, and errors.

pub(crate) mod reads;
pub(crate) mod scope;

use axum::http::Extensions;
use axum::response::{IntoResponse, Response};
use laneway_node::access::{AccessError, Denied, Principal};
use laneway_node::{ErrorClass, RequestError};

use crate::error::ApiError;

/// The caller of a request that has reached its handler.
pub(crate) fn caller(extensions: &Extensions) -> &Principal {
    extensions
        .get()
        .expect("the guard adds the caller to every request")
}

/// Tells the audit trail what a request's body asked for. It travels among the response's extensions.
#[derive(Clone, Debug)]
pub(crate) struct AuditedBody {
    pub(crate) json: String,
    pub(crate) is_dry_run: bool,
}

impl AuditedBody {
    pub(crate) fn of(request: &impl serde::Serialize, is_dry_run: bool) -> Self {
        let mut json = serde_json::to_value(request).unwrap_or_default();
        if let Some(fields) = json.as_object_mut() {
            fields.retain(|name, value| !value.is_null() && name != "dryRun");
        }
        let json = json.to_string();
        Self { json, is_dry_run }
    }

    /// Also to a failure, which may have taken effect.
    pub(crate) fn attach(self, result: Result<Response, impl Into<ApiError>>) -> Response {
        let mut response = result.unwrap_or_else(|error| error.into().into_response());
        response.extensions_mut().insert(self);
        response
    }
}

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
