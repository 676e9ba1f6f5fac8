//! Log lines for failed requests: each reason at most once in [`INTERVAL`], with the number of those left
//! out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Level, debug, error, warn};

use crate::error::Failure;

/// Shortest time between two lines of the same verb and code.
const INTERVAL: Duration = Duration::from_secs(5);

/// Remembers when what was logged. Bounded: verbs and codes are fixed sets.
#[derive(Debug, Default)]
pub(crate) struct FailureLog {
    lines: Mutex<BTreeMap<(&'static str, &'static str), Line>>,
}

#[derive(Clone, Copy, Debug)]
struct Line {
    written: Instant,
    suppressed: u64,
}

impl FailureLog {
    /// Logs the failure, unless its like was logged just now.
    pub(crate) fn note(&self, verb: &'static str, failure: &Failure) {
        let Failure { code, message, level } = failure;
        if *level == Level::DEBUG {
            debug!(verb, code, error = message, "request rejected");
            return;
        }
        let Some(suppressed) = self.due(verb, code, Instant::now()) else {
            return;
        };
        if *level == Level::ERROR {
            error!(verb, code, error = message, suppressed, "request failed");
        } else {
            warn!(verb, code, error = message, suppressed, "request rejected");
        }
    }

    /// Logs the warning of a response, at the same bounded rate.
    pub(crate) fn note_warning(&self, verb: &'static str, warning: &str) {
        if let Some(suppressed) = self.due(verb, "warning", Instant::now()) {
            warn!(verb, warning, suppressed, "request has a warning");
        }
    }

    /// Whether a line is due, and how many were left out since the last one.
    fn due(&self, verb: &'static str, code: &'static str, now: Instant) -> Option<u64> {
        let mut lines = self.lines.lock();
        let Some(line) = lines.get_mut(&(verb, code)) else {
            lines.insert(
                (verb, code),
                Line {
                    written: now,
                    suppressed: 0,
                },
            );
            return Some(0);
        };
        if now.duration_since(line.written) < INTERVAL {
            line.suppressed += 1;
            return None;
        }
        let suppressed = line.suppressed;
        *line = Line {
            written: now,
            suppressed: 0,
        };
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_reason_is_logged_once_in_an_interval() {
        let log = FailureLog::default();
        let start = Instant::now();
        assert_eq!(log.due("push", "storage_full", start), Some(0));
        assert_eq!(log.due("push", "storage_full", start), None);
        assert_eq!(log.due("push", "storage_full", start + INTERVAL / 2), None);
        assert_eq!(log.due("pop", "storage_full", start), Some(0));
        assert_eq!(log.due("push", "overloaded", start), Some(0));
        assert_eq!(log.due("push", "storage_full", start + INTERVAL), Some(2));
        assert_eq!(log.due("push", "storage_full", start + INTERVAL), None);
    }
}
