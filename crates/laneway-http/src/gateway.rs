//! What all handlers share.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use laneway_node::Node;
use laneway_node::budget::ResponseBudget;
use laneway_node::spans::{TRACEPARENT, TraceParent};
use tokio::sync::watch;

use self::body::{BodyReader, Received};
use self::counts::Counts;
use self::failure_log::FailureLog;
use self::shedding::Shedder;
use crate::error::ApiError;
use crate::options::{HttpOptions, HttpSettings};

pub(crate) mod body;
pub(crate) mod counts;
mod failure_log;
mod shedding;

/// Marks a request of this machine that came to another address of it than a loopback one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromOwnAddress;

/// Marks a request that arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverTls;

/// State of the gateway. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Gateway(Arc<Shared>);

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) node: Node,
    pub(crate) options: HttpOptions,
    pub(crate) settings: HttpSettings,
    pub(crate) bodies: BodyReader,
    pub(crate) sends: Shedder,
    pub(crate) responses: ResponseBudget,
    pub(crate) counts: Counts,
    pub(crate) failures: FailureLog,
    closing: watch::Receiver<bool>,
}

impl Deref for Gateway {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Gateway {
    /// `closing` turns true when the server shuts down.
    pub(crate) fn new(
        node: Node,
        options: HttpOptions,
        settings: HttpSettings,
        labels: impl Iterator<Item = &'static str>,
        closing: watch::Receiver<bool>,
    ) -> Self {
        Self(Arc::new(Shared {
            node,
            bodies: BodyReader::new(&options),
            sends: Shedder::new(Instant::now()),
            responses: ResponseBudget::new(settings.responses_bytes_max as u64),
            options,
            settings,
            counts: Counts::new(labels),
            failures: FailureLog::default(),
            closing,
        }))
    }

    /// Whether the server shuts down.
    pub(crate) fn is_closing(&self) -> bool {
        *self.closing.borrow()
    }

    /// Resolves when the server shuts down. Cancel safe.
    pub(crate) async fn closing(&self) {
        let mut closing = self.closing.clone();
        // An error means that the server is gone already.
        let _ = closing.wait_for(|closing| *closing).await;
    }

    /// A request's trace context, if this node traces.
    pub(crate) fn trace_parent(&self, headers: &HeaderMap) -> Option<TraceParent> {
        self.node.span_sink()?;
        TraceParent::parse(headers.get(TRACEPARENT)?.as_bytes())
    }

    /// Receives the body of a request.
    pub(crate) async fn receive(&self, request: Request) -> Result<(Parts, Received), ApiError> {
        let (parts, body) = request.into_parts();
        let received = self.bodies.read(&parts.headers, body).await?;
        Ok((parts, received))
    }
}
