//! Which peers respond, and how healthy they report themselves.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::routing::membership::Membership;

/// A peer that has not responded for this long counts as down.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(1_500);

/// After an outage, TCP's backoff can stall a peer's other connections for this long after its pings work.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(4);

/// A node's report on itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Health {
    /// It can lead.
    Healthy = 0,
    /// Its disk is low, files are damaged, or its peers cannot connect to it.
    Impaired = 1,
    /// Its disk is slow.
    Slow = 2,
    /// It can lead partitions, but cannot use the archive, which the catalog's leader writes.
    NoArchive = 3,
    /// It cannot reach a peer that another node reaches.
    CutOff = 4,
}

impl Health {
    /// An unknown value from a later release counts as impaired.
    pub(crate) fn of(byte: u8) -> Self {
        match byte {
            0 => Self::Healthy,
            2 => Self::Slow,
            3 => Self::NoArchive,
            4 => Self::CutOff,
            _ => Self::Impaired,
        }
    }
}

/// What this node has heard from its peers.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// When each peer last answered, and how it was then.
    heard: Mutex<HashMap<u16, (Instant, Health)>>,
    /// When each peer last answered after it had counted as down.
    returned: Mutex<HashMap<u16, Instant>>,
    /// Since when each peer has answered without counting as down.
    up_since: Mutex<HashMap<u16, Instant>>,
    membership: Mutex<Membership>,
    ping_triggers: Mutex<HashMap<u16, Arc<Notify>>>,
}

impl Liveness {
    /// Notifying it brings the next ping of `peer` forward.
    pub(crate) fn ping_trigger(&self, peer: u16) -> Arc<Notify> {
        let mut triggers = self.ping_triggers.lock();
        Arc::clone(triggers.entry(peer).or_default())
    }

    pub(crate) fn heard(&self, peer: u16, health: Health) {
        if self.has_gone_silent(peer) {
            self.returned.lock().insert(peer, Instant::now());
        }
        if !self.answers(peer) {
            self.up_since.lock().insert(peer, Instant::now());
        }
        let mut heard = self.heard.lock();
        heard.insert(peer, (Instant::now(), health));
    }

    fn last(&self, peer: u16) -> Option<(Instant, Health)> {
        let heard = self.heard.lock();
        heard.get(&peer).copied()
    }

    /// Whether this node is a member of the cluster.
    pub(crate) fn membership(&self) -> Membership {
        *self.membership.lock()
    }

    pub(crate) fn set_membership(&self, membership: Membership) {
        *self.membership.lock() = membership;
    }

    /// Whether the peer has responded recently.
    pub(crate) fn answers(&self, peer: u16) -> bool {
        self.answered_within(peer, SILENT_AFTER)
    }

    pub(crate) fn answered_within(&self, peer: u16, limit: Duration) -> bool {
        self.last(peer).is_some_and(|(at, _)| at.elapsed() < limit)
    }

    /// Whether the peer has responded within `limit`, and has been up for [`RECOVERY_TIME`].
    pub(crate) fn is_steady(&self, peer: u16, limit: Duration) -> bool {
        let up_since = self.up_since.lock().get(&peer).copied();
        up_since.is_some_and(|since| since.elapsed() >= RECOVERY_TIME) && self.answered_within(peer, limit)
    }

    /// Whether the peer has responded, but not recently. One that has only just connected is not silent.
    pub(crate) fn has_gone_silent(&self, peer: u16) -> bool {
        self.last(peer)
            .is_some_and(|(at, _)| at.elapsed() >= SILENT_AFTER)
    }

    pub(crate) fn mark_recovered(&self, peer: u16) {
        self.returned.lock().remove(&peer);
    }

    /// Whether the peer counted as down a moment ago, and the connection for requests has yet to respond.
    pub(crate) fn is_recovering(&self, peer: u16) -> bool {
        let returned = self.returned.lock();
        returned.get(&peer).is_some_and(|at| at.elapsed() < RECOVERY_TIME)
    }

    /// What the peer says of itself, if it answers.
    pub(crate) fn health(&self, peer: u16) -> Option<Health> {
        self.last(peer)
            .and_then(|(at, health)| (at.elapsed() < SILENT_AFTER).then_some(health))
    }
}
