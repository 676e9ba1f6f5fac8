//! The [`Clock`] trait, and how a leader derives each entry's *stamps* from it: the wall time, and a
//! monotonic lease time. Replicas read only those, so they agree on the time. See `docs/internals/time.md`.

mod cluster;
mod offset;
mod platform;

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use laneway_core::time::{LeaseTime, Stamps, WallTime};

pub use cluster::ClusterClock;
pub use offset::ClockOffset;

/// Wall stamps gain or lose at most one part in this many against the monotonic clock.
const SLEW_DIVISOR: u64 = 20;

/// How long a measured skew stays valid for lease time, in µs.
const SKEW_WINDOW_US: u64 = 10_000_000;

/// A warning is logged when a clock is off by more than this, in µs.
const WARN_OFFSET_US: u64 = 60_000_000;

/// The longest wait for the cluster clock to settle, in µs.
const SETTLE_MAX_US: u64 = 2_000_000;

/// A node's source of time. The simulation replaces it, so stamps must come from no other clock.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Microseconds on a clock that never goes back and is unrelated to the time of day.
    fn monotonic_us(&self) -> u64;
    /// Microseconds since 1970 UTC, as the machine or the cluster believes; may jump.
    fn wall_us(&self) -> u64;
    /// Whether enough peers have reported their clocks. Until then, stamps should not jump to the wall clock.
    fn is_settled(&self) -> bool {
        true
    }
    /// The time that an operator or the peers confirmed, plus the monotonic time since; 0 if there is none.
    /// Stamps catch up with it at once.
    fn confirmed_us(&self) -> u64 {
        0
    }
    /// The system clock, while `wall_us` ignores a jump of it.
    fn unconfirmed_us(&self) -> Option<u64> {
        None
    }
}

/// The operating system's clocks.
#[derive(Debug)]
pub(crate) struct SystemClock {
    started: platform::Stopwatch,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self {
            started: platform::Stopwatch::start(),
        }
    }
}

impl Clock for SystemClock {
    fn monotonic_us(&self) -> u64 {
        micros(self.started.elapsed())
    }

    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    fn wall_us(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, micros)
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Makes the stamps of one Raft group's entries.
///
/// Lease time is anchored on becoming leader, and then follows only the monotonic clock. A follower tracks
/// the leader's [`Skew`], so that it can continue from there without getting ahead. Wall time slews towards
/// the wall clock, also across a change of leader, so that one node with a wrong clock causes no jump.
#[derive(Debug, Default)]
pub(crate) struct TimeKeeper {
    leader: Option<LeaderClock>,
    /// The skew of the last leader that this replica followed.
    skew: Option<Skew>,
    /// This node's monotonic time when the last entry of that leader arrived.
    heard: u64,
    /// This replica's clock when it last stopped leading.
    former: Option<LeaderClock>,
}

/// A leader's stamps minus this node's monotonic clock, in µs. Delays lower it, so the largest is kept.
#[derive(Clone, Copy, Debug)]
struct Skew {
    term: u64,
    lease: i128,
    wall: i128,
    /// This node's monotonic time when it was measured.
    at: u64,
}

#[derive(Debug)]
struct LeaderClock {
    lease_anchor: u64,
    mono_anchor: u64,
    last: Stamps,
    /// This node's monotonic time at `last`.
    last_mono: u64,
    /// The next stamp may jump forward to the wall clock.
    may_jump: bool,
    warned: bool,
}

impl LeaderClock {
    /// The next wall stamp. It slews within 5 % of the monotonic clock's rate, so that a clock step neither
    /// releases all delayed work at once nor stalls it.
    fn wall(&self, clock: &dyn Clock, mono: u64, wall: u64) -> WallTime {
        let last = self.last.wall.0;
        let elapsed = mono.saturating_sub(self.last_mono);
        let slowest = last
            .saturating_add(elapsed - elapsed / SLEW_DIVISOR)
            .max(last.saturating_add(1));
        let fastest = if self.can_jump_now(clock, mono) {
            u64::MAX
        } else {
            last.saturating_add(elapsed + elapsed / SLEW_DIVISOR)
        };
        WallTime(wall.min(fastest.max(clock.confirmed_us())).max(slowest))
    }

    /// The stamps of an entry that is made when the clocks show `mono` and `wall`.
    fn stamps(&self, clock: &dyn Clock, mono: u64, wall: u64) -> Stamps {
        let lease = self
            .lease_anchor
            .saturating_add(mono.saturating_sub(self.mono_anchor))
            .max(self.last.lease.0);
        Stamps {
            lease: LeaseTime(lease),
            wall: self.wall(clock, mono, wall),
        }
    }

    /// Whether wall time may jump forward now. A log without stamps need not wait for the clock to settle.
    fn can_jump_now(&self, clock: &dyn Clock, mono: u64) -> bool {
        let waited = mono.saturating_sub(self.mono_anchor);
        self.may_jump && (clock.is_settled() || waited > SETTLE_MAX_US || self.last.wall.0 == 0)
    }
}

impl TimeKeeper {
    /// Measures the skew from an entry that the leader of `term` has just stamped. Do not pass a replayed
    /// entry: it would seem that no time has passed since.
    pub(crate) fn observe(&mut self, clock: &dyn Clock, term: u64, stamps: Stamps) {
        let mono = clock.monotonic_us();
        self.heard = mono;
        let now = Skew {
            term,
            lease: i128::from(stamps.lease.0) - i128::from(mono),
            wall: i128::from(stamps.wall.0) - i128::from(mono),
            at: mono,
        };
        match self.skew {
            // Compare only within a term: a new leader may run behind, and its leases must not end early.
            Some(best)
                if best.term == term
                    && best.lease >= now.lease
                    && mono.saturating_sub(best.at) < SKEW_WINDOW_US => {}
            _ => self.skew = Some(now),
        }
    }

    /// Takes account of an entry of unknown age, which can only lower the skew.
    ///
    /// Its leader may have started behind the lease time of an earlier one. Continuing from the earlier
    /// leader's skew would end this entry's leases early.
    pub(crate) fn observe_late(&mut self, clock: &dyn Clock, term: u64, stamps: Stamps) {
        if let Some(skew) = self.skew.as_mut().filter(|skew| skew.term < term) {
            let lease = i128::from(stamps.lease.0) - i128::from(clock.monotonic_us());
            skew.lease = skew.lease.min(lease);
        }
    }

    /// Starts stamping entries after `last`, the stamps of the newest applied entry.
    ///
    /// Without a skew, lease time continues from `last`, so downtime does not count, and wall time may jump.
    pub(crate) fn become_leader(&mut self, clock: &dyn Clock, last: Stamps) {
        let mono = clock.monotonic_us();
        let continued = |skew: i128| u64::try_from(skew + i128::from(mono)).unwrap_or(0);
        let recent = self
            .skew
            .filter(|_| mono.saturating_sub(self.heard) < SKEW_WINDOW_US);
        // A leader that is elected again has no skew from its own entries, but knows the age of the last.
        let former = self.former.take().filter(|former| former.last == last);
        let lease = match former.map(|former| mono.saturating_sub(former.last_mono)) {
            Some(age) if age < SKEW_WINDOW_US && recent.is_none() => last.lease.0.saturating_add(age),
            _ => recent.map_or(0, |skew| continued(skew.lease)),
        };
        let wall = self.skew.map(|skew| continued(skew.wall));
        self.leader = Some(LeaderClock {
            lease_anchor: lease.max(last.lease.0),
            mono_anchor: mono,
            last: Stamps {
                wall: WallTime(wall.unwrap_or(0).max(last.wall.0)),
                ..last
            },
            last_mono: mono,
            may_jump: wall.is_none(),
            warned: false,
        });
    }

    /// Stops stamping entries.
    pub(crate) fn step_down(&mut self) {
        if self.leader.is_some() {
            self.former = self.leader.take();
        }
    }

    /// What the stamps of an entry made now would be; `None` unless this node leads.
    pub(crate) fn peek(&self, clock: &dyn Clock) -> Option<Stamps> {
        let leader = self.leader.as_ref()?;
        Some(leader.stamps(clock, clock.monotonic_us(), clock.wall_us()))
    }

    /// The stamps of the next entry; `None` unless this node leads.
    pub(crate) fn next(&mut self, clock: &dyn Clock) -> Option<Stamps> {
        let leader = self.leader.as_mut()?;
        let (mono, wall) = (clock.monotonic_us(), clock.wall_us());
        let (stamps, last) = (leader.stamps(clock, mono, wall), leader.last);
        assert!(
            stamps.lease >= last.lease && stamps.wall.0 >= last.wall.0.saturating_add(1),
            "stamps must advance: {stamps:?} after {last:?}"
        );
        let off = wall.abs_diff(stamps.wall.0);
        if off > WARN_OFFSET_US && !leader.warned {
            leader.warned = true;
            tracing::warn!(
                seconds = off / 1_000_000,
                "the machine's clock differs from message timestamps, which converge on it by at most 5% of elapsed time: check the clock"
            );
        }
        leader.may_jump = leader.may_jump && !leader.can_jump_now(clock, mono);
        leader.last = stamps;
        leader.last_mono = mono;
        Some(stamps)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use super::*;

    #[derive(Debug, Default)]
    pub(super) struct ManualClock {
        mono: AtomicU64,
        wall: AtomicU64,
        unsettled: AtomicBool,
    }

    impl ManualClock {
        pub(super) fn set(&self, mono: u64, wall: u64) {
            self.mono.store(mono, Ordering::Relaxed);
            self.wall.store(wall, Ordering::Relaxed);
        }
    }

    impl Clock for ManualClock {
        fn monotonic_us(&self) -> u64 {
            self.mono.load(Ordering::Relaxed)
        }
        fn wall_us(&self) -> u64 {
            self.wall.load(Ordering::Relaxed)
        }
        fn is_settled(&self) -> bool {
            !self.unsettled.load(Ordering::Relaxed)
        }
    }

    fn stamps(lease: u64, wall: u64) -> Stamps {
        Stamps {
            lease: LeaseTime(lease),
            wall: WallTime(wall),
        }
    }

    #[test]
    fn lease_time_ignores_wall_jumps() {
        let clock = ManualClock::default();
        clock.set(1_000, 50_000_000);
        let mut keeper = TimeKeeper::default();
        keeper.become_leader(&clock, stamps(77, 5));
        assert_eq!(keeper.next(&clock), Some(stamps(77, 50_000_000)));
        clock.set(2_001_000, 3_650_000_000);
        let jumped = keeper.next(&clock).unwrap();
        assert_eq!(jumped.lease, LeaseTime(2_000_077));
        assert_eq!(jumped.wall, WallTime(50_000_000 + 2_100_000));
        clock.set(3_001_000, 1_000);
        let back = keeper.next(&clock).unwrap();
        assert_eq!(back.lease, LeaseTime(3_000_077));
        assert_eq!(back.wall, WallTime(jumped.wall.0 + 950_000));
    }

    #[test]
    fn wall_time_keeps_advancing_after_the_clock_was_set_back() {
        let clock = ManualClock::default();
        let hour = 3_600_000_000;
        clock.set(1_000_000, 5 * hour);
        let mut keeper = TimeKeeper::default();
        keeper.become_leader(&clock, stamps(0, 10 * hour));
        clock.set(3_000_000, 5 * hour + 2_000_000);
        assert_eq!(keeper.peek(&clock).unwrap().wall, WallTime(10 * hour + 1_900_000));
        keeper.next(&clock).unwrap();
        clock.set(5_000_000, 5 * hour + 4_000_000);
        assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(10 * hour + 3_800_000));
    }

    #[test]
    fn first_stamp_jumps_once_the_clock_is_settled_or_after_a_while() {
        let hour = 3_600_000_000;
        for settled in [true, false] {
            let clock = ManualClock::default();
            clock.unsettled.store(true, Ordering::Relaxed);
            clock.set(1_000_000, 11 * hour);
            let mut keeper = TimeKeeper::default();
            keeper.become_leader(&clock, stamps(0, 10 * hour));
            clock.set(1_100_000, 11 * hour + 100_000);
            assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(10 * hour + 105_000));
            clock.set(1_200_000, 11 * hour + 200_000);
            assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(10 * hour + 210_000));
            let (mono, wall) = if settled {
                clock.unsettled.store(false, Ordering::Relaxed);
                (1_300_000, 11 * hour + 300_000)
            } else {
                (3_100_000, 11 * hour + 2_100_000)
            };
            clock.set(mono, wall);
            assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(wall));
            clock.set(mono + 1_000_000, 20 * hour);
            assert_eq!(
                keeper.next(&clock).unwrap().wall,
                WallTime(wall + 1_050_000),
                "once"
            );
        }
    }

    #[test]
    fn wall_time_of_entries_at_one_instant_still_grows() {
        let clock = ManualClock::default();
        clock.set(1_000_000, 7);
        let mut keeper = TimeKeeper::default();
        keeper.become_leader(&clock, stamps(0, 9));
        let walls: Vec<u64> = (0..3).map(|_| keeper.next(&clock).unwrap().wall.0).collect();
        assert_eq!(walls, [10, 11, 12]);
    }

    #[test]
    fn lease_of_a_leader_that_began_behind_does_not_end_early_under_the_next() {
        let clock = ManualClock::default();
        let mut keeper = TimeKeeper::default();
        clock.set(1_000_000, 0);
        keeper.observe(&clock, 1, stamps(5_000_000, 1));
        // The leader of term 2 has just started, and continues from the last entry it finds.
        clock.set(4_000_000, 0);
        keeper.observe_late(&clock, 2, stamps(5_000_100, 2));
        clock.set(4_100_000, 0);
        keeper.become_leader(&clock, stamps(5_000_100, 2));
        assert_eq!(keeper.next(&clock).unwrap().lease, LeaseTime(5_100_100));
    }

    #[test]
    fn follower_continues_the_leaders_lease_time_but_is_never_ahead() {
        let clock = ManualClock::default();
        let mut keeper = TimeKeeper::default();
        clock.set(1_000_000, 0);
        keeper.observe(&clock, 1, stamps(500_000, 1));
        clock.set(2_000_000, 0);
        keeper.observe(&clock, 1, stamps(1_400_000, 2));
        clock.set(3_000_000, 0);
        keeper.become_leader(&clock, stamps(1_400_000, 2));
        assert_eq!(keeper.peek(&clock).unwrap().lease, LeaseTime(2_500_000));
    }

    #[test]
    fn lease_of_a_leader_that_runs_behind_the_one_before_is_not_cut() {
        let clock = ManualClock::default();
        let mut keeper = TimeKeeper::default();
        clock.set(1_000_000, 0);
        keeper.observe(&clock, 1, stamps(1_000_000, 1));
        clock.set(2_000_000, 0);
        keeper.observe(&clock, 2, stamps(1_900_000, 2));
        clock.set(3_000_000, 0);
        keeper.become_leader(&clock, stamps(1_900_000, 2));
        assert_eq!(keeper.peek(&clock).unwrap().lease, LeaseTime(2_900_000));
    }

    #[test]
    fn successor_with_a_wrong_clock_goes_on_from_the_old_leaders_wall_time() {
        let hour = 3_600_000_000;
        for wrong in [9 * hour, 11 * hour] {
            let clock = ManualClock::default();
            let mut keeper = TimeKeeper::default();
            clock.set(1_000_000, wrong);
            keeper.observe(&clock, 1, stamps(0, 10 * hour));
            // The skew is now too old for lease time, but still counts for wall time.
            clock.set(61_000_000, wrong + 60_000_000);
            keeper.become_leader(&clock, stamps(0, 10 * hour));
            clock.set(62_000_000, wrong + 61_000_000);
            let wall = keeper.next(&clock).unwrap().wall.0;
            let off = wall.abs_diff(10 * hour + 61_000_000);
            assert!(off <= 50_000, "{off} µs");
        }
    }

    #[test]
    fn successor_that_got_entries_late_stamps_the_agreed_time_but_slews_after_a_step() {
        let hour = 3_600_000_000;
        for late in [200_000, hour] {
            let manual = std::sync::Arc::new(ManualClock::default());
            let clock = ClusterClock::new(manual.clone(), 2);
            let set_all = |mono, wall| {
                manual.set(mono, wall);
                clock.heard(2, wall, mono);
                clock.heard(3, wall, mono);
            };
            set_all(1_000_000, 10 * hour);
            let mut keeper = TimeKeeper::default();
            keeper.observe(&clock, 1, stamps(0, 10 * hour - late));
            keeper.become_leader(&clock, stamps(0, 10 * hour - late));
            assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(10 * hour));
            set_all(2_000_000, 11 * hour);
            assert_eq!(keeper.next(&clock).unwrap().wall, WallTime(10 * hour + 1_050_000));
        }
    }

    #[test]
    fn failover_between_two_ticks_loses_no_lease_time() {
        let clock = ManualClock::default();
        let mut keeper = TimeKeeper::default();
        // The first tick arrives fastest, so its skew is kept.
        for (arrival, lease) in [(0, 0), (4_001_000, 4_000_000), (8_001_000, 8_000_000)] {
            clock.set(arrival, 0);
            keeper.observe(&clock, 1, stamps(lease, 1));
        }
        clock.set(11_900_000, 0);
        keeper.become_leader(&clock, stamps(8_000_000, 1));
        assert_eq!(keeper.peek(&clock).unwrap().lease, LeaseTime(11_900_000));
    }

    #[test]
    fn leader_that_is_elected_again_continues_only_from_its_own_entry() {
        for (last, expected) in [(stamps(7, 2), 3_000_007), (stamps(8, 3), 8)] {
            let clock = ManualClock::default();
            let mut keeper = TimeKeeper::default();
            keeper.become_leader(&clock, stamps(7, 1));
            assert_eq!(keeper.next(&clock), Some(stamps(7, 2)));
            keeper.step_down();
            clock.set(3_000_000, 0);
            keeper.become_leader(&clock, last);
            assert_eq!(keeper.peek(&clock).unwrap().lease, LeaseTime(expected));
        }
    }

    #[test]
    fn downtime_of_all_replicas_does_not_count() {
        let clock = ManualClock::default();
        let mut keeper = TimeKeeper::default();
        clock.set(5_000_000, 0);
        keeper.become_leader(&clock, stamps(9_000_000, 1));
        assert_eq!(keeper.peek(&clock).unwrap().lease, LeaseTime(9_000_000));
        keeper.step_down();
        assert_eq!(keeper.next(&clock), None);
    }
}
