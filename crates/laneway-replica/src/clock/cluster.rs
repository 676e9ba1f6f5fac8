//! The time of day that the nodes of a cluster agree on: one wrong clock among them is outvoted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::{CLOCK_OFF_MAX_US, Clock, SETTLE_MAX_US};

/// Clocks that are no further apart agree: what is asked over a network is not known any better. In µs.
const AGREE_WITHIN_US: i64 = 1_000_000;

/// An answer that took longer says too little about when the peer read its clock. In µs.
const ROUND_TRIP_MAX_US: u64 = 500_000;

/// The machine's clocks, and what the other nodes said of theirs.
///
/// The wall clock of this machine counts while it is within a second of the median of all nodes' clocks, and the median otherwise;
/// of two that disagree, the earlier one: stamps never go back, so what is too early is mended at once when it is found out.
/// What a node that is gone said last stays, and stays right when the own clock is set.
#[derive(Debug)]
pub struct ClusterClock {
    own: Arc<dyn Clock>,
    /// The own monotonic time at the start.
    started: u64,
    others: AtomicUsize,
    /// How far each other node's wall clock is ahead of the own monotonic one, which nobody sets, in µs.
    offsets: Mutex<BTreeMap<u16, i64>>,
    /// The median's offset from the monotonic clock while the own wall clock is outvoted, else 0. An offset from the wall
    /// clock would be applied twice for a moment when that clock is corrected.
    median_offset: AtomicI64,
    /// The agreed time's offset from the monotonic clock when it was first known, so without later clock steps.
    first_offset: OnceLock<i64>,
    settled: AtomicBool,
    warned: AtomicBool,
}

impl ClusterClock {
    /// Of a cluster with so many other nodes.
    pub(crate) fn new(own: Arc<dyn Clock>, others: usize) -> Self {
        Self {
            started: own.monotonic_us(),
            own,
            others: others.into(),
            offsets: Mutex::default(),
            median_offset: AtomicI64::new(0),
            first_offset: OnceLock::new(),
            settled: AtomicBool::new(others == 0),
            warned: AtomicBool::new(false),
        }
    }

    /// The cluster's nodes changed: only the clocks of `peers` count from now on.
    pub fn set_peers(&self, peers: &[u16]) {
        let mut offsets = self.offsets.lock().unwrap_or_else(PoisonError::into_inner);
        offsets.retain(|peer, _| peers.contains(peer));
        self.others.store(peers.len(), Ordering::Relaxed);
    }

    /// What this machine believes, whatever the others say: it is for them to compare.
    pub fn own_wall_us(&self) -> u64 {
        self.own.wall_us()
    }

    /// Whether every other node has said what its clock shows.
    pub fn has_heard_all(&self) -> bool {
        let offsets = self.offsets.lock().unwrap_or_else(PoisonError::into_inner);
        offsets.len() >= self.others.load(Ordering::Relaxed)
    }

    /// A peer that was asked at `asked`, by the own monotonic clock, answered just now that its wall clock shows `wall_us`.
    pub fn heard(&self, peer: u16, wall_us: u64, asked: u64) {
        let now = self.own.monotonic_us();
        let round_trip = now.saturating_sub(asked);
        if round_trip > ROUND_TRIP_MAX_US {
            return;
        }
        let offset = |wall: u64, monotonic: u64| i64::try_from(i128::from(wall) - i128::from(monotonic));
        let (Ok(own), Ok(other)) = (
            offset(self.own.wall_us(), now),
            offset(wall_us, now - round_trip / 2),
        ) else {
            return;
        };
        let mut offsets = self.offsets.lock().unwrap_or_else(PoisonError::into_inner);
        offsets.insert(peer, other);
        let others = offsets.values().map(|other| other.saturating_sub(own));
        let mut clocks: Vec<i64> = others.chain([0]).collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        let correction = if median.abs() <= AGREE_WITHIN_US {
            0
        } else {
            median
        };
        let agree = clocks[clocks.len() - 1] - clocks[0] <= AGREE_WITHIN_US;
        let quorum = clocks.len() > self.others.load(Ordering::Relaxed).div_ceil(2);
        // During an outage no quorum responds. A leader that waited for one could hand over before its stamps have caught up.
        let has_waited = now.saturating_sub(self.started) > SETTLE_MAX_US;
        let settled = offsets.len() >= self.others.load(Ordering::Relaxed) || agree && (quorum || has_waited);
        let median_offset = if correction == 0 {
            0
        } else {
            own.saturating_add(correction)
        };
        self.median_offset.store(median_offset, Ordering::Release);
        self.settled.store(settled, Ordering::Release);
        // Of two clocks that disagree nobody knows which one is wrong.
        if settled {
            self.first_offset.get_or_init(|| own.saturating_add(correction));
            self.warn(correction);
        }
    }

    fn warn(&self, correction: i64) {
        let off = correction.unsigned_abs();
        if off <= CLOCK_OFF_MAX_US {
            self.warned.store(false, Ordering::Relaxed);
        } else if !self.warned.swap(true, Ordering::Relaxed) {
            let direction = if correction < 0 { "ahead" } else { "behind" };
            tracing::warn!(
                seconds = off / 1_000_000,
                direction,
                "the machine's clock is off from those of the other nodes; timestamps follow the median: check the clock"
            );
        }
    }
}

impl Clock for ClusterClock {
    fn monotonic_us(&self) -> u64 {
        self.own.monotonic_us()
    }

    fn wall_us(&self) -> u64 {
        match self.median_offset.load(Ordering::Acquire) {
            0 => self.own.wall_us(),
            offset => self.own.monotonic_us().saturating_add_signed(offset),
        }
    }

    // A new leader's estimate of its predecessor's time lags by however late the entries reached it. That is no clock step,
    // and catching up slowly would end delays early and deliver scheduled messages late.
    fn confirmed_us(&self) -> u64 {
        let now = self.own.monotonic_us();
        let agreed = self
            .first_offset
            .get()
            .map_or(0, |offset| now.saturating_add_signed(*offset));
        self.own.confirmed_us().max(agreed)
    }

    fn is_settled(&self) -> bool {
        self.settled.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::HandClock;
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    /// A node whose clock shows `own`, and what the others' show.
    fn clock(own: u64, others: usize, heard: &[u64]) -> ClusterClock {
        let hand = HandClock::default();
        hand.set(5_000_000, own);
        let clock = ClusterClock::new(Arc::new(hand), others);
        for (peer, wall) in (2..).zip(heard) {
            clock.heard(peer, *wall, 5_000_000);
        }
        clock
    }

    #[test]
    fn wrong_clock_among_three_is_outvoted_wherever_it_is() {
        for wrong in [9 * HOUR, 11 * HOUR, 34 * HOUR, 0] {
            for clocks in [
                [wrong, 10 * HOUR, 10 * HOUR],
                [10 * HOUR, wrong, 10 * HOUR],
                [10 * HOUR, 10 * HOUR, wrong],
            ] {
                let clock = clock(clocks[0], 2, &clocks[1..]);
                assert_eq!(clock.wall_us(), 10 * HOUR, "{clocks:?}");
                assert!(clock.is_settled() && clock.has_heard_all());
            }
        }
    }

    #[test]
    fn clock_that_is_set_is_outvoted_though_one_of_the_others_is_gone() {
        let hand = HandClock::default();
        hand.set(5_000_000, 10 * HOUR);
        let hand = Arc::new(hand);
        let clock = ClusterClock::new(Arc::<HandClock>::clone(&hand), 2);
        for peer in [2, 3] {
            clock.heard(peer, 10 * HOUR, 5_000_000);
        }
        hand.set(6_000_000, 9 * HOUR);
        clock.heard(2, 10 * HOUR + 1_000_000, 6_000_000);
        assert_eq!(clock.wall_us(), 10 * HOUR + 1_000_000);
        hand.set(6_000_000, 10 * HOUR + 1_000_000);
        assert_eq!(
            clock.wall_us(),
            10 * HOUR + 1_000_000,
            "correcting it does not overshoot"
        );
    }

    #[test]
    fn clocks_that_agree_are_left_alone() {
        let clock = clock(10 * HOUR, 2, &[10 * HOUR + 900_000, 10 * HOUR + 950_000]);
        assert_eq!(clock.wall_us(), 10 * HOUR);
    }

    #[test]
    fn of_two_that_disagree_the_earlier_counts_and_nothing_is_settled() {
        for (own, other) in [(9 * HOUR, 10 * HOUR), (10 * HOUR, 9 * HOUR)] {
            let clock = clock(own, 2, &[other]);
            assert_eq!(clock.wall_us(), 9 * HOUR);
            assert!(!clock.is_settled());
            assert!(!clock.warned.load(Ordering::Relaxed), "it may be the other");
        }
    }

    #[test]
    fn only_the_wrong_clock_of_three_is_warned_of() {
        let warned = |clocks: [u64; 3]| clock(clocks[0], 2, &clocks[1..]).warned.load(Ordering::Relaxed);
        assert!(warned([9 * HOUR, 10 * HOUR, 10 * HOUR]));
        assert!(warned([11 * HOUR, 10 * HOUR, 10 * HOUR]));
        assert!(!warned([10 * HOUR, 9 * HOUR, 10 * HOUR]));
        assert!(!warned([10 * HOUR, 10 * HOUR, 11 * HOUR]));
    }

    #[test]
    fn quorum_that_agrees_is_enough() {
        assert!(clock(10 * HOUR, 0, &[]).is_settled());
        assert!(!clock(10 * HOUR, 2, &[]).is_settled());
        assert!(clock(10 * HOUR, 2, &[10 * HOUR]).is_settled());
        assert!(!clock(10 * HOUR, 4, &[10 * HOUR]).is_settled());
        assert!(!clock(10 * HOUR, 2, &[10 * HOUR]).has_heard_all());
    }

    #[test]
    fn minority_that_agrees_is_enough_after_a_wait() {
        for (other, is_settled) in [(10 * HOUR, true), (11 * HOUR, false)] {
            let hand = Arc::new(HandClock::default());
            let clock = ClusterClock::new(Arc::<HandClock>::clone(&hand), 3);
            hand.set(SETTLE_MAX_US + 1, 10 * HOUR);
            clock.heard(2, other, SETTLE_MAX_US + 1);
            assert_eq!(clock.is_settled(), is_settled);
        }
    }

    #[test]
    fn half_of_the_round_trip_is_taken_off_and_slow_answers_do_not_count() {
        let hand = HandClock::default();
        hand.set(5_400_000, 10 * HOUR + 400_000);
        let clock = ClusterClock::new(Arc::new(hand), 1);
        clock.heard(2, 8 * HOUR + 200_000, 5_000_000);
        assert_eq!(clock.wall_us(), 8 * HOUR + 400_000);
        clock.heard(2, 5 * HOUR, 4_800_000);
        assert_eq!(clock.wall_us(), 8 * HOUR + 400_000);
    }
}
