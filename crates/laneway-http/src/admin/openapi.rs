//! `GET /openapi.json`

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

pub(crate) async fn document(_: Gateway, _: Request) -> Result<Response, ApiError> {
    static DOCUMENT: LazyLock<String> =
        LazyLock::new(|| laneway_wire::openapi(env!("CARGO_PKG_VERSION")).to_string());
    Ok(json::encoded_response(StatusCode::OK, DOCUMENT.as_str().into()))
}
