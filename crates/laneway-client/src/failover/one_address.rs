//! Moves requests off a node that hangs behind the client's only address.
//!
//! The client cannot know where a connection leads. So while a response is late, it asks on another
//! connection whether a node is silent. A cluster that is only slow says no, and gets no repeated work.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use laneway_wire::failover::{CLUSTER_HEADER, SILENT_NODE};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::Client;

/// A probe may reach the silent node too, so the next one does not wait for it.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// While a node is silent, a request is repeated after this time.
const LATE: Duration = Duration::from_millis(500);

/// The same for a long poll, and for a first request. Also the interval of the probes for long polls.
pub(super) const LONG_POLL_LATE: Duration = Duration::from_secs(1);

/// Each round of repeats makes the next wait longer, so that requests end even if the other nodes are slow.
const LATE_STEP: Duration = Duration::from_millis(100);

/// As long as the cluster reports one silence.
const LATE_RESET: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct OneAddress {
    state: Mutex<State>,
    silence_reported: Notify,
}

#[derive(Default)]
struct State {
    probed_at: Option<Instant>,
    has_response: bool,
    /// What the latest report adds to [`LATE`].
    extra: Duration,
    /// What the next will add, and when a request last moved.
    moved: Option<(Duration, Instant)>,
}

impl OneAddress {
    /// Returns when the request that starts now should be repeated on another connection.
    pub(super) async fn until_stuck(self: &Arc<Self>, client: &Client, is_long_poll: bool) {
        let started = Instant::now();
        let is_first = client.connections.is_cluster().is_none();
        sleep(if is_long_poll || is_first {
            LONG_POLL_LATE
        } else {
            LATE
        })
        .await;
        while client.connections.is_cluster() != Some(false) {
            let reported = self.silence_reported.notified();
            self.probe_if_due(client, is_long_poll);
            if timeout(PROBE_INTERVAL, reported).await.is_ok() && (is_long_poll || self.try_move(started)) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    fn try_move(&self, started: Instant) -> bool {
        let mut state = self.state();
        let is_late = started.elapsed() >= LATE + state.extra;
        if is_late {
            state.moved = Some((state.extra + LATE_STEP, Instant::now()));
        }
        is_late
    }

    fn probe_if_due(self: &Arc<Self>, client: &Client, is_long_poll: bool) {
        let mut state = self.state();
        let interval = if is_long_poll && state.has_response {
            LONG_POLL_LATE
        } else {
            PROBE_INTERVAL
        };
        if state.probed_at.is_none_or(|at| at.elapsed() >= interval) {
            state.probed_at = Some(Instant::now());
            state.has_response = false;
            tokio::spawn(Arc::clone(self).probe(client.clone()));
        }
    }

    async fn probe(self: Arc<Self>, client: Client) {
        let Ok(response) = client.liveness_request().timeout(PROBE_TIMEOUT).send().await else {
            return;
        };
        let header = response.headers().get(CLUSTER_HEADER).cloned();
        if response.status().is_success() && client.connections.is_cluster().is_none() {
            client.connections.on_broker_response(header.is_some());
        }
        // This returns a connection that works to the pool, where a repeated request finds it.
        drop(response.bytes().await);
        let mut state = self.state();
        state.has_response = true;
        if header.is_some_and(|value| value == SILENT_NODE) {
            let recent = state.moved.filter(|(_, at)| at.elapsed() < LATE_RESET);
            state.extra = recent.map_or(Duration::ZERO, |(extra, _)| extra);
            self.silence_reported.notify_waiters();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
