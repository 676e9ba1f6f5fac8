//! The clock and the append counter that all Raft groups of a node share.
//!
//! Heartbeats and delayed appends (`pacing.rs`) of all groups wait for the same *tick*, so that they leave in
//! one write per peer. Appends are delayed only while the node is *busy*, which a token bucket decides.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The bucket gains one token per this interval, and an append takes one. The node is busy while it is empty.
const APPEND_EVERY: Duration = Duration::from_millis(5);

/// The bucket's capacity.
const BURST: u32 = 64;

#[derive(Debug)]
pub(crate) struct Cadence {
    /// Ticks are counted from here.
    epoch: Instant,
    /// When the token bucket of appends is full again.
    full_at: Mutex<Instant>,
}

impl Default for Cadence {
    fn default() -> Self {
        let epoch = Instant::now();
        Self {
            epoch,
            full_at: Mutex::new(epoch),
        }
    }
}

impl Cadence {
    /// The first multiple of `interval` after `now`. It is the same for all groups.
    pub(crate) fn next_tick(&self, now: Instant, interval: Duration) -> Instant {
        let since_tick = (now - self.epoch).as_nanos().checked_rem(interval.as_nanos());
        now + (interval - Duration::from_nanos_u128(since_tick.unwrap_or(0)))
    }

    pub(super) fn is_busy(&self, now: Instant) -> bool {
        *self.full_at.lock() > now + APPEND_EVERY * BURST
    }

    pub(super) fn count_append(&self, now: Instant) {
        let mut full_at = self.full_at.lock();
        // The bucket may be overdrawn by a quarter, so that a short pause in a steady load leaves it empty.
        *full_at = ((*full_at).max(now) + APPEND_EVERY).min(now + APPEND_EVERY * BURST * 5 / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_the_same_whenever_they_are_asked_for() {
        let (cadence, ms) = (Cadence::default(), Duration::from_millis);
        for (now, tick) in [(0, 20), (19, 20), (20, 40), (47, 60)] {
            let next = cadence.next_tick(cadence.epoch + ms(now), ms(20));
            assert_eq!(next, cadence.epoch + ms(tick));
        }
    }

    #[test]
    fn node_is_busy_after_a_burst_until_it_pauses() {
        let cadence = Cadence::default();
        let now = cadence.epoch;
        (0..BURST).for_each(|_| cadence.count_append(now));
        assert!(!cadence.is_busy(now));
        (0..10_000).for_each(|_| cadence.count_append(now));
        assert!(cadence.is_busy(now + Duration::from_millis(50)));
        assert!(!cadence.is_busy(now + Duration::from_millis(100)));
    }
}
