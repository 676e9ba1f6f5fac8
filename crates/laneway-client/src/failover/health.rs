//! Which nodes are up, and which one gets the next request. `monitor` probes those that are late or down.

mod monitor;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::WeakShared;
use laneway_wire::failover::AVOID_HEADER;
use reqwest::{Response, StatusCode};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::heartbeats::HEARTBEAT_LATE;
use super::one_address::{MOVED, OneAddress, RequestKey};
use crate::transport::Answer;
use crate::{Client, ClientError};

/// A node is probed after it has owed a response for this long, and has sent none.
const SILENCE_MAX: Duration = Duration::from_millis(250);

/// The same, if only long polls wait there, and have no heartbeats.
const LONG_POLL_SILENCE_MAX: Duration = Duration::from_secs(1);

/// The intervals at which a node that is down is probed.
const RECHECK_MIN: Duration = Duration::from_secs(1);
const RECHECK_MAX: Duration = Duration::from_secs(5);

/// From best to worst. All but the first count as down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status {
    Up,
    /// It responds, but cannot serve or asks to be avoided.
    Degraded,
    Unreachable,
}

impl Status {
    pub(crate) fn of(response: &Response) -> Self {
        Self::new(response.status(), response.headers().contains_key(AVOID_HEADER))
    }

    pub(crate) fn new(status: StatusCode, asks_to_avoid: bool) -> Self {
        if blames_node(status.as_u16()) || asks_to_avoid {
            Self::Degraded
        } else {
            Self::Up
        }
    }
}

/// Whether a response with this HTTP status marks its node down.
pub(super) fn blames_node(status: u16) -> bool {
    matches!(status, 502..=504 | 507)
}

pub(crate) struct Health {
    pub(super) clients: Vec<Client>,
    /// For each node, aborts its requests that are safe to repeat.
    aborts: Vec<Notify>,
    state: Mutex<State>,
    /// Takes the place of the monitors if there is one client.
    one_address: Arc<OneAddress>,
}

struct State {
    nodes: Vec<Node>,
    /// The node for requests that prefer none. No other has a better status.
    current: usize,
    used_at: Instant,
    /// A node has responded as a standby or a superseded site, which its probes do not show.
    has_other_site: bool,
}

struct Node {
    status: Status,
    /// Requests in flight, without the long polls.
    requests: usize,
    long_polls: usize,
    responded_at: Option<Instant>,
    /// When to probe it unless it responds first. Cancelling a request does not clear this.
    suspect_at: Option<Instant>,
    /// While it is down, when to probe whether it is back.
    recheck_at: Instant,
    recheck_interval: Duration,
    monitor: Option<JoinHandle<()>>,
    probe: Option<WeakShared<monitor::Probe>>,
}

impl Health {
    pub(super) fn new(clients: Vec<Client>, current: usize) -> Arc<Self> {
        let state = State {
            nodes: clients.iter().map(|_| Node::new()).collect(),
            current,
            used_at: Instant::now(),
            has_other_site: false,
        };
        Arc::new(Self {
            aborts: clients.iter().map(|_| Notify::new()).collect(),
            state: Mutex::new(state),
            one_address: Arc::default(),
            clients,
        })
    }

    /// `preferred` if that is up, and otherwise the current node.
    pub(super) fn choose(&self, preferred: Option<usize>) -> usize {
        let state = self.state();
        preferred
            .filter(|node| state.nodes[*node].status == Status::Up)
            .unwrap_or(state.current)
    }

    /// The node `offset` places after the current one if that can serve, and otherwise the current one.
    pub(super) fn choose_after_current(&self, offset: usize) -> usize {
        let state = self.state();
        let node = (state.current + offset) % state.nodes.len();
        let serves = state.nodes[node].status == Status::Up;
        if serves { node } else { state.current }
    }

    pub(super) fn has_other_site(&self) -> bool {
        self.state().has_other_site
    }

    pub(super) fn on_other_site(&self) {
        self.state().has_other_site = true;
    }

    /// Whether the only address may lead to several nodes.
    pub(super) fn is_balanced(&self) -> bool {
        matches!(&self.clients[..], [only] if only.connections.is_cluster() == Some(true))
    }

    /// Whether there are several nodes, and one is up.
    pub(super) fn has_alternative(&self) -> bool {
        self.clients.len() > 1 && self.state().is_any_up()
    }

    pub(super) fn has_just_responded(&self, node: usize) -> bool {
        let responded_at = self.state().nodes[node].responded_at;
        responded_at.is_some_and(|at| at.elapsed() < SILENCE_MAX)
    }

    /// For a failure that only the response's body shows.
    pub(super) fn mark_degraded(&self, node: usize) {
        self.state().mark(node, Status::Degraded);
    }

    /// After a failure at `node`, gives the next node that is no worse a turn.
    pub(super) fn rotate(&self, node: usize) {
        let mut state = self.state();
        if state.current == node {
            state.select_from(node + 1);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_any_up(&self) -> bool {
        self.nodes[self.current].status == Status::Up
    }

    fn select_from(&mut self, first: usize) {
        let count = self.nodes.len();
        let ring = (first..first + count).map(|node| node % count);
        self.current = ring.min_by_key(|node| self.nodes[*node].status).unwrap_or(0);
    }

    fn mark(&mut self, index: usize, status: Status) {
        let node = &mut self.nodes[index];
        if std::mem::replace(&mut node.status, status) == Status::Up && status != Status::Up {
            let now = Instant::now();
            node.recheck_interval = RECHECK_MIN;
            node.recheck_at = now + RECHECK_MIN;
            if node.long_polls > 0 {
                node.suspect_by(now + SILENCE_MAX);
            }
            // The cause may be a silent leader, which must not get this node's requests for long.
            for other in self.nodes.iter_mut().filter(|other| other.status == Status::Up) {
                other.suspect_by(now);
            }
        }
        self.select_from(self.current);
    }
}

impl Node {
    fn new() -> Self {
        Self {
            status: Status::Up,
            requests: 0,
            long_polls: 0,
            responded_at: None,
            suspect_at: None,
            recheck_at: Instant::now(),
            recheck_interval: RECHECK_MIN,
            monitor: None,
            probe: None,
        }
    }

    fn in_flight(&mut self, is_long_poll: bool) -> &mut usize {
        if is_long_poll {
            &mut self.long_polls
        } else {
            &mut self.requests
        }
    }

    fn suspect_by(&mut self, time: Instant) {
        self.suspect_at = Some(self.suspect_at.map_or(time, |earlier| earlier.min(time)));
    }

    fn start_timer(&mut self, now: Instant) {
        if self.requests > 0 {
            self.suspect_by(now + SILENCE_MAX);
        } else if self.long_polls > 0 {
            self.suspect_by(now + LONG_POLL_SILENCE_MAX);
        }
    }

    fn restart_timer(&mut self, now: Instant) {
        self.suspect_at = None;
        self.start_timer(now);
    }
}

/// Ties the requests of a [`Client`] to the health of its node.
#[derive(Clone)]
pub(crate) struct Tracker {
    pub(super) health: Arc<Health>,
    pub(super) node: usize,
    /// Whether its requests are safe to repeat.
    pub(super) may_abort: bool,
}

impl Tracker {
    pub(crate) async fn track(
        &self,
        wait: Duration,
        key: RequestKey<'_>,
        heartbeats: &Notify,
        exchange: impl Future<Output = Result<Answer, ClientError>>,
    ) -> Result<Answer, ClientError> {
        if let [only] = &self.health.clients[..] {
            let started = Instant::now();
            return tokio::select! {
                biased;
                result = exchange => {
                    if result.is_ok() && wait.is_zero() {
                        self.health.one_address.on_response(key, started.elapsed());
                    }
                    result
                }
                () = Box::pin(self.health.one_address.until_stuck(only, wait, key, heartbeats)), if self.may_abort => {
                    Err(ClientError::NoAnswer {
                        url: only.base().to_owned(),
                        reason: MOVED.to_owned(),
                    })
                }
            };
        }
        let aborted = pin!(self.health.aborts[self.node].notified());
        let in_flight = InFlight::begin(self, !wait.is_zero());
        let result = tokio::select! {
            biased;
            result = exchange => result,
            never = self.follow(heartbeats) => match never {},
            () = aborted, if self.may_abort => {
                return Err(ClientError::NoAnswer {
                    url: self.health.clients[self.node].base().to_owned(),
                    reason: "the node failed its health check".to_owned(),
                });
            }
        };
        drop(in_flight);
        let now = Instant::now();
        let mut state = self.health.state();
        if result.is_ok() {
            state.nodes[self.node].responded_at = Some(now);
            state.nodes[self.node].restart_timer(now);
        }
        let status = result.as_ref().map_or(Status::Unreachable, Answer::node_status);
        // While another node is up, only a probe brings this one back.
        if status != Status::Up || !state.is_any_up() {
            state.mark(self.node, status);
        }
        result
    }

    /// Heartbeats put off the probe, unless another request is waiting or the polls should leave the node.
    async fn follow(&self, heartbeats: &Notify) -> Infallible {
        loop {
            heartbeats.notified().await;
            let node = &mut self.health.state().nodes[self.node];
            if node.requests == 0 && node.status == Status::Up {
                node.suspect_at = Some(Instant::now() + HEARTBEAT_LATE);
            }
        }
    }
}

/// Counts a request until it ends or is cancelled.
struct InFlight<'a> {
    tracker: &'a Tracker,
    is_long_poll: bool,
}

impl<'a> InFlight<'a> {
    fn begin(tracker: &'a Tracker, is_long_poll: bool) -> Self {
        let now = Instant::now();
        let mut state = tracker.health.state();
        state.used_at = now;
        *state.nodes[tracker.node].in_flight(is_long_poll) += 1;
        state.nodes[tracker.node].start_timer(now);
        tracker.health.start_monitors(&mut state);
        Self {
            tracker,
            is_long_poll,
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        *self.tracker.health.state().nodes[self.tracker.node].in_flight(self.is_long_poll) -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_poll_is_probed_only_when_its_heartbeats_stop() {
        for addresses in [1, 2] {
            let clients = vec![Client::new("127.0.0.1:0").unwrap(); addresses];
            let tracker = Tracker {
                health: Health::new(clients, 0),
                node: 0,
                may_abort: true,
            };
            let health = &tracker.health;
            let has_probed = || health.state().nodes[0].probe.is_some() || health.one_address.has_probed();
            let heartbeats = Notify::new();
            let poll = async {
                sleep(Duration::from_millis(500)).await;
                for _ in 0..8 {
                    heartbeats.notify_one();
                    sleep(Duration::from_secs(1)).await;
                }
                assert!(!has_probed(), "{addresses} address(es)");
                std::future::pending().await
            };
            let tracked = Box::pin(tracker.track(Duration::from_secs(10), &|| 0, &heartbeats, poll));
            drop(timeout(Duration::from_millis(9_400), tracked).await);
            assert!(has_probed(), "{addresses} address(es)");
        }
    }
}
