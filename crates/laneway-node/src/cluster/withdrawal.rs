//! Takes a node that cannot serve out of service, and lets others take the groups that it leads.
//!
//! A node cannot tell its own fault from a slow cluster. So once a fault has lasted, its pings ask the peers
//! whether they serve, and it *withdraws* only while one does. A peer with a fault of its own says no, so the
//! node whose fault began last stays in service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use laneway_raft::{Group, node_number};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::advice::Avoid;
use super::ping::PING_INTERVAL;
use crate::routing::liveness::Health;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// By then, every peer that shares a fault has noticed it too.
const ASK_AFTER: Duration = Duration::from_millis(500);

/// A shorter wait for the disk is no fault, however short the election timeout is.
const STALL_MIN: Duration = Duration::from_millis(600);

/// How long the cluster counts as slow after pings were late.
const SLOW_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Withdrawal {
    fault: Mutex<Option<Fault>>,
    slow_until: Mutex<Option<Instant>>,
    /// Why the node is withdrawn, if it is.
    pub(crate) cause: watch::Sender<Option<Avoid>>,
    /// Whether there is a cause. Every request reads this.
    pub(crate) is_active: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Fault {
    kind: Avoid,
    ask_from: Instant,
    /// The peers that have served during this fault, and whether each still did at its last ping.
    serving: BTreeMap<u16, bool>,
}

impl Withdrawal {
    pub(super) fn record_late_pings(&self) {
        *self.slow_until.lock() = Some(Instant::now() + SLOW_FOR);
    }

    /// Whether peers respond, but late. Silence and elections are then no sign of one node's fault.
    pub(super) fn is_cluster_slow(&self) -> bool {
        *self.slow_until.lock() > Some(Instant::now())
    }

    /// Whether a ping that is sent `now` should ask if the peer serves.
    pub(super) fn should_ask(&self, now: Instant) -> bool {
        self.fault
            .lock()
            .as_ref()
            .is_some_and(|fault| now >= fault.ask_from)
    }

    /// Records the response to a ping that was `sent` then.
    pub(super) fn record(&self, peer: u16, sent: Instant, serves: bool) {
        if let Some(fault) = &mut *self.fault.lock()
            && sent >= fault.ask_from
            && (serves || fault.serving.contains_key(&peer))
        {
            fault.serving.insert(peer, serves);
        }
    }

    /// Records the current fault, and returns its [`Fault::serving`].
    fn observe(&self, kind: Option<Avoid>) -> BTreeMap<u16, bool> {
        let mut fault = self.fault.lock();
        if fault.as_ref().map(|fault| fault.kind) != kind {
            *fault = kind.map(|kind| Fault {
                kind,
                ask_from: Instant::now() + ASK_AFTER,
                serving: BTreeMap::new(),
            });
        }
        fault
            .as_ref()
            .map(|fault| fault.serving.clone())
            .unwrap_or_default()
    }

    fn publish(&self, cause: Option<Avoid>) {
        self.is_active.store(cause.is_some(), Ordering::Relaxed);
        if self
            .cause
            .send_if_modified(|known| std::mem::replace(known, cause) != cause)
        {
            match cause {
                Some(cause) => tracing::info!(?cause, "this node cannot serve, and closes its connections"),
                None => tracing::info!("this node no longer closes its connections"),
            }
        }
    }

    /// The reason for the readiness probes. They report a missing quorum by themselves.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        match (*self.cause.borrow())? {
            Avoid::DiskStalled => Some("this node's disk has stalled, while another node's works"),
            Avoid::LeaderUnreachable => Some("this node cannot reach a leader that another node reaches"),
            Avoid::NoQuorum | Avoid::DiskFull => None,
        }
    }
}

impl Cluster {
    /// Whether this node can take the clients of another.
    pub(super) fn serves_all(&self) -> bool {
        let has_fault = self.withdrawal.fault.lock().is_some();
        !has_fault
            && !self.withdrawal.is_cluster_slow()
            && matches!(
                self.health(),
                Health::Healthy | Health::NoArchive | Health::CutOff
            )
            && self.own_problems(Duration::ZERO).is_empty()
    }

    /// Runs until the task is aborted. It awaits neither the disk nor a peer, because either may hang.
    pub(super) async fn watch_faults(&self) {
        let (withdrawal, liveness) = (&self.withdrawal, &self.router.liveness);
        // An earlier run of this task may have left a group yielding.
        let mut had_fault = true;
        loop {
            sleep(CHECK_INTERVAL).await;
            let fault = self.fault().filter(|_| !withdrawal.is_cluster_slow());
            let serving = withdrawal.observe(fault);
            let has_substitute = serving
                .iter()
                .any(|(peer, serves)| *serves && liveness.answers(*peer));
            // A node that is cut off can ask nobody, but it already fails its probe.
            let serves_nothing = fault == Some(Avoid::NoQuorum)
                && withdrawal.should_ask(Instant::now())
                && !self.own_problems(Duration::ZERO).is_empty();
            withdrawal.publish(fault.filter(|_| has_substitute || serves_nothing));

            let is_stalled = fault == Some(Avoid::DiskStalled);
            if is_stalled {
                // Its replicas cannot save a vote, so only pings tell it of the new leaders.
                serving
                    .keys()
                    .for_each(|peer| liveness.ping_trigger(*peer).notify_one());
            }
            if fault.is_some() || had_fault {
                for group in self.replicas.groups() {
                    let should_yield = fault.is_some()
                        && (is_stalled && has_majority(&group, |node| serving.contains_key(&node))
                            || self.is_deaf(&group));
                    group.set_yielding(should_yield && group.leadership().is_self);
                }
            }
            had_fault = fault.is_some();
        }
    }

    fn fault(&self) -> Option<Avoid> {
        if self.disk_latency.current_wait() >= STALL_MIN.max(self.router.quorum_lost_after / 2) {
            return Some(Avoid::DiskStalled);
        }
        self.network_problem(self.router.peers.as_ref()?)
    }

    /// Whether this leader hears no quorum. Followers with slow disks still respond to pings.
    fn is_deaf(&self, group: &Group) -> bool {
        let limit = self.router.quorum_lost_after;
        let silence = limit.max(PING_INTERVAL * 2);
        let responds = |node| self.is_node(node) || self.router.liveness.answered_within(node, silence);
        group.metrics().since_quorum.is_none_or(|since| since > limit) && !has_majority(group, responds)
    }
}

fn has_majority(group: &Group, counts: impl Fn(u16) -> bool) -> bool {
    let voters = group.members().voters;
    voters.iter().filter(|voter| counts(node_number(**voter))).count() > voters.len() / 2
}
