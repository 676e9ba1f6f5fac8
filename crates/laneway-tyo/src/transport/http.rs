//! The HTTP routes of the tyo-mq port.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::service::Service;
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::json;
use socketioxide::service::SocketIoService;
use tokio::time::timeout;

use super::HANDSHAKE_TIMEOUT;
use super::connection::Connection;
use crate::auth::secrets_equal;
use crate::broker::Broker;
use crate::error::{Error, Result, UNAVAILABLE};
use crate::fields::to_json;
use crate::session::CONTROL_BYTES_MAX;
use crate::store::encode;

const JSON: &str = "application/json; charset=utf-8";
/// For the body of a polling request, which holds its share of the budget meanwhile.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

type Response = hyper::Response<UnsyncBoxBody<Bytes, Infallible>>;

#[derive(Clone)]
pub(super) struct NoRoute;

impl<B> Service<Request<B>> for NoRoute {
    type Response = Response;
    type Error = Infallible;
    type Future = Ready<std::result::Result<Response, Infallible>>;

    fn call(&self, _: Request<B>) -> Self::Future {
        ready(Ok(empty(StatusCode::FORBIDDEN)))
    }
}

/// Prepares the connection at once, before hyper reads beyond the request's head.
pub(super) fn respond(
    broker: Arc<Broker>,
    sockets: SocketIoService<NoRoute>,
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> impl Future<Output = std::result::Result<Response, Infallible>> {
    connection.bind(socket_id(&request));
    let is_upgrade = request.headers().contains_key(header::SEC_WEBSOCKET_KEY);
    if is_upgrade {
        connection.upgrade();
    }
    async move {
        let mut response = if is_upgrade && !request.body().is_end_stream() {
            empty(StatusCode::BAD_REQUEST)
        } else if request.uri().path().starts_with("/socket.io") {
            Box::pin(socket_io(&broker, &sockets, connection, request)).await?
        } else {
            Box::pin(route(&broker, request))
                .await
                .unwrap_or_else(|error| failure(&error))
        };
        if is_upgrade && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

fn socket_id(request: &Request<Incoming>) -> Option<&str> {
    let query = request.uri().query()?;
    query.split('&').find_map(|pair| pair.strip_prefix("sid="))
}

async fn socket_io(
    broker: &Broker,
    sockets: &SocketIoService<NoRoute>,
    connection: Arc<Connection>,
    mut request: Request<Incoming>,
) -> std::result::Result<Response, Infallible> {
    let origin = request.headers().get(header::ORIGIN).cloned();
    let mut response = if request.method() == Method::OPTIONS {
        empty(StatusCode::NO_CONTENT)
    } else if socket_id(&request).is_none() && !broker.admits_sockets().await {
        failure(&Error::new(
            UNAVAILABLE,
            "This node cannot store messages now; connect to another",
        ))
    } else if socket_id(&request).is_none() && (connection.is_spare || !connection.fits_memory()) {
        failure(&Error::new(
            429,
            "This node has no memory for more sockets (memory_bytes_max); connect to another",
        ))
    } else if request.body().is_end_stream() {
        request.extensions_mut().insert(connection);
        sockets.call(request).await?.map(BodyExt::boxed_unsync)
    } else {
        connection.expect(request.body().size_hint().lower());
        // A chunked body declares no length.
        let (counted, mut bytes) = (Arc::clone(&connection), 0);
        let request = request.map(|body| {
            body.map_frame(move |frame| {
                bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
                counted.expect(bytes);
                frame
            })
        });
        let response = timeout(BODY_TIMEOUT, sockets.call(request)).await;
        connection.end_message();
        match response {
            Ok(response) => response?.map(BodyExt::boxed_unsync),
            Err(_) => empty(StatusCode::REQUEST_TIMEOUT),
        }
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
        ("GET", ["health" | "healthz"]) => return Ok(health(broker)),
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

fn health(broker: &Broker) -> Response {
    let (code, status) = if broker.is_healthy() {
        (StatusCode::OK, "ok")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
    };
    let body = json!({
        "status": status,
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_seconds": broker.started.elapsed().as_secs(),
        "node_id": broker.node_id.to_string(),
    });
    response(code, JSON, encode(&body))
}

fn failure(error: &Error) -> Response {
    let status = u16::try_from(error.code)
        .ok()
        .and_then(|code| StatusCode::from_u16(code).ok());
    response(
        status.unwrap_or(StatusCode::BAD_REQUEST),
        JSON,
        encode(&error.response()),
    )
}

async fn read(body: Incoming) -> Option<Bytes> {
    Some(
        timeout(HANDSHAKE_TIMEOUT, Limited::new(body, CONTROL_BYTES_MAX).collect())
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
