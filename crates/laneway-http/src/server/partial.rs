//! Lets listings respond while some partitions are down, and names those in the response.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use laneway_node::routing::with_partial_reads;
use laneway_wire::limits::{MISSING_PARTITIONS_HEADER, REQUIRE_COMPLETE_HEADER};

use super::dispatch::error_response;
use super::router::Route;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::only_value;

/// The route's handler, as a partial read if the route and the request allow it.
pub(super) fn start_handler(
    route: &Route,
    gateway: Gateway,
    request: Request,
) -> BoxFuture<'static, Result<Response, ApiError>> {
    let (operation, handler) = (route.operation, route.handler);
    if !route.may_be_partial {
        return handler(gateway, request);
    }
    Box::pin(async move {
        if requires_complete(request.headers())? {
            return handler(gateway, request).await;
        }
        let (result, missing) = with_partial_reads(handler(gateway, request)).await;
        if missing.is_empty() {
            return result;
        }
        let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
        // An error gets the header too: a 404 may rest on a catalog that is out of date.
        let mut response = match result {
            Ok(response) if operation.names_missing_in_body() => with_field(response, &missing).await,
            Ok(response) => response,
            Err(error) => error_response(error, operation.path),
        };
        let value = HeaderValue::try_from(missing.join(",")).expect("the names of groups are ASCII");
        response.headers_mut().insert(MISSING_PARTITIONS_HEADER, value);
        Ok(response)
    })
}

fn requires_complete(headers: &HeaderMap) -> Result<bool, ApiError> {
    match only_value(headers, REQUIRE_COMPLETE_HEADER)? {
        None => Ok(false),
        Some(value) if value == "1" => Ok(true),
        Some(_) => Err(ApiError::bad_request(format!(
            "header {REQUIRE_COMPLETE_HEADER} must be 1, or left out"
        ))),
    }
}

/// Makes `missingPartitions` the first field of a body that is a JSON object. The body may be streamed.
async fn with_field(response: Response, missing: &[String]) -> Response {
    let (parts, body) = response.into_parts();
    let mut chunks = body.into_data_stream();
    let start = match chunks.next().await {
        Some(Ok(first)) if first.starts_with(b"{\"") => {
            let field = format!("{{\"missingPartitions\":{},", serde_json::json!(missing));
            vec![Ok(Bytes::from(field)), Ok(first.slice(1..))]
        }
        other => other.into_iter().collect(),
    };
    Response::from_parts(parts, Body::from_stream(stream::iter(start).chain(chunks)))
}
