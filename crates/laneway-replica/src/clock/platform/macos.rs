//! The monotonic clock on macOS.
//!
//! `Instant` stands still while a laptop sleeps. Timestamps catch up with the wall clock by only 5 % of the
//! elapsed time, so after one night they would be wrong for a week. `CLOCK_MONOTONIC_RAW` keeps counting
//! during sleep.

use std::time::Duration;

use nix::libc::CLOCK_MONOTONIC_RAW;
use nix::time::ClockId;

#[derive(Debug)]
pub(crate) struct Stopwatch(Duration);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(now())
    }

    pub(crate) fn elapsed(&self) -> Duration {
        now().saturating_sub(self.0)
    }
}

fn now() -> Duration {
    let time = ClockId::from_raw(CLOCK_MONOTONIC_RAW).now();
    time.expect("macOS has had this clock since 10.12").into()
}
