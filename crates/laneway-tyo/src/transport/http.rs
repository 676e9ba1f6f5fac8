//! The HTTP routes of the tyo-mq port.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::service::Service;
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::json;
use socketioxide::service::SocketIoService;

use super::HANDSHAKE_TIMEOUT;
use super::stream::Binding;
use crate::auth::secrets_equal;
use crate::broker::Broker;
use crate::error::{Error, Result};
use crate::fields::to_json;
use crate::session::CONTROL_BYTES_MAX;
use crate::store::encode;

const JSON: &str = "application/json; charset=utf-8";

type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

#[derive(Clone)]
pub(super) struct NoRoute;

impl Service<Request<Incoming>> for NoRoute {
    type Response = Response;
    type Error = Infallible;
    type Future = Ready<std::result::Result<Response, Infallible>>;

    fn call(&self, _: Request<Incoming>) -> Self::Future {
        ready(Ok(empty(StatusCode::FORBIDDEN)))
    }
}

pub(super) async fn respond(
    broker: Arc<Broker>,
    sockets: SocketIoService<NoRoute>,
    binding: Binding,
    mut request: Request<Incoming>,
) -> std::result::Result<Response, Infallible> {
    binding.set(
        request
            .uri()
            .query()
            .and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("sid="))),
    );
    if !request.uri().path().starts_with("/socket.io") {
        return Ok(Box::pin(route(&broker, request)).await.unwrap_or_else(|error| {
            let status = u16::try_from(error.code)
                .ok()
                .and_then(|code| StatusCode::from_u16(code).ok());
            response(
                status.unwrap_or(StatusCode::BAD_REQUEST),
                JSON,
                encode(&error.response()),
            )
        }));
    }
    let origin = request.headers().get(header::ORIGIN).cloned();
    request.extensions_mut().insert(binding);
    let mut response = if request.method() == Method::OPTIONS {
        empty(StatusCode::NO_CONTENT)
    } else {
        sockets.call(request).await?.map(BodyExt::boxed_unsync)
    };
    response.headers_mut().extend([
        (
            header::ACCESS_CONTROL_ALLOW_ORIGIN,
            origin.unwrap_or_else(|| HeaderValue::from_static("*")),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("GET,POST"),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("content-type"),
        ),
    ]);
    Ok(response)
}

async fn route(broker: &Broker, request: Request<Incoming>) -> Result<Response> {
    let (head, body) = request.into_parts();
    let bearer = head
        .headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    let auth = broker.local_auth()?;
    let is_admin = bearer.is_some_and(|(scheme, given)| {
        scheme.eq_ignore_ascii_case("bearer")
            && auth
                .admin_tokens()
                .any(|token| secrets_equal(token, given.trim()))
    });
    let path: Vec<_> = head.uri.path().trim_matches('/').split('/').collect();
    let json = match (head.method.as_str(), &path[..]) {
        ("GET", ["health" | "healthz"]) => to_json(&json!({
            "status": "ok",
            "version": env!("CARGO_PKG_VERSION"),
            "uptime_seconds": broker.started.elapsed().as_secs(),
            "node_id": broker.node_id.to_string(),
        })),
        ("GET", ["api", ..]) if !is_admin && (auth.enabled || broker.current_auth().await?.enabled) => {
            return Err(Error::new(401, "Bearer admin token required"));
        }
        ("GET", ["api", "metrics"]) => {
            return Ok(response(
                StatusCode::OK,
                "text/plain; version=0.0.4; charset=utf-8",
                broker.render_metrics().await.into(),
            ));
        }
        ("GET", ["api", "stats"]) => to_json(&broker.stats().await?),
        ("GET", ["api", "realms", realm, "dlq"]) => {
            broker
                .list_dead_letters(Some(&percent_decode_str(realm).decode_utf8_lossy()))
                .await?
        }
        ("POST", ["api", "commands"]) => {
            let body = read(body).await.ok_or_else(|| {
                Error::new(
                    413,
                    format!("The body is incomplete or exceeds {CONTROL_BYTES_MAX} bytes"),
                )
            })?;
            broker
                .manage(&String::from_utf8_lossy(&body))
                .await
                .unwrap_or_else(|error| to_json(&error.response()))
        }
        _ => return Ok(empty(StatusCode::FORBIDDEN)),
    };
    Ok(response(StatusCode::OK, JSON, encode(&json)))
}

async fn read(body: Incoming) -> Option<Bytes> {
    Some(
        tokio::time::timeout(HANDSHAKE_TIMEOUT, Limited::new(body, CONTROL_BYTES_MAX).collect())
            .await
            .ok()?
            .ok()?
            .to_bytes(),
    )
}

fn empty(status: StatusCode) -> Response {
    response(status, "text/plain", Bytes::new())
}

fn response(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(Full::new(body).boxed_unsync());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
