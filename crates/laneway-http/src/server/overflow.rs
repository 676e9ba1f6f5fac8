//! Connections beyond `connections_max`, or beyond the memory for connections.
//!
//! Leaving them in the listener's queue would make a busy node look dead to its supervisor. So they are
//! accepted: a probe or a scrape is answered at once, and any other request waits a few seconds for a free
//! connection.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::slot::Slot;

/// How long a connection is safe from eviction by a newer one.
const GRACE: Duration = Duration::from_millis(250);

const WARNING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Overflow {
    /// Oldest first.
    connections: VecDeque<(Instant, Weak<Slot>)>,
    capacity: usize,
    warned: Option<Instant>,
}

impl Overflow {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            connections: VecDeque::new(),
            capacity: capacity.max(1),
            warned: None,
        }
    }

    /// Evicts a connection if none is free, so that silent and waiting clients cannot keep probes out. Cancel
    /// safe.
    pub(super) async fn make_room(&mut self) {
        while self.is_full() {
            let is_served = |slot: &Weak<Slot>| slot.upgrade().is_some_and(|slot| slot.is_served());
            let unserved = self.connections.iter().position(|(_, slot)| !is_served(slot));
            let oldest = unserved.unwrap_or(0);
            let (accepted, slot) = &self.connections[oldest];
            if accepted.elapsed() < GRACE {
                sleep_until(*accepted + GRACE).await;
                continue;
            }
            if let Some(slot) = slot.upgrade() {
                slot.evict();
            }
            self.connections.remove(oldest);
        }
    }

    fn is_full(&mut self) -> bool {
        if self.connections.len() >= self.capacity {
            let is_overflow = |slot: &Weak<Slot>| slot.upgrade().is_some_and(|slot| !slot.is_admitted());
            self.connections.retain(|(_, slot)| is_overflow(slot));
        }
        self.connections.len() >= self.capacity
    }

    pub(super) fn add(&mut self, slot: &Arc<Slot>, connections_max: usize) {
        let now = Instant::now();
        self.connections.push_back((now, Arc::downgrade(slot)));
        if self.warned.is_some_and(|warned| now < warned + WARNING_INTERVAL) {
            return;
        }
        self.warned = Some(now);
        if slot.fits_memory() {
            warn!(
                connections_max,
                "too many connections, rejecting new ones: look for a client that leaks them, or raise http.connections_max"
            );
        } else {
            warn!(
                "no memory for more connections: look for a client that leaks them, or raise memory_bytes_max"
            );
        }
    }
}
