//! Moves requests off a node that hangs behind the client's only address.
//!
//! The client cannot know where a connection leads. So while a response is late, it asks on another
//! connection whether a node is silent. A cluster that is only slow says no, and gets no repeated work.

mod lateness;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use laneway_wire::failover::{ABSENT_NODE, CLUSTER_HEADER, SILENT_NODE};
use reqwest::{Body, RequestBuilder};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::lateness::{LATE, Lateness, REPEAT_LATE};
use super::heartbeats::HEARTBEAT_LATE;
use crate::Client;

/// A probe may reach the silent node too, so the next one does not wait for it.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason in the error of a request that is to be repeated.
pub(super) const MOVED: &str = "a node of the cluster has stopped responding";

/// When a long poll or a first request is late. Also the interval of the probes for long polls.
pub(super) const LONG_POLL_LATE: Duration = Duration::from_secs(1);

/// How long a report, a late request, and a sign that the address leads to a hung node, are remembered.
const MEMORY: Duration = Duration::from_secs(30);

/// Hashes a request's URL and body.
pub(super) type RequestKey<'a> = &'a (dyn Fn() -> u64 + Sync);

#[derive(Default)]
pub(super) struct OneAddress {
    state: Mutex<State>,
    silence_reported: Notify,
}

#[derive(Default)]
struct State {
    probed_at: Option<Instant>,
    has_response: bool,
    /// Whether the latest report was of a node that may be gone for good.
    is_absent: bool,
    /// While it is recent, a late request is repeated without waiting for a probe.
    reported_at: Option<Instant>,
    hung_at: Option<Instant>,
    slow_at: Option<Instant>,
    last_response: Duration,
    lateness: Lateness,
}

impl OneAddress {
    /// Returns when the request that starts now should be repeated on another connection. A long poll has a
    /// `wait`.
    pub(super) async fn until_stuck(
        self: &Arc<Self>,
        client: &Client,
        wait: Duration,
        key: RequestKey<'_>,
        heartbeats: &Notify,
    ) {
        let started = Instant::now();
        if wait.is_zero() {
            if client.connections.is_cluster().is_none() {
                sleep(LONG_POLL_LATE).await;
            }
            // Earlier probes would use up a balancer's turns, and lead the repeat to the same node.
            self.until_late(started, key).await;
            return self.until_moved(client, started, wait, key).await;
        }
        let mut silence = LONG_POLL_LATE;
        loop {
            let stuck = async move {
                sleep(silence).await;
                self.until_moved(client, started, wait, key).await;
            };
            tokio::select! {
                biased;
                () = heartbeats.notified() => silence = HEARTBEAT_LATE,
                () = stuck => return,
            }
        }
    }

    /// Probes for a late request, and returns when a node is reported silent.
    async fn until_moved(
        self: &Arc<Self>,
        client: &Client,
        started: Instant,
        wait: Duration,
        key: RequestKey<'_>,
    ) {
        let is_long_poll = !wait.is_zero();
        while client.connections.is_cluster() != Some(false) {
            let reported = self.silence_reported.notified();
            self.probe_if_due(client, is_long_poll);
            let is_known = !is_long_poll && is_recent(self.state().reported_at);
            if !is_known && timeout(PROBE_INTERVAL, reported).await.is_err() {
                continue;
            }
            if !is_long_poll {
                return self.on_move(key());
            }
            if self.try_move_poll(started.elapsed().saturating_sub(wait)) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }

    /// It looks at the limit again and again, because other requests' responses lower it.
    async fn until_late(&self, started: Instant, key: RequestKey<'_>) {
        let mut hash = None;
        let mut limit = REPEAT_LATE;
        loop {
            let slept_at = Instant::now();
            sleep(limit.saturating_sub(started.elapsed()).min(REPEAT_LATE)).await;
            if slept_at.elapsed() >= LATE {
                // The runtime has stalled, and may have responses to read.
                self.state().reported_at = None;
            }
            limit = LATE;
            if is_recent(self.state().slow_at) {
                let hash = *hash.get_or_insert_with(key);
                limit = self.state().lateness.limit(hash);
            }
            if started.elapsed() >= limit {
                return;
            }
        }
    }

    /// Takes the response to a request that is no long poll.
    pub(super) fn on_response(&self, key: RequestKey<'_>, took: Duration) {
        let mut state = self.state();
        state.last_response = took;
        if !is_recent(state.slow_at) {
            return;
        }
        // What repeats have shown holds for as long as requests are slow.
        if took >= LATE {
            state.slow_at = Some(Instant::now());
        }
        let expects_repeats = state.lateness.expects_repeats();
        drop(state);
        let hash = expects_repeats.then(key);
        self.state().lateness.on_response(hash, took);
    }

    fn on_move(&self, key: u64) {
        let mut state = self.state();
        if !is_recent(state.slow_at.replace(Instant::now())) {
            state.lateness = Lateness::new(state.last_response);
        }
        state.lateness.on_move(key);
    }

    /// A node that is gone for good must not restart long polls for ever.
    fn try_move_poll(&self, overdue: Duration) -> bool {
        let mut state = self.state();
        if overdue >= LONG_POLL_LATE {
            state.hung_at = Some(Instant::now());
        }
        !state.is_absent || is_recent(state.hung_at)
    }

    fn probe_if_due(self: &Arc<Self>, client: &Client, is_long_poll: bool) {
        let mut state = self.state();
        let interval = if is_long_poll && state.has_response {
            LONG_POLL_LATE
        } else if !is_long_poll && is_recent(state.reported_at) {
            // With a probe before each repeat, steady other traffic can keep giving repeats the same node.
            LATE
        } else {
            PROBE_INTERVAL
        };
        if state.probed_at.is_none_or(|at| at.elapsed() >= interval) {
            if !state.has_response && state.probed_at.is_some_and(|at| at.elapsed() < PROBE_TIMEOUT) {
                client.connections.resolver.demote();
            }
            state.probed_at = Some(Instant::now());
            state.has_response = false;
            tokio::spawn(Arc::clone(self).probe(client.clone()));
        }
    }

    async fn probe(self: Arc<Self>, client: Client) {
        let result = client.liveness_request().timeout(PROBE_TIMEOUT).send().await;
        if result.as_ref().is_err_and(reqwest::Error::is_timeout) {
            self.state().hung_at = Some(Instant::now());
        }
        let Ok(response) = result else {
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
        state.reported_at = None;
        if let Some(report) = header.filter(|value| value == SILENT_NODE || value == ABSENT_NODE) {
            state.is_absent = report == ABSENT_NODE;
            state.reported_at = Some(Instant::now());
            self.silence_reported.notify_waiters();
        }
    }

    #[cfg(test)]
    pub(super) fn has_probed(&self) -> bool {
        self.state().probed_at.is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn key_of(request: RequestBuilder) -> u64 {
    request.build().map_or(0, |request| {
        let body = request.body().and_then(Body::as_bytes).unwrap_or_default();
        xxh3_64_with_seed(body, xxh3_64(request.url().as_str().as_bytes()))
    })
}

fn is_recent(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn absent_node_moves_long_polls_only_after_one_has_hung() {
        let address = OneAddress::default();
        address.state().is_absent = true;
        assert!(!address.try_move_poll(Duration::ZERO));
        assert!(address.try_move_poll(LONG_POLL_LATE));
        assert!(address.try_move_poll(Duration::ZERO));
        sleep(MEMORY).await;
        assert!(!address.try_move_poll(Duration::ZERO));
    }
}
