//! The `headers` of lane messages.

use std::collections::BTreeMap;

use laneway_node::{PoppedMessage, PushItem};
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

/// [`attach`] for the headers of a binary body.
pub(super) fn attach_pairs(item: &mut PushItem, pairs: &BTreeMap<&str, &str>) -> Result<(), ApiError> {
    let json = serde_json::value::to_raw_value(pairs).expect("plain data is JSON");
    attach(item, Some(&json))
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
    item.set_headers(&json);
    Ok(())
}
