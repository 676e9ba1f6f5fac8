//! Which peers respond, and how healthy they report themselves.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::routing::membership::Part;

/// A peer that has not answered for so long does not run, as far as requests are concerned.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(1_500);

/// What a node can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Fitness {
    /// All that a leader must.
    Whole = 0,
    /// Its disk is low, files are damaged, or its peers cannot connect to it.
    Impaired = 1,
    /// Its disk is slow.
    Slow = 2,
}

impl Fitness {
    /// What a later version may say besides is no praise.
    pub(crate) fn of(byte: u8) -> Self {
        match byte {
            0 => Self::Whole,
            2 => Self::Slow,
            _ => Self::Impaired,
        }
    }
}

/// What the others tell.
#[derive(Debug, Default)]
pub(crate) struct Pulses {
    /// When each peer last answered, and how it was then.
    heard: Mutex<HashMap<u16, (Instant, Fitness)>>,
    part: Mutex<Part>,
    ping_triggers: Mutex<HashMap<u16, Arc<Notify>>>,
}

impl Pulses {
    /// Notifying it brings the next ping of `peer` forward.
    pub(crate) fn ping_trigger(&self, peer: u16) -> Arc<Notify> {
        let mut triggers = self.ping_triggers.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(triggers.entry(peer).or_default())
    }

    pub(crate) fn heard(&self, peer: u16, fitness: Fitness) {
        let mut heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        heard.insert(peer, (Instant::now(), fitness));
    }

    fn last(&self, peer: u16) -> Option<(Instant, Fitness)> {
        let heard = self.heard.lock().unwrap_or_else(PoisonError::into_inner);
        heard.get(&peer).copied()
    }

    /// What part this node has in the cluster.
    pub(crate) fn part(&self) -> Part {
        *self.part.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_part(&self, part: Part) {
        *self.part.lock().unwrap_or_else(PoisonError::into_inner) = part;
    }

    /// Whether the peer has answered of late.
    pub(crate) fn answers(&self, peer: u16) -> bool {
        self.last(peer).is_some_and(|(at, _)| at.elapsed() < SILENT_AFTER)
    }

    /// What the peer says of itself, if it answers.
    pub(crate) fn fitness(&self, peer: u16) -> Option<Fitness> {
        self.last(peer)
            .and_then(|(at, fitness)| (at.elapsed() < SILENT_AFTER).then_some(fitness))
    }
}
