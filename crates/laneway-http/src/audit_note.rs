//! What a handler tells the audit trail beyond the request's URI.

use axum::response::{IntoResponse, Response};

use crate::error::ApiError;

/// An extension of a response.
#[derive(Clone, Debug)]
pub(crate) enum AuditNote {
    /// Nothing was changed or revealed, so nothing is recorded.
    DryRun,
    /// The queue that was changed, and text to add to the event's detail.
    Changed { queue: String, detail: String },
    /// What the request's body asked for, as JSON.
    Body(String),
}

impl AuditNote {
    pub(crate) fn replayed(queue: String, is_edited: bool) -> Self {
        let detail = if is_edited { " with an edited payload" } else { "" }.to_owned();
        Self::Changed { queue, detail }
    }

    pub(crate) fn body(request: &impl serde::Serialize, is_dry_run: bool) -> Self {
        if is_dry_run {
            return Self::DryRun;
        }
        let mut json = serde_json::to_value(request).unwrap_or_default();
        if let Some(fields) = json.as_object_mut() {
            fields.retain(|name, value| !value.is_null() && name != "dryRun");
        }
        Self::Body(json.to_string())
    }

    /// Also notes a failure, which may have taken effect.
    pub(crate) fn on_result(self, result: Result<Response, impl Into<ApiError>>) -> Response {
        self.on(result.unwrap_or_else(|error| error.into().into_response()))
    }

    /// Like [`Self::on_result`], with the error in the form of `/v1`.
    pub(crate) fn on_v1_result(self, result: Result<Response, impl Into<ApiError>>) -> Response {
        self.on_result(result.map_err(|error| error.into().on_v1()))
    }

    pub(crate) fn on(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }
}

/// Keeps a response out of the audit trail if it is that of a dry run.
pub(crate) fn unless_dry_run(dry_run: bool, response: Response) -> Response {
    if dry_run {
        AuditNote::DryRun.on(response)
    } else {
        response
    }
}
