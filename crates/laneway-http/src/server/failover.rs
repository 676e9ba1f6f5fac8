//! The headers that help a client through a node's failure.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::response::Response;
use laneway_node::access::Permission;
use laneway_node::cluster::Avoid;
use laneway_node::waiting::ReceiveIds;
use laneway_node::{ErrorClass, ErrorCode, RequestError};
use laneway_wire::failover::{
    ABSENT_NODE, AVOID_HEADER, CLUSTER_HEADER, FAIL_FAST_HEADER, LOST_RECEIVES_HEADER, LOST_RECEIVES_MAX,
    RECEIVE_ID_HEADER, SILENT_NODE,
};
use laneway_wire::queues::IDEMPOTENCY_KEY_HEADER;

use super::dispatch::reject;
use super::essential;
use super::router::Route;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::{only_value, values};

/// Tells the client if another node would serve it better.
pub(super) fn advise(gateway: &Gateway, response: &mut Response) {
    if gateway.node.is_withdrawn() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    if let Some(reason) = reason_to_avoid(gateway) {
        let headers = response.headers_mut();
        headers.insert(AVOID_HEADER, HeaderValue::from_static(reason));
    }
}

pub(super) fn reason_to_avoid(gateway: &Gateway) -> Option<&'static str> {
    Some(match gateway.node.avoid() {
        Some(Avoid::NoQuorum) => "no-quorum",
        Some(Avoid::LeaderUnreachable) => "leader-unreachable",
        Some(Avoid::DiskFull) => "disk-full",
        Some(Avoid::DiskStalled) => "disk-stalled",
        None if gateway.is_closing() => "shutting-down",
        None => return None,
    })
}

/// Whether the client would rather retry than wait at a node that cannot serve it.
fn prefers_retry(route: &Route, headers: &HeaderMap) -> bool {
    !essential::passes_fence(route) && values(headers, FAIL_FAST_HEADER).any(|value| value == "1")
}

/// Whether a withdrawn node may leave the retries to the client. Only this node can resend any other write,
/// such as an increment or a transaction, without applying it twice.
pub(super) fn leaves_retries(route: &Route, headers: &HeaderMap) -> bool {
    let is_repeatable = match route.label {
        "push" | "pop" | "ack" | "extend" | "receive" | "settle" | "append" => true,
        "send" => values(headers, IDEMPOTENCY_KEY_HEADER).next().is_some(),
        _ => false,
    };
    is_repeatable && prefers_retry(route, headers)
}

/// Whether the request lacks the quorum that it needs, and its client would rather retry than wait.
pub(super) fn fails_fast(gateway: &Gateway, route: &Route, headers: &HeaderMap) -> bool {
    prefers_retry(route, headers) && gateway.node.avoid() == Some(Avoid::NoQuorum)
}

pub(super) async fn reject_without_quorum(request: Request) -> Response {
    let message = "nothing was done: this node has no quorum; retry at another node, or after a moment";
    let error = RequestError::of(ErrorClass::Unavailable, ErrorCode::NoLeader, message);
    let mut response = reject(error.into(), request).await;
    // Behind a load balancer, only a new connection can reach another node.
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Tells a client with one address that a new connection may lead to another node, and when to make one.
pub(super) fn describe_cluster(gateway: &Gateway, is_probe: bool, response: &mut Response) {
    if gateway.node.has_peers() {
        let value = HeaderValue::from_static(if is_probe && gateway.node.has_silent_peer() {
            SILENT_NODE
        } else if is_probe && gateway.node.has_absent_peer() {
            ABSENT_NODE
        } else {
            "1"
        });
        let name = const { HeaderName::from_static(CLUSTER_HEADER) };
        response.headers_mut().insert(name, value);
    }
}

/// The ids in a receive or pop, if it has any.
pub(super) fn receive_ids(route: &Route, headers: &HeaderMap) -> Result<Option<ReceiveIds>, ApiError> {
    if route.permission != Permission::Receive {
        return Ok(None);
    }
    let own = ids(headers, RECEIVE_ID_HEADER, 1)?.pop();
    let lost = ids(headers, LOST_RECEIVES_HEADER, LOST_RECEIVES_MAX)?;
    if own.is_some_and(|own| lost.contains(&own)) {
        return Err(ApiError::bad_request(format!(
            "header {RECEIVE_ID_HEADER} must be new for each attempt; nothing was done"
        )));
    }
    Ok((own.is_some() || !lost.is_empty()).then(|| ReceiveIds::new(own, lost)))
}

fn ids(headers: &HeaderMap, name: &str, count_max: usize) -> Result<Vec<u128>, ApiError> {
    let Some(value) = only_value(headers, name)?.filter(|value| !value.is_empty()) else {
        return Ok(Vec::new());
    };
    let parse = |text: &str| u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    let texts = value.to_str().unwrap_or_default().split(',').map(str::trim);
    let ids: Option<Vec<_>> = texts.take(count_max + 1).map(parse).collect();
    ids.filter(|ids| ids.len() <= count_max).ok_or_else(|| {
        ApiError::bad_request(format!(
            "header {name} must have at most {count_max} id(s) of 32 hex digits; nothing was done"
        ))
    })
}
