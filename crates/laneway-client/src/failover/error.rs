//! The error that is left when retrying is over.

use laneway_wire::archive::codes;
use laneway_wire::queues::ErrorDetail;

use super::health::blames_node;
use super::one_address::MOVED;
use crate::{ClientError, Refusal};

/// Why a send, a worker, a transaction or a [`Cluster::request`](crate::Cluster::request) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({code}){}", if *.outcome_unknown { "; it may have been carried out" } else { "" })]
pub struct LanewayError {
    code: String,
    message: String,
    status: Option<u16>,
    transient: bool,
    outcome_unknown: bool,
}

impl LanewayError {
    /// The broker's code, such as `unauthorized`. The client's own are `invalid_argument`,
    /// `connection_failed`, `no_response`, `bad_response`, `delivery_timeout`, `shutdown_timeout`, `closed`,
    /// `wrong_type`, `feature_level_too_low`, `no_record`, `lock_lost` and `lock_timeout`.
    pub fn code(&self) -> &str {
        &self.code
    }

    /// The HTTP status. `None` if there was no response, or only one item of the request failed.
    pub fn status(&self) -> Option<u16> {
        self.status.filter(|status| *status >= 300)
    }

    /// Whether nothing was done and the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.transient && !self.outcome_unknown
    }

    /// Whether it may have been carried out, or may yet be. Sending such a message again can store it twice.
    pub fn outcome_unknown(&self) -> bool {
        self.outcome_unknown
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.transient
    }

    /// Whether it lasts until someone frees space or raises a quota.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self.code.as_str(), "limit_reached" | "storage_full")
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.code == "storage_full"
    }

    /// Whether it has this code, or is a 404 whose code a proxy has removed.
    pub(crate) fn may_be_missing(&self, code: &str) -> bool {
        self.code == code || self.code.is_empty() && self.status == Some(404)
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.status == Some(413)
    }

    /// Whether the request's content was refused, which one of its items may have caused.
    pub(crate) fn is_bad_content(&self) -> bool {
        matches!(self.status, Some(400 | 413))
    }

    /// Whether the node responded that it takes no writes.
    pub(super) fn is_node_degraded(&self) -> bool {
        self.is_disk_full() || is_other_site(&self.code)
    }

    /// Whether the client gave up a late attempt behind its only address.
    pub(super) fn is_moved(&self) -> bool {
        self.status.is_none() && self.message.ends_with(MOVED)
    }

    /// Whether it marks its node down.
    pub(super) fn is_node_failure(&self) -> bool {
        self.transient && (self.status.is_none_or(blames_node) || self.is_node_degraded())
    }

    /// A final failure that changed nothing, such as a middleware's refusal of a message.
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            message: message.into(),
            status: None,
            transient: false,
            outcome_unknown: false,
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new("invalid_argument", message)
    }

    pub(crate) fn bad_response(message: &str) -> Self {
        Self::new("bad_response", message).maybe_done()
    }

    /// The failure of one item in a successful response.
    pub(crate) fn of_item(code: &str, message: impl Into<String>) -> Self {
        let outcome_unknown = matches!(code, "outcome_unknown" | "internal");
        let passes = matches!(
            code,
            "no_leader" | "retry" | "overloaded" | "rate_limited" | "limit_reached" | "storage_full"
        ) || is_other_site(code);
        Self {
            status: Some(200),
            transient: passes || outcome_unknown,
            outcome_unknown,
            ..Self::new(code, message)
        }
    }

    pub(crate) fn transient(mut self) -> Self {
        self.transient = true;
        self
    }

    pub(crate) fn maybe_done(mut self) -> Self {
        self.outcome_unknown = true;
        self
    }

    /// A call that is all or nothing did nothing if the broker responds with `retry`.
    pub(crate) fn of_atomic_call(mut self) -> Self {
        self.outcome_unknown &= self.code != "retry";
        self
    }

    /// A definite failure does not undo an earlier attempt whose outcome is unknown.
    pub(crate) fn after(mut self, earlier: Option<&Self>) -> Self {
        self.outcome_unknown |= earlier.is_some_and(Self::outcome_unknown);
        self
    }
}

/// Whether the node belongs to a site that does not serve.
pub(crate) fn is_other_site(code: &str) -> bool {
    matches!(code, codes::STANDBY | codes::SUPERSEDED)
}

impl From<ClientError> for LanewayError {
    fn from(error: ClientError) -> Self {
        let (outcome_unknown, text) = (error.outcome_unknown(), error.to_string());
        let (code, message, status) = match error {
            ClientError::BadUrl { .. } | ClientError::DotName { .. } => return Self::invalid(text),
            ClientError::Connect { .. } => ("connection_failed".to_owned(), text, None),
            ClientError::NoAnswer { .. } => ("no_response".to_owned(), text, None),
            ClientError::BadAnswer { status, .. } => ("bad_response".to_owned(), text, Some(status)),
            ClientError::Refused(Refusal {
                status,
                code,
                message,
                ..
            }) => (code, message, Some(status)),
        };
        Self {
            code,
            message,
            status,
            transient: status.is_none_or(|status| matches!(status, 408 | 429 | 500..)),
            outcome_unknown,
        }
    }
}

impl From<ErrorDetail> for LanewayError {
    fn from(detail: ErrorDetail) -> Self {
        Self::of_item(&detail.code, detail.message)
    }
}

impl From<serde_json::Error> for LanewayError {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid(format!("the value has no JSON form: {error}"))
    }
}
