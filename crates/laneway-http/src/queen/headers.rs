//! The `headers` of lane messages.

use std::collections::BTreeMap;

use laneway_node::{PoppedMessage, PushItem, bounded_json};
use laneway_wire::input::is_empty_value;
use laneway_wire::state::{HEADERS_BYTES_MAX, HEADERS_MAX};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::error::ApiError;

/// A row of a response, with its message's headers if it has any.
#[derive(Serialize)]
pub(super) struct WithHeaders<'a, T> {
    #[serde(flatten)]
    row: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<&'a RawValue>,
}

pub(super) fn with_headers<T>(message: &PoppedMessage, row: T) -> Result<WithHeaders<'_, T>, ApiError> {
    let headers = message
        .annotations()
        .headers
        .map(serde_json::from_str)
        .transpose();
    let headers =
        headers.map_err(|error| ApiError::internal(format!("stored headers are not JSON: {error}")))?;
    Ok(WithHeaders { row, headers })
}

/// Validates headers, and stores them with their message.
pub(super) fn attach(item: &mut PushItem, headers: Option<&RawValue>) -> Result<(), ApiError> {
    let Some(json) = headers.map(RawValue::get).filter(|json| !is_empty_value(json)) else {
        return Ok(());
    };
    check_bytes(json)?;
    let pairs: BTreeMap<String, String> = serde_json::from_str(json).map_err(|_| malformed())?;
    item.set_headers(&to_json(&pairs)?);
    Ok(())
}

/// Validates headers, and returns the text to store.
pub(super) fn to_json<T: AsRef<str> + Serialize>(pairs: &BTreeMap<T, T>) -> Result<String, ApiError> {
    let is_bad_name = |name: &T| name.as_ref().is_empty() || bounded_json::is_reserved(name.as_ref());
    if pairs.len() > HEADERS_MAX || pairs.keys().any(is_bad_name) {
        return Err(malformed());
    }
    let json = serde_json::to_string(pairs).expect("plain data is JSON");
    check_bytes(&json).map(|()| json)
}

fn check_bytes(json: &str) -> Result<(), ApiError> {
    if json.len() > HEADERS_BYTES_MAX {
        return Err(ApiError::too_large_for("headers", json.len(), HEADERS_BYTES_MAX));
    }
    Ok(())
}

fn malformed() -> ApiError {
    ApiError::bad_request(format!(
        "headers must be an object of at most {HEADERS_MAX} names with text values; nothing was done"
    ))
}
