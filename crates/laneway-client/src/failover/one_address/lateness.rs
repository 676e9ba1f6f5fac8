//! How long a request waits before it is repeated, while a node is silent.

use std::collections::HashMap;
use std::time::Duration;

pub(super) const LATE: Duration = Duration::from_millis(500);
const STEP: Duration = Duration::from_millis(100);

/// A request that is not repeated in the same form leaves its entry behind.
const REQUESTS_MAX: usize = 4_096;

/// A request is known by a hash of its URL and body.
#[derive(Default)]
pub(super) struct Lateness {
    /// It grows with each round of repeats, in case all nodes are slow.
    shared: Duration,
    /// It doubles with each repeat, so that a slow request ends also among quick ones.
    own: HashMap<u64, Duration>,
}

impl Lateness {
    pub(super) fn limit(&self, request: u64) -> Duration {
        self.own
            .get(&request)
            .map_or(LATE, |own| LATE.max(*own))
            .max(self.shared)
    }

    /// The attempts of one round had the same `limit`, so it grows by one step for all of them.
    pub(super) fn on_move(&mut self, request: u64, limit: Duration) {
        self.shared = self.shared.max(self.shared.clamp(LATE, limit) + STEP);
        if self.own.len() >= REQUESTS_MAX {
            self.own.clear();
        }
        *self.own.entry(request).or_insert(STEP) *= 2;
    }

    pub(super) fn expects_repeats(&self) -> bool {
        !self.own.is_empty()
    }

    /// A repeat shows how long a node that works takes.
    pub(super) fn on_response(&mut self, request: u64, took: Duration) {
        if self.own.remove(&request).is_some() {
            self.shared = took * 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_requests_move_as_soon_as_ever_and_a_slow_one_ends() {
        let mut lateness = Lateness::default();
        let mut slow_moves = 0;
        for quick in 1..100 {
            assert_eq!(lateness.limit(quick), LATE);
            lateness.on_move(quick, LATE);
            if lateness.limit(0) < LATE * 10 {
                slow_moves += 1;
                lateness.on_move(0, lateness.limit(0));
            }
            lateness.on_response(quick, Duration::ZERO);
        }
        assert_eq!(slow_moves, 6);
        lateness.on_response(0, LATE * 10);
        assert!(lateness.limit(100) > LATE * 10);
    }
}
