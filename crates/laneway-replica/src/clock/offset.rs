//! Converts future times between a partition's wall time and the cluster clock. The two differ after the
//! clock was corrected, until the stamps have slewed to it. See `docs/internals/time.md`.

use laneway_core::time::WallTime;

use super::SLEW_DIVISOR;

/// A smaller offset is ignored, because the nodes' clocks may differ by as much. In µs.
const TOLERANCE_US: u64 = 1_000_000;

/// A partition's wall time and the cluster clock, read at the same moment.
#[derive(Clone, Copy, Debug)]
pub struct ClockOffset {
    pub wall: WallTime,
    pub clock: WallTime,
}

impl ClockOffset {
    pub fn is_negligible(self) -> bool {
        self.wall.0.abs_diff(self.clock.0) <= TOLERANCE_US
    }

    /// Whether wall time lags the clock by more than a negligible amount.
    pub fn is_behind(self) -> bool {
        self.wall < self.clock && !self.is_negligible()
    }

    /// Whether the clock has yet to reach `time`, even allowing for a negligible offset.
    pub fn is_future(self, time: WallTime) -> bool {
        let tolerance = if self.is_negligible() { TOLERANCE_US } else { 0 };
        time.0.saturating_sub(tolerance) > self.clock.0
    }

    /// What wall time will be when the clock shows `time`. A past time gives the present.
    pub fn to_wall(self, time: WallTime) -> WallTime {
        let wait = time.0.saturating_sub(self.clock.0);
        let slew = wait / SLEW_DIVISOR;
        let after = |us| self.wall.0.saturating_add(us);
        WallTime(time.0.clamp(after(wait - slew), after(wait.saturating_add(slew))))
    }

    /// What the clock will show when wall time reaches `time`. A past time gives the present, unless the
    /// offset is negligible.
    pub fn to_clock(self, time: WallTime) -> WallTime {
        if self.is_negligible() {
            return time;
        }
        let wait = time.0.saturating_sub(self.wall.0);
        let (gained, lost) = (wait / (SLEW_DIVISOR + 1), wait / (SLEW_DIVISOR - 1));
        let after = |us| self.clock.0.saturating_add(us);
        WallTime(
            time.0
                .clamp(after(wait - gained), after(wait.saturating_add(lost))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(count: u64) -> WallTime {
        WallTime(count * 60_000_000)
    }

    #[test]
    fn conversions_allow_for_the_slew_until_the_offset_is_gone() {
        for (wall, by_clock, by_wall) in [
            (1_120, 1_100, 1_215),
            (880, 1_100, 985),
            (1_120, 4_000, 4_000),
            (880, 4_000, 4_000),
        ] {
            let offset = ClockOffset {
                wall: minutes(wall),
                clock: minutes(1_000),
            };
            assert_eq!(offset.to_wall(minutes(by_clock)), minutes(by_wall));
            assert_eq!(offset.to_clock(minutes(by_wall)), minutes(by_clock));
            assert_eq!(offset.to_wall(minutes(0)), offset.wall);
            assert_eq!(offset.to_clock(WallTime(u64::MAX)), WallTime(u64::MAX));
        }
    }
}
