//! Limits on the values of request headers, checked before any of them is parsed. hyper limits the request
//! line, the number of headers and their total size.

use axum::http::{HeaderMap, StatusCode, header};

use crate::error::ApiError;

/// For the headers that are parsed as URLs. A browser sends no longer `Referer`.
const URL_BYTES_MAX: usize = 4 << 10;

/// Leaves room for a token with many claims.
const VALUE_BYTES_MAX: usize = 64 << 10;

pub(super) fn check(headers: &HeaderMap) -> Result<(), ApiError> {
    for (name, value) in headers.iter().filter(|(_, value)| value.len() > URL_BYTES_MAX) {
        let is_url = [header::HOST, header::ORIGIN, header::REFERER].contains(name);
        let bytes_max = if is_url { URL_BYTES_MAX } else { VALUE_BYTES_MAX };
        if value.len() > bytes_max {
            return Err(ApiError::with_code(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                "header_too_large",
                format!("the header {name} can have at most {bytes_max} bytes; nothing was done"),
            ));
        }
    }
    Ok(())
}
