//! The cluster's time of day: the median of the nodes' clocks, which outvotes a single wrong one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use laneway_core::time::WallTime;
use parking_lot::Mutex;

use super::{Clock, ClockOffset, SETTLE_MAX_US, WARN_OFFSET_US};

/// Clocks this close count as equal, because a reading over the network is no more precise. In µs.
const AGREE_WITHIN_US: i64 = 1_000_000;

/// A slower response is ignored, because it says too little about when the peer read its clock. In µs.
const ROUND_TRIP_MAX_US: u64 = 500_000;

/// This node's clock, corrected by those of its peers. See `docs/internals/time.md`.
///
/// It uses its own wall clock while that is within a second of the median, and the median otherwise. Of two
/// middle values it takes the earlier, because stamps can catch up but never go back. A peer's last report
/// stays valid while that peer is down.
#[derive(Debug)]
pub struct ClusterClock {
    own: Arc<dyn Clock>,
    /// The monotonic time at the start.
    started: u64,
    others: AtomicUsize,
    /// Each peer's wall clock minus this node's monotonic clock, in µs. A local clock step cannot affect it.
    offsets: Mutex<BTreeMap<u16, i64>>,
    /// The median's offset from the monotonic clock while this node's wall clock is outvoted, else 0. An
    /// offset from the wall clock would briefly count twice when that clock is corrected.
    median_offset: AtomicI64,
    /// The cluster time's offset from the monotonic clock when a peer last reported, or 0 if none has.
    latest_offset: AtomicI64,
    /// The cluster time's offset from the monotonic clock when it first settled, so without later steps.
    first_offset: OnceLock<i64>,
    settled: AtomicBool,
    warned: AtomicBool,
    /// Added after the clocks were compared, so that no guard takes it for a wrong clock.
    moved_us: Arc<AtomicU64>,
}

impl ClusterClock {
    /// `others` is the number of peers.
    pub(crate) fn new(own: Arc<dyn Clock>, others: usize) -> Self {
        Self {
            started: own.monotonic_us(),
            own,
            others: others.into(),
            offsets: Mutex::default(),
            median_offset: AtomicI64::new(0),
            latest_offset: AtomicI64::new(0),
            first_offset: OnceLock::new(),
            settled: AtomicBool::new(others == 0),
            warned: AtomicBool::new(false),
            moved_us: Arc::default(),
        }
    }

    /// Follows the offset of `laneway dev`.
    pub(crate) fn moved_by(mut self, offset_us: &Arc<AtomicU64>) -> Self {
        self.moved_us = Arc::clone(offset_us);
        self
    }

    /// The cluster's nodes changed: only the clocks of `peers` count from now on.
    pub fn set_peers(&self, peers: &[u16]) {
        let mut offsets = self.offsets.lock();
        offsets.retain(|peer, _| peers.contains(peer));
        self.others.store(peers.len(), Ordering::Relaxed);
    }

    /// This node's uncorrected wall clock, which it reports to its peers.
    pub fn own_wall_us(&self) -> u64 {
        self.own.wall_us()
    }

    /// Like `wall_us`, but follows a step of this node's clock only once a peer's next report has shown that
    /// the step is not outvoted.
    pub fn compared_us(&self) -> u64 {
        let offset = self.latest_offset.load(Ordering::Acquire);
        if offset == 0 || self.others.load(Ordering::Relaxed) == 0 {
            return self.wall_us();
        }
        let wall_us = self.own.monotonic_us().saturating_add_signed(offset);
        wall_us.saturating_add(self.moved_us.load(Ordering::Relaxed))
    }

    /// How a leader's present wall time differs from this clock. A clock that is not settled may be wrong, so
    /// it does not count as ahead.
    pub fn offset_of(&self, wall: WallTime) -> ClockOffset {
        let mut clock = WallTime(self.compared_us());
        if !self.is_settled() {
            clock = clock.min(wall);
        }
        ClockOffset { wall, clock }
    }

    /// Whether every peer has reported its clock.
    pub fn has_heard_all(&self) -> bool {
        let offsets = self.offsets.lock();
        offsets.len() >= self.others.load(Ordering::Relaxed)
    }

    /// Records a peer's wall clock from a fresh response. `asked` is the request's monotonic time.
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
        let mut offsets = self.offsets.lock();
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
        // In an outage no quorum responds. A leader that waited for one might step down before catching up.
        let has_waited = now.saturating_sub(self.started) > SETTLE_MAX_US;
        let settled = offsets.len() >= self.others.load(Ordering::Relaxed) || agree && (quorum || has_waited);
        let median_offset = if correction == 0 {
            0
        } else {
            own.saturating_add(correction)
        };
        self.median_offset.store(median_offset, Ordering::Release);
        self.latest_offset
            .store(own.saturating_add(correction), Ordering::Release);
        self.settled.store(settled, Ordering::Release);
        // Until it is settled, it is unknown which of two differing clocks is wrong.
        if settled {
            self.first_offset.get_or_init(|| own.saturating_add(correction));
            self.warn(correction);
        }
    }

    fn warn(&self, correction: i64) {
        let off = correction.unsigned_abs();
        if off <= WARN_OFFSET_US {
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
        let wall_us = match self.median_offset.load(Ordering::Acquire) {
            0 => self.own.wall_us(),
            offset => self.own.monotonic_us().saturating_add_signed(offset),
        };
        wall_us.saturating_add(self.moved_us.load(Ordering::Relaxed))
    }

    // A new leader's estimate of its predecessor's time lags by the delay of the entries. That is no clock
    // step, and slewing it away would end delays early and deliver scheduled messages late.
    fn confirmed_us(&self) -> u64 {
        if self.moved_us.load(Ordering::Relaxed) > 0 {
            return self.wall_us();
        }
        let now = self.own.monotonic_us();
        let agreed = self
            .first_offset
            .get()
            .map_or(0, |offset| now.saturating_add_signed(*offset));
        self.own.confirmed_us().max(agreed)
    }

    fn unconfirmed_us(&self) -> Option<u64> {
        self.own.unconfirmed_us()
    }

    fn is_settled(&self) -> bool {
        self.settled.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::ManualClock;
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    /// A node whose clock shows `own`, and whose peers have reported `heard`.
    fn clock(own: u64, others: usize, heard: &[u64]) -> ClusterClock {
        let manual = ManualClock::default();
        manual.set(5_000_000, own);
        let clock = ClusterClock::new(Arc::new(manual), others);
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
        let manual = ManualClock::default();
        manual.set(5_000_000, 10 * HOUR);
        let manual = Arc::new(manual);
        let clock = ClusterClock::new(Arc::<ManualClock>::clone(&manual), 2);
        for peer in [2, 3] {
            clock.heard(peer, 10 * HOUR, 5_000_000);
        }
        manual.set(6_000_000, 9 * HOUR);
        clock.heard(2, 10 * HOUR + 1_000_000, 6_000_000);
        assert_eq!(clock.wall_us(), 10 * HOUR + 1_000_000);
        manual.set(6_000_000, 10 * HOUR + 1_000_000);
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
            let manual = Arc::new(ManualClock::default());
            let clock = ClusterClock::new(Arc::<ManualClock>::clone(&manual), 3);
            manual.set(SETTLE_MAX_US + 1, 10 * HOUR);
            clock.heard(2, other, SETTLE_MAX_US + 1);
            assert_eq!(clock.is_settled(), is_settled);
        }
    }

    #[test]
    fn half_of_the_round_trip_is_taken_off_and_slow_answers_do_not_count() {
        let manual = ManualClock::default();
        manual.set(5_400_000, 10 * HOUR + 400_000);
        let clock = ClusterClock::new(Arc::new(manual), 1);
        clock.heard(2, 8 * HOUR + 200_000, 5_000_000);
        assert_eq!(clock.wall_us(), 8 * HOUR + 400_000);
        clock.heard(2, 5 * HOUR, 4_800_000);
        assert_eq!(clock.wall_us(), 8 * HOUR + 400_000);
    }
}
