//! The usage of this process on macOS.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};

/// Resident memory in bytes; 0 where it cannot be read.
pub(crate) fn memory_bytes() -> u64 {
    memory_stats::memory_stats().map_or(0, |stats| stats.physical_mem as u64)
}

/// macOS does not report it apart, so this includes the program.
pub fn anonymous_bytes() -> u64 {
    memory_bytes()
}

/// User and system CPU seconds; zeros where they cannot be read.
pub(crate) fn cpu_seconds() -> (f64, f64) {
    let seconds = |time: TimeVal| super::seconds(time.num_microseconds().unsigned_abs());
    getrusage(UsageWho::RUSAGE_SELF).map_or((0.0, 0.0), |usage| {
        (seconds(usage.user_time()), seconds(usage.system_time()))
    })
}
