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
}

impl Health {
    /// An unknown value from a later release counts as impaired.
    pub(crate) fn of(byte: u8) -> Self {
        match byte {
            0 => Self::Healthy,
            2 => Self::Slow,
            3 => Self::NoArchive,
            _ => Self::Impaired,
        }
    }
}

/// What this node has heard from its peers.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// When each peer last answered, and how it was then.
    heard: Mutex<HashMap<u16, (Instant, Health)>>,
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
        self.last(peer).is_some_and(|(at, _)| at.elapsed() < SILENT_AFTER)
    }

    /// What the peer says of itself, if it answers.
    pub(crate) fn health(&self, peer: u16) -> Option<Health> {
        self.last(peer)
            .and_then(|(at, health)| (at.elapsed() < SILENT_AFTER).then_some(health))
    }
}
