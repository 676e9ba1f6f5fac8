//! The listener of a standby. It sends clients to the other site, and serves probes, metrics and its two
//! admin routes.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use laneway_archive::standby::Standby;
use laneway_core::time::WallTime;
use laneway_node::access::{MasterKey, is_bootstrap_token};
use laneway_node::{ErrorClass, RequestError};
use laneway_wire::ReadyResponse;
use laneway_wire::archive::{StandbyState, StandbyStatus, codes};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::dispatch::error_response;
use super::guard::{bearer_token, is_local, is_local_peer};
use super::head;
use crate::admin::health;
use crate::browser::{self, Cors};
use crate::config::HttpConfig;
use crate::error::ApiError;
use crate::exposition::{Page, Value};
use crate::gateway::body::discard;
use crate::sqs::service::Service;
use crate::{json, sqs, stamp};

/// Each connection serves one request, so few are open. At the limit, further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 1_024;
const BUFFER_BYTES_MAX: usize = 64 << 10;
const BODY_BYTES_MAX: usize = 4 << 10;

/// For the handshake, the head and the body, each.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How long open connections get to finish at the end, among them that of the promotion.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

const NOT_SERVING: &str =
    "this node is a standby and serves no clients; use the addresses of the serving cluster";

struct Site {
    standby: Standby,
    config: HttpConfig,
    master_key: Option<MasterKey>,
}

/// Serves `standby` until `shutdown` resolves. The listener stays open, so that the promoted node can take it
/// over.
pub async fn serve_standby(
    listener: &TcpListener,
    standby: Standby,
    config: HttpConfig,
    master_key: Option<MasterKey>,
    shutdown: impl Future<Output = ()>,
) {
    let site = Arc::new(Site {
        standby,
        config,
        master_key,
    });
    let own = listener.local_addr().ok().map(|address| address.ip());
    let connections_max = site.config.connections_max.clamp(1, CONNECTIONS_MAX);
    let (mut connections, mut shutdown) = (JoinSet::new(), pin!(shutdown));
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < connections_max => match accepted {
                Ok((stream, peer)) => {
                    connections.spawn(Arc::clone(&site).serve(stream, peer, own));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY).await;
                }
            },
        }
    }
    drop(timeout(DRAIN_TIMEOUT, connections.join_all()).await);
}

impl Site {
    async fn serve(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, own: Option<IpAddr>) {
        let Ok(Ok((stream, _))) = timeout(READ_TIMEOUT, self.config.tls.accept(stream)).await else {
            return;
        };
        let service = service_fn(|request: hyper::Request<Incoming>| {
            let (site, is_local) = (
                Arc::clone(&self),
                is_local(is_local_peer(peer, own), request.headers()),
            );
            async move { Ok::<_, Infallible>(site.respond(request.map(Body::new), is_local).await) }
        });
        // Without keep-alive, no client is left on this listener after a promotion.
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(READ_TIMEOUT)
            .max_buf_size(BUFFER_BYTES_MAX)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        if let Err(error) = connection.await {
            tracing::debug!(%peer, %error, "connection ended");
        }
    }

    async fn respond(&self, request: Request, is_local: bool) -> Response {
        if let Err(error) = head::check(request.headers()) {
            return error.into_response();
        }
        let cors = Cors::of(&request, &self.config.allowed_origins);
        if let Some(preflight) = cors.as_ref().and_then(|cors| cors.preflight(&request)) {
            return preflight;
        }
        let mut response = self
            .route(request, is_local)
            .await
            .unwrap_or_else(IntoResponse::into_response);
        cors.inspect(|cors| cors.allow(&mut response));
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    async fn route(&self, request: Request, is_local: bool) -> Result<Response, ApiError> {
        let (method, path) = (
            request.method().clone(),
            request.uri().path().trim_end_matches('/').to_owned(),
        );
        match (method.as_str(), path.as_str()) {
            ("GET" | "HEAD", "/livez") => Ok(json::response(StatusCode::OK, &health::answer("alive"))),
            ("GET" | "HEAD", "/readyz" | "/readyz/node") => {
                let reasons = vec!["this node is a standby".to_owned()];
                Ok(json::response(
                    StatusCode::SERVICE_UNAVAILABLE,
                    &ReadyResponse {
                        ready: false,
                        reasons,
                    },
                ))
            }
            ("GET" | "HEAD", "/metrics" | "/metrics/prometheus") => Ok(self.metrics()),
            ("GET", "/admin/v1/standby") => {
                self.admit(&request, is_local, false)?;
                Ok(self.status())
            }
            ("POST", "/admin/v1/standby/promote") => {
                if let Err(error) = self.admit(&request, is_local, true) {
                    discard_body(request).await;
                    return Err(error);
                }
                let body = timeout(
                    READ_TIMEOUT,
                    axum::body::to_bytes(request.into_body(), BODY_BYTES_MAX),
                )
                .await;
                let body = body.map_err(|_| ApiError::body_timeout())?;
                let body =
                    json::or_empty_object(body.map_err(|_| ApiError::payload_too_large(BODY_BYTES_MAX))?);
                Ok(json::response(
                    StatusCode::OK,
                    &self.standby.promote(json::parse(&body)?).await?,
                ))
            }
            (_, "/admin/v1/standby" | "/admin/v1/standby/promote") => Err(ApiError::wrong_method(&path)),
            _ => {
                let response = not_serving(&request);
                discard_body(request).await;
                Ok(response)
            }
        }
    }

    /// The API keys are in a catalog that may lack a revocation, so only the master key counts.
    fn admit(&self, request: &Request, is_local: bool, changes_state: bool) -> Result<(), ApiError> {
        if self.config.requires_credentials() {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let now = WallTime(u64::try_from(now.as_micros()).unwrap_or(u64::MAX));
            let token = bearer_token(request.headers())?;
            if self
                .master_key
                .as_ref()
                .is_some_and(|key| is_bootstrap_token(key, token, now))
            {
                return Ok(());
            }
            return Err(ApiError::unauthenticated(
                "a standby accepts only its master key; pass --master-key-file",
            ));
        }
        if !is_local {
            return Err(ApiError::forbidden(
                "without authentication, admin routes accept only direct callers on this machine: turn on API keys to use them from elsewhere",
            ));
        }
        browser::check(request.headers(), changes_state, &self.config.allowed_origins)
    }

    fn status(&self) -> Response {
        let (status, mut body) = (self.standby.status(), StandbyStatus::default());
        body.state = status.state;
        body.applied_point_at = status.applied_point.map(stamp::millis);
        body.newest_point_at = status.newest_point.map(stamp::millis);
        body.last_error = status.last_error;
        json::response(StatusCode::OK, &body)
    }

    fn metrics(&self) -> Response {
        let (status, mut page) = (self.standby.status(), Page::default());
        let seconds = |time: Option<WallTime>| {
            Value::Float(Duration::from_micros(time.map_or(0, |time| time.0)).as_secs_f64())
        };
        let gauges = [
            (
                "standby_applied_point_timestamp_seconds",
                "Time of the point that this standby has applied, or 0",
                seconds(status.applied_point),
            ),
            (
                "archive_newest_point_timestamp_seconds",
                "Time of the newest point in the archive, or 0",
                seconds(status.newest_point),
            ),
            (
                "standby_failing",
                "1 while the standby cannot follow, or could not serve what it has",
                Value::Int((status.state == StandbyState::Failing).into()),
            ),
        ];
        for (name, help, value) in gauges {
            page.add(name, help, &[], value);
        }
        page.into_response()
    }
}

/// A client that is still sending would see a reset instead of the response.
async fn discard_body(request: Request) {
    let (parts, body) = request.into_parts();
    discard(&parts.headers, body).await;
}

/// The refusal, in the form of the API that was called.
fn not_serving(request: &Request) -> Response {
    let error = RequestError {
        class: ErrorClass::Unavailable,
        code: codes::STANDBY,
        message: NOT_SERVING.to_owned(),
    };
    if let Some(protocol) = sqs::Protocol::of(request) {
        return protocol.failure(
            Service::Sqs,
            &sqs::error::Error::of_class(error.class, format!("standby: {NOT_SERVING}")),
        );
    }
    error_response(error.into(), request.uri().path())
}
