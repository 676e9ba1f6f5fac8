//! The task that probes one node. It runs while the node owes a response, or is down and the client in use.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared, WeakShared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Health, RECHECK_MAX, RECHECK_MIN, SILENCE_MAX, State, Status};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the other nodes get to show that they are better.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// A silent node gets this multiple of another's probe time, so that a slow network marks nobody.
const SLOWNESS_MAX: u32 = 3;

/// Gives `None` after a timeout, which proves nothing: this process may have been paused.
pub(super) type Probe = BoxFuture<'static, Option<Status>>;

/// A node whose probe had a better result than the suspect's.
struct Alternative {
    node: usize,
    status: Status,
}

impl State {
    fn next_check(&self, node: usize) -> Option<Instant> {
        let node = &self.nodes[node];
        let needs_recheck = node.status != Status::Up && self.used_at.elapsed() < RECHECK_MAX;
        let recheck_at = needs_recheck.then_some(node.recheck_at);
        node.suspect_at.into_iter().chain(recheck_at).min()
    }
}

impl Health {
    pub(super) fn start_monitors(self: &Arc<Self>, state: &mut State) {
        for node in 0..state.nodes.len() {
            // A client can outlive the runtime that ran its monitor.
            let is_missing = state.nodes[node]
                .monitor
                .as_ref()
                .is_none_or(JoinHandle::is_finished);
            if is_missing && state.next_check(node).is_some() {
                state.nodes[node].monitor = Some(tokio::spawn(Arc::clone(self).monitor(node)));
            }
        }
    }

    async fn monitor(self: Arc<Self>, node: usize) {
        while let Some(due) = self.next_check_or_stop(node) {
            // No new request is late before the next tick, so requests need not wake this task.
            let now = Instant::now();
            let tick = now + SILENCE_MAX;
            if due <= now {
                self.check(node).await;
                self.schedule_next_check(node, now);
                sleep_until(tick).await;
            } else {
                sleep_until(due.min(tick)).await;
            }
        }
    }

    fn next_check_or_stop(&self, node: usize) -> Option<Instant> {
        let mut state = self.state();
        let due = state.next_check(node);
        if due.is_none() {
            state.nodes[node].monitor = None;
        }
        due
    }

    fn schedule_next_check(&self, node: usize, started: Instant) {
        let now = Instant::now();
        let mut state = self.state();
        let interval_max = if state.is_any_up() {
            RECHECK_MAX
        } else {
            RECHECK_MIN
        };
        let node = &mut state.nodes[node];
        node.restart_timer(now);
        if node.recheck_at <= started {
            node.recheck_interval = interval_max.min(node.recheck_interval * 2);
            node.recheck_at = now + node.recheck_interval;
        }
    }

    async fn check(&self, node: usize) {
        let probed = tokio::select! {
            biased;
            probed = self.probe(node) => probed,
            () = self.leave_if_silent(node) => None,
        };
        let Some(status) = probed else { return };
        if status != Status::Up
            && self.is_in_use(node)
            && let Some(alternative) = self.find_alternative(node, status).await
        {
            return self.leave(node, status, &alternative);
        }
        let mut state = self.state();
        if state.nodes[node].status != Status::Up && state.nodes[node].recheck_at <= Instant::now() {
            state.mark(node, status);
        }
    }

    /// Returns when the node was left, or has responded to any request.
    async fn leave_if_silent(&self, node: usize) {
        let responded_at = self.state().nodes[node].responded_at;
        let has_responded = || self.state().nodes[node].responded_at != responded_at;
        loop {
            sleep(SILENCE_MAX).await;
            if has_responded() {
                return;
            }
            let started = Instant::now();
            if self.is_in_use(node)
                && let Some(alternative) = self.find_alternative(node, Status::Unreachable).await
            {
                sleep(SILENCE_MAX.max(started.elapsed() * SLOWNESS_MAX)).await;
                if !has_responded() {
                    self.leave(node, Status::Unreachable, &alternative);
                }
                return;
            }
        }
    }

    /// Whether it has requests or may get some, so that leaving it would change anything.
    fn is_in_use(&self, index: usize) -> bool {
        let state = self.state();
        let node = &state.nodes[index];
        node.status == state.nodes[state.current].status || node.requests + node.long_polls > 0
    }

    async fn find_alternative(&self, suspect: usize, its_status: Status) -> Option<Alternative> {
        let mut probes = FuturesUnordered::new();
        for node in (0..self.clients.len()).filter(|node| *node != suspect) {
            probes.push(self.probe(node).map(move |status| (node, status)));
        }
        let first_better = async {
            while let Some((node, status)) = probes.next().await {
                if let Some(status) = status.filter(|status| *status < its_status) {
                    return Some(Alternative { node, status });
                }
            }
            None
        };
        timeout(COMPARISON_TIMEOUT, first_better).await.ok()?
    }

    fn leave(&self, node: usize, status: Status, alternative: &Alternative) {
        tracing::info!(
            url = self.clients[node].base(),
            ?status,
            "node failed its health check"
        );
        let mut state = self.state();
        if state.current == node {
            state.current = alternative.node;
        }
        state.mark(node, status);
        if alternative.status < state.nodes[state.current].status {
            state.mark(alternative.node, alternative.status);
        }
        self.aborts[node].notify_waiters();
    }

    /// Joins the node's probe if one is in flight.
    fn probe(&self, node: usize) -> Shared<Probe> {
        let mut state = self.state();
        let in_flight = &mut state.nodes[node].probe;
        in_flight
            .as_ref()
            .and_then(WeakShared::upgrade)
            .unwrap_or_else(|| {
                let response = self.clients[node].liveness_request().send();
                let connections = Arc::clone(&self.clients[node].connections);
                let status = response.map(move |response| {
                    if response.as_ref().is_err_and(reqwest::Error::is_connect) {
                        connections.on_connect_failure();
                    }
                    response.as_ref().map_or(Status::Unreachable, Status::of)
                });
                let probe = timeout(PROBE_TIMEOUT, status).map(Result::ok).boxed().shared();
                *in_flight = probe.downgrade();
                probe
            })
    }
}
