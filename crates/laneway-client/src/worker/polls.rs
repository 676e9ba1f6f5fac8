//! How many long polls a worker keeps open, and at which nodes.
//!
//! A poll that waits at a partition's leader shares the commit of the send. So a worker that keeps up divides
//! its spare handlers among polls at several nodes. Under a backlog, few large requests cost less.

use std::time::Duration;

use tokio::time::Instant;

const NODES_MAX: usize = 3;

/// Two for each node, so that one waits while the other leases.
const POLLS_MAX: usize = 2 * NODES_MAX;

/// A worker keeps one poll after this long without a message, and for this long after a failure.
const RECENT: Duration = Duration::from_secs(10);

/// A response of this size suggests a backlog, as a full one does.
const LARGE_RESPONSE: usize = 8;

/// So many such responses show a backlog. Any other response cancels two.
const BACKLOG_SCORE: usize = 3;

#[derive(Debug)]
pub(super) struct Polls {
    /// The open polls, by their node's offset from the cluster's current node.
    open: [usize; NODES_MAX],
    score: usize,
    delivered_at: Option<Instant>,
    failed_at: Option<Instant>,
}

impl Polls {
    pub(super) fn new() -> Self {
        Self {
            open: [0; NODES_MAX],
            score: BACKLOG_SCORE,
            delivered_at: None,
            failed_at: None,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.open.iter().sum()
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.score >= BACKLOG_SCORE
    }

    /// How many polls may be open for so many spare handlers.
    pub(super) fn limit(&self, spare: usize, now: Instant) -> usize {
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now < at + RECENT);
        if is_recent(self.delivered_at) && !is_recent(self.failed_at) {
            spare.clamp(1, POLLS_MAX)
        } else {
            1
        }
    }

    /// Counts a new poll, and returns the offset of its node.
    pub(super) fn open(&mut self) -> usize {
        let offset = (0..NODES_MAX)
            .min_by_key(|offset| self.open[*offset])
            .unwrap_or(0);
        self.open[offset] += 1;
        offset
    }

    pub(super) fn close(&mut self, offset: usize) {
        self.open[offset] -= 1;
    }

    pub(super) fn on_failure(&mut self, now: Instant) {
        self.failed_at = Some(now);
    }

    /// Takes the result of any receive.
    pub(super) fn on_response(&mut self, asked: usize, received: usize, now: Instant) {
        self.score = if received >= asked.min(LARGE_RESPONSE) {
            (self.score + 1).min(2 * BACKLOG_SCORE)
        } else {
            self.score.saturating_sub(2)
        };
        if received > 0 {
            self.delivered_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_worker_with_spare_handlers_has_several_polls() {
        let mut polls = Polls::new();
        let now = Instant::now();
        assert_eq!(polls.limit(16, now), 1);
        polls.on_response(16, 1, now);
        assert_eq!([0, 1, 4, 16].map(|spare| polls.limit(spare, now)), [1, 1, 4, 6]);
        assert_eq!(polls.limit(16, now + RECENT), 1);
        polls.on_failure(now);
        assert_eq!(polls.limit(16, now), 1);
    }

    #[test]
    fn a_poll_is_replaced_at_its_node() {
        let mut polls = Polls::new();
        assert_eq!([(); 6].map(|()| polls.open()), [0, 1, 2, 0, 1, 2]);
        polls.close(1);
        assert_eq!(polls.open(), 1);
    }

    #[test]
    fn full_or_large_responses_show_a_backlog() {
        let mut polls = Polls::new();
        for (asked, received, has_backlog) in [(3, 1, false), (3, 3, false), (99, 8, true), (1, 0, false)] {
            polls.on_response(asked, received, Instant::now());
            assert_eq!(polls.has_backlog(), has_backlog);
        }
    }
}
