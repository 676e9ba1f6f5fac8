//! How long a request waits before it is repeated, while a node is silent.
//!
//! A balancer may send any repeat to the silent node again, so the first repeats follow each other quickly.

use std::collections::HashMap;
use std::time::Duration;

pub(super) const LATE: Duration = Duration::from_millis(500);
pub(super) const REPEAT_LATE: Duration = Duration::from_millis(250);

/// A request's own wait doubles from here, so it passes `REPEAT_LATE` with the eighth repeat.
const OWN_FIRST: Duration = Duration::from_millis(1);

/// Each repeat adds this to the wait of all requests, and each response takes it off twice.
const STEP: Duration = Duration::from_millis(30);

/// A request that is not repeated in the same form leaves its entry behind.
const REQUESTS_MAX: usize = 4_096;

/// A request is known by a hash of its URL and body.
#[derive(Default)]
pub(super) struct Lateness {
    /// How long a node that works takes.
    usual: Duration,
    /// It grows while there are over two repeats for each response, as when all nodes are slow.
    shared: Duration,
    /// It doubles with each repeat, so that a slow request ends also among quick ones.
    own: HashMap<u64, Duration>,
}

impl Lateness {
    pub(super) fn new(last_response: Duration) -> Self {
        Self {
            usual: last_response.min(LATE / 2),
            ..Self::default()
        }
    }

    pub(super) fn limit(&self, request: u64) -> Duration {
        let own = self.own.get(&request).map_or(LATE, |own| REPEAT_LATE.max(*own));
        own.max(self.shared).max(self.usual * 2)
    }

    pub(super) fn on_move(&mut self, request: u64) {
        self.shared += STEP;
        if self.own.len() >= REQUESTS_MAX {
            self.own.clear();
        }
        *self.own.entry(request).or_insert(OWN_FIRST) *= 2;
    }

    pub(super) fn expects_repeats(&self) -> bool {
        !self.own.is_empty()
    }

    pub(super) fn on_response(&mut self, request: Option<u64>, took: Duration) {
        self.shared = self.shared.saturating_sub(STEP * 2);
        if request.is_some_and(|request| self.own.remove(&request).is_some()) {
            self.usual = took;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how often a request that always takes so long is repeated.
    fn repeats(lateness: &mut Lateness, request: u64, takes: Duration) -> u32 {
        let mut repeats = 0;
        while lateness.limit(request) <= takes {
            lateness.on_move(request);
            repeats += 1;
        }
        lateness.on_response(Some(request), takes);
        repeats
    }

    #[test]
    fn nine_attempts_at_a_frozen_node_take_under_three_seconds() {
        let mut lateness = Lateness::default();
        for request in 0..20 {
            let mut waited = Duration::ZERO;
            for _ in 0..9 {
                waited += lateness.limit(request);
                lateness.on_move(request);
            }
            assert!(waited < Duration::from_millis(2_600), "{waited:?}");
            for _ in 0..5 {
                assert_eq!(repeats(&mut lateness, request, Duration::ZERO), 0);
            }
        }
    }

    #[test]
    fn slow_request_ends_and_the_next_is_not_repeated() {
        let mut lateness = Lateness::default();
        assert_eq!(repeats(&mut lateness, 0, LATE * 10), 13);
        assert_eq!(repeats(&mut lateness, 1, Duration::ZERO), 0);
        assert_eq!(repeats(&mut lateness, 2, LATE * 10), 0);
    }

    #[test]
    fn slow_cluster_gets_two_repeats_for_each_response() {
        // A write takes 2 s, however often it is repeated meanwhile.
        let mut lateness = Lateness::default();
        let mut repeats = 0;
        for request in 0..100 {
            let mut left = LATE * 4;
            while let Some(rest) = left.checked_sub(lateness.limit(request)) {
                lateness.on_move(request);
                left = rest;
                repeats += 1;
            }
            lateness.on_response(Some(request), left);
        }
        assert!(repeats < 250, "{repeats}");
    }
}
