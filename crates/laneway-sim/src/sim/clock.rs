//! Clocks that run fast or slow, and are set.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use laneway_node::Clock;
use tokio::time::Instant;

/// Wall time at the start of every run: 2026-01-01.
pub(super) const EPOCH_US: u64 = 1_767_225_600_000_000;

/// Workloads expect each run of a schedule once, which holds while no clock goes back by 15 minutes.
const SKEW_US_MAX: i64 = 420_000_000;

/// What outlives the processes of a machine: how far its wall clock is off.
#[derive(Debug, Default)]
pub(super) struct WallSkew(AtomicI64);

impl WallSkew {
    pub(super) fn has_jumped(&self) -> bool {
        self.0.load(Ordering::Relaxed) != 0
    }

    pub(super) fn jump(&self, us: i64) {
        let skew_us = self.0.load(Ordering::Relaxed) + us;
        self.0
            .store(skew_us.clamp(-SKEW_US_MAX, SKEW_US_MAX), Ordering::Relaxed);
    }
}

/// The clocks that one process reads.
#[derive(Debug)]
pub(super) struct SimClock {
    started: Instant,
    /// Wall time at the start, by a clock that is right.
    started_wall_us: u64,
    /// By how much its clocks run fast, in millionths.
    drift_ppm: i64,
    skew: std::sync::Arc<WallSkew>,
}

impl SimClock {
    /// For a process that starts now; `elapsed` is simulated time since the run's start.
    pub(super) fn new(elapsed: Duration, drift_ppm: i64, skew: std::sync::Arc<WallSkew>) -> Self {
        Self {
            started: Instant::now(),
            started_wall_us: EPOCH_US + micros(elapsed),
            drift_ppm,
            skew,
        }
    }
}

impl Clock for SimClock {
    fn monotonic_us(&self) -> u64 {
        let true_us = micros(self.started.elapsed());
        let whole = i64::try_from(true_us).unwrap_or(i64::MAX);
        true_us.saturating_add_signed(
            whole / 1_000_000 * self.drift_ppm + whole % 1_000_000 * self.drift_ppm / 1_000_000,
        )
    }

    fn wall_us(&self) -> u64 {
        let skew = self.skew.0.load(Ordering::Relaxed);
        (self.started_wall_us + self.monotonic_us()).saturating_add_signed(skew)
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
