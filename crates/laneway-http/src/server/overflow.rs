//! Connections beyond `connections_max`. Each gets one response: a probe's or a scrape's, or else 503.
//!
//! Leaving them in the listener's queue would make a busy node look dead to its supervisor.

use std::collections::VecDeque;
use std::time::Duration;

use axum::extract::Request;
use laneway_node::{ErrorClass, RequestError};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use crate::error::ApiError;

/// Sockets beyond `connections_max`. The server's share of the open file limit leaves room for them.
const CONNECTIONS_MAX: usize = 64;

/// How long a connection is safe from eviction by a newer one.
const GRACE: Duration = Duration::from_millis(250);

const WARNING_INTERVAL: Duration = Duration::from_secs(5);

const SERVED_PATHS: [&str; 6] = [
    "/livez",
    "/readyz",
    "/readyz/node",
    "/health",
    "/metrics",
    "/metrics/prometheus",
];

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// Oldest first.
    connections: VecDeque<(Instant, AbortHandle)>,
    warned: Option<Instant>,
}

impl Overflow {
    /// Evicts the oldest connection if none is free, so that silent clients cannot keep probes out. Cancel safe.
    pub(super) async fn make_room(&mut self) {
        self.connections.retain(|(_, task)| !task.is_finished());
        if self.connections.len() == CONNECTIONS_MAX {
            let (accepted, task) = &self.connections[0];
            sleep_until(*accepted + GRACE).await;
            task.abort();
            self.connections.pop_front();
        }
    }

    pub(super) fn add(&mut self, task: AbortHandle, connections_max: usize) {
        let now = Instant::now();
        self.connections.push_back((now, task));
        if self.warned.is_none_or(|warned| now >= warned + WARNING_INTERVAL) {
            self.warned = Some(now);
            warn!(
                connections_max,
                "too many connections, rejecting new ones: look for a client that leaks them, or raise http.connections_max"
            );
        }
    }
}

/// Why `request` is not served on such a connection.
pub(super) fn rejection(request: &Request) -> Option<ApiError> {
    if SERVED_PATHS.contains(&request.uri().path()) {
        return None;
    }
    // Not 429: every client library and load balancer retries a 503, whatever its body.
    Some(ApiError::from(RequestError {
        class: ErrorClass::Unavailable,
        code: "overloaded",
        message:
            "this node has http.connections_max connections; nothing was done, retry or use another node"
                .to_owned(),
    }))
}
