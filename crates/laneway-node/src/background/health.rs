//! Counts a task's failures, and decides which of them to log.

use std::time::Duration;

use laneway_core::time::WallTime;
use tokio::time::Instant;

/// Failures that end sooner, like those during an election, cause no warning.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// A failure after this long without one counts as the first.
const RECOVERED_AFTER: Duration = Duration::from_secs(20);

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Counted since the node started, over all partitions or peers that the task runs for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskStats {
    /// Includes the panics.
    pub failures: u64,
    pub panics: u64,
    /// `None` until a round has succeeded, and always for a loop that records no rounds.
    pub last_success: Option<WallTime>,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) stats: TaskStats,
    last_failure: Option<Instant>,
    warn_at: Option<Instant>,
    panic_logged: Option<Instant>,
}

impl Health {
    /// This does not end a series of failures, because those may be another partition's.
    pub(super) fn succeeded(&mut self, now_us: u64) {
        self.stats.last_success = Some(WallTime(now_us));
    }

    /// Returns whether to warn.
    pub(super) fn failed(&mut self) -> bool {
        let now = Instant::now();
        self.stats.failures += 1;
        let previous = self.last_failure.replace(now);
        if previous.is_none_or(|at| now - at > RECOVERED_AFTER) {
            self.warn_at = Some(now + WARN_AFTER);
        }
        let is_due = self.warn_at.is_some_and(|at| now >= at);
        if is_due {
            self.warn_at = Some(now + LOG_INTERVAL);
        }
        is_due
    }

    /// Returns whether to log.
    pub(super) fn panicked(&mut self) -> bool {
        self.stats.failures += 1;
        self.stats.panics += 1;
        let is_due = self.panic_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            self.panic_logged = Some(Instant::now());
        }
        is_due
    }
}
