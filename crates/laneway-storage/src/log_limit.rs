//! Rate-limits repeated log messages, and counts those that were suppressed.
//!
//! It is in this crate because this is the lowest one that logs.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The minimum time between two messages with the same subject and kind.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The most (subject, kind) pairs to track. Any others share one limit.
const KEYS_MAX: usize = 64;

/// Remembers when each kind of message was last logged about each subject.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<HashMap<(String, &'static str), LastLogged>>);

#[derive(Clone, Copy, Debug)]
struct LastLogged {
    at: Instant,
    left_out: u64,
}

impl LogLimit {
    /// If a message of this `kind` about `subject` may be logged now, returns how many were suppressed since
    /// the last one. `subject` is a `host:port` address, or the name of a node or partition.
    pub fn due_at(&self, now: Instant, subject: &str, kind: &'static str) -> Option<u64> {
        // Ignore the port, because each connection has a different one.
        let host = subject.rsplit_once(':').map_or(subject, |(host, _)| host);
        let mut written = self.0.lock();
        let mut key = (host.to_owned(), kind);
        if written.len() >= KEYS_MAX && !written.contains_key(&key) {
            written.retain(|_, last| now.duration_since(last.at) < LOG_EVERY);
            if written.len() >= KEYS_MAX {
                key = (String::new(), "others");
            }
        }
        let Some(last) = written.get_mut(&key) else {
            let first = LastLogged { at: now, left_out: 0 };
            written.insert(key, first);
            return Some(0);
        };
        if now.duration_since(last.at) < LOG_EVERY {
            last.left_out += 1;
            return None;
        }
        last.at = now;
        Some(std::mem::take(&mut last.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_and_kind_has_one_line_in_a_while() {
        let (limit, start) = (LogLimit::default(), Instant::now());
        let later = start + LOG_EVERY;
        assert_eq!(limit.due_at(start, "10.0.0.1:4000", "silent"), Some(0));
        for port in 0..1000 {
            assert_eq!(limit.due_at(start, &format!("10.0.0.1:{port}"), "silent"), None);
        }
        assert_eq!(limit.due_at(start, "10.0.0.1:4000", "flood"), Some(0));
        assert_eq!(limit.due_at(start, "[::1]:4000", "silent"), Some(0));
        assert_eq!(limit.due_at(later, "10.0.0.1:4000", "silent"), Some(1000));
        assert_eq!(limit.due_at(later, "10.0.0.1:4000", "silent"), None);
    }

    #[test]
    fn many_hosts_share_one_line() {
        let (limit, start) = (LogLimit::default(), Instant::now());
        let lines = |at| {
            let hosts = (0..10_000).map(|host| format!("10.0.{}.{}:1", host / 256, host % 256));
            hosts
                .filter(|host| limit.due_at(at, host, "silent").is_some())
                .count()
        };
        assert_eq!(lines(start), KEYS_MAX + 1);
        assert_eq!(limit.0.lock().len(), KEYS_MAX + 1);
        assert_eq!(lines(start + LOG_EVERY), KEYS_MAX + 1);
    }
}
