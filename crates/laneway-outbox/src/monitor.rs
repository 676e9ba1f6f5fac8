//! The relay's probes and metrics.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::error::Error;

const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// As of the last round.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) sent_rows: usize,
    pub(crate) failed_rows: i64,
    pub(crate) held_queues: usize,
    pub(crate) oldest_seconds: f64,
    pub(crate) is_database_up: bool,
    pub(crate) is_broker_away: bool,
    pub(crate) may_hide_rows: bool,
}

/// Serves in the background until the runtime ends.
pub(crate) async fn listen(address: SocketAddr, figures: watch::Receiver<Figures>) -> Result<(), Error> {
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| Error::Listen(address, error))?;
    info!(address = %listener.local_addr().unwrap_or(address), "listening");
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    tokio::spawn(async move {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let figures = figures.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                std::future::ready(Ok::<_, Infallible>(
                    figures.borrow().respond(request.uri().path()),
                ))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move {
                let _client_may_fail = timeout(CONNECTION_TIMEOUT, connection).await;
                drop(permit);
            });
        }
    });
    Ok(())
}

impl Figures {
    fn respond(&self, path: &str) -> Response<String> {
        let (status, text) = match path {
            "/readyz" if !self.is_database_up => (
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot use the database\n".to_owned(),
            ),
            "/readyz" if self.is_broker_away => (
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot use the broker\n".to_owned(),
            ),
            "/livez" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
            "/metrics" | "/metrics/prometheus" => (StatusCode::OK, self.metrics()),
            _ => (
                StatusCode::NOT_FOUND,
                "use /livez, /readyz or /metrics\n".to_owned(),
            ),
        };
        let mut response = Response::new(text);
        *response.status_mut() = status;
        let text_format = HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(CONTENT_TYPE, text_format);
        response
    }

    fn metrics(&self) -> String {
        let mut page = String::new();
        let mut add = |name: &str, kind: &str, help: &str, value: &dyn std::fmt::Display| {
            let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
        };
        add(
            "laneway_outbox_sent_rows_total",
            "counter",
            "Rows that this relay sent and deleted.",
            &self.sent_rows,
        );
        add(
            "laneway_outbox_failed_rows",
            "gauge",
            "Rows with an error.",
            &self.failed_rows,
        );
        add(
            "laneway_outbox_held_queues",
            "gauge",
            "Queues whose last send failed.",
            &self.held_queues,
        );
        add(
            "laneway_outbox_oldest_row_age_seconds",
            "gauge",
            "Age of the oldest row without an error.",
            &self.oldest_seconds,
        );
        add(
            "laneway_outbox_database_up",
            "gauge",
            "1 if the last round could use the database.",
            &u8::from(self.is_database_up),
        );
        add(
            "laneway_outbox_row_security_filter",
            "gauge",
            "1 if a policy of row-level security may hide rows from the relay.",
            &u8::from(self.may_hide_rows),
        );
        page
    }
}
