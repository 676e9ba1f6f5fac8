//! The `headers` of lane messages.

use std::collections::BTreeMap;

use laneway_node::{FeatureLevel, PushItem};
use laneway_wire::input::is_empty_value;
use laneway_wire::state::{HEADERS_BYTES_MAX, HEADERS_MAX};
use serde_json::value::RawValue;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::warning;

/// What invalid headers do to a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Rejected,
    /// Release 0.2 ignored all headers, and its programs must work until the upgrade is finalized.
    Ignored,
}

impl Invalid {
    pub(super) fn at(gateway: &Gateway) -> Self {
        if gateway.node.feature_level() < FeatureLevel::RELEASE_0_3 {
            Self::Ignored
        } else {
            Self::Rejected
        }
    }

    /// Takes the result of [`attach`].
    pub(super) fn handle(self, attached: Result<(), ApiError>) -> Result<(), ApiError> {
        if attached.is_err() && self == Self::Ignored {
            warn_of_ignored();
            return Ok(());
        }
        attached
    }
}

/// Validates headers, and stores them with their message.
pub(super) fn attach(item: &mut PushItem, headers: Option<&RawValue>) -> Result<(), ApiError> {
    let Some(json) = headers.map(RawValue::get).filter(|json| !is_empty_value(json)) else {
        return Ok(());
    };
    if json.len() > HEADERS_BYTES_MAX {
        return Err(ApiError::too_large_for("headers", json.len(), HEADERS_BYTES_MAX));
    }
    let parsed: Option<BTreeMap<String, String>> = serde_json::from_str(json).ok();
    let Some(parsed) = parsed.filter(|parsed| parsed.len() <= HEADERS_MAX && !parsed.contains_key("")) else {
        let message = format!(
            "headers must be an object of at most {HEADERS_MAX} names with text values; nothing was done"
        );
        return Err(ApiError::bad_request(message));
    };
    let json = serde_json::to_string(&parsed).expect("plain data is JSON");
    item.set_headers(Some(&json));
    Ok(())
}

/// Removes headers below feature level 3, where an older node would show them as the name of the producer.
pub(super) async fn fit_to_level(gateway: &Gateway, items: &mut [PushItem]) -> Result<(), ApiError> {
    let has_headers = |item: &PushItem| item.annotations().headers.is_some();
    if !items.iter().any(has_headers) || gateway.node.has_level(FeatureLevel::RELEASE_0_3).await? {
        return Ok(());
    }
    for item in items {
        item.set_headers(None);
    }
    warn_of_ignored();
    Ok(())
}

fn warn_of_ignored() {
    warning::add("headers are ignored until the upgrade is finalized: they need feature level 3".to_owned());
}
