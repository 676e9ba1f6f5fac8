//! `GET /health`, `/livez`, `/readyz`, `/readyz/node`

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_node::Readiness;
use laneway_wire::{Health, HealthResponse, ReadyResponse};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

/// For clients: whether the node can serve.
pub(crate) async fn health(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let (status, word) = if gateway.node.readiness().ready {
        (StatusCode::OK, "healthy")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "settling")
    };
    let mut body = Health::from(answer(word));
    body.feature_level = Some(gateway.node.presumed_feature_level().0.into());
    Ok(json::response(status, &body))
}

/// For a supervisor of processes: that this one answers at all.
pub(crate) async fn live(_: Gateway, _: Request) -> Result<Response, ApiError> {
    static BODY: LazyLock<Vec<u8>> =
        LazyLock::new(|| serde_json::to_vec(&answer("alive")).expect("plain data is written to memory"));
    Ok(json::encoded_response(StatusCode::OK, BODY.as_slice().into()))
}

/// For a load balancer: whether the node serves all partitions, and if not, why.
pub(crate) async fn ready(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    Ok(probe(&gateway, gateway.node.readiness()))
}

/// For an orchestrator: whether the node can do its share. The loss of some partitions must not take every
/// node out of service.
pub(crate) async fn node_ready(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    Ok(probe(&gateway, gateway.node.own_readiness()))
}

fn probe(gateway: &Gateway, readiness: Readiness) -> Response {
    let mut body = ReadyResponse {
        ready: readiness.ready,
        reasons: readiness.reasons,
    };
    let marker = gateway.config.not_ready_while.as_ref();
    if marker.is_some_and(|marker| marker.exists()) {
        body.ready = false;
        body.reasons.push("applying the definitions".to_owned());
    }
    if gateway.is_closing() {
        body.ready = false;
        body.reasons.push("shutting down".to_owned());
    }
    json::response(
        if body.ready {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        },
        &body,
    )
}

pub(crate) fn answer(status: &str) -> HealthResponse {
    HealthResponse {
        status: status.to_owned(),
        engine: "laneway".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}
