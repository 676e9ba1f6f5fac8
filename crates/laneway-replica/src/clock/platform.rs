//! A monotonic clock that keeps counting while the machine sleeps.
//!
//! `Instant` stands still then. Timestamps catch up with the wall clock by only 5 % of the elapsed time, so
//! after one night they would be wrong for a week.

use std::time::Duration;

#[cfg(target_os = "linux")]
use nix::libc::CLOCK_BOOTTIME as CLOCK;
#[cfg(target_os = "macos")]
use nix::libc::CLOCK_MONOTONIC_RAW as CLOCK;
use nix::time::ClockId;

#[derive(Debug)]
pub(super) struct Stopwatch(Duration);

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self(now())
    }

    pub(super) fn elapsed(&self) -> Duration {
        now().saturating_sub(self.0)
    }
}

fn now() -> Duration {
    let time = ClockId::from_raw(CLOCK).now();
    time.expect("Linux has had this clock since 2.6.39, and macOS since 10.12")
        .into()
}
