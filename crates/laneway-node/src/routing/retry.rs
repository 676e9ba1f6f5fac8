//! Backoff between attempts, and which error to report after several.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::api::{ErrorClass, RequestError};
use crate::options::NodeLimits;

tokio::task_local! {
    /// While this flag is set, the request's client would rather retry at another node than wait here.
    pub(crate) static FAIL_FAST: Option<Arc<AtomicBool>>;
}

/// Whether the current request should make no further attempt.
pub(super) fn should_give_up(deadline: Instant) -> bool {
    let fails_fast =
        FAIL_FAST.try_with(|flag| flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)));
    fails_fast.unwrap_or(false) || Instant::now() >= deadline
}

/// Paces retries with exponential backoff until a deadline, `leader_wait_ms` from its creation.
///
/// The first pauses are short, because the usual obstacle is a pending transaction, which ends within
/// milliseconds.
pub(crate) struct RetryDeadline {
    until: Instant,
    pause_ms: u64,
}

impl RetryDeadline {
    const PAUSE_MS_MAX: u64 = 64;

    pub(crate) fn new(limits: &NodeLimits) -> Self {
        Self {
            until: Instant::now() + Duration::from_millis(limits.leader_wait_ms),
            pause_ms: 1,
        }
    }

    /// Caps the deadline at `end`.
    pub(crate) fn no_longer_than(mut self, end: Instant) -> Self {
        self.until = self.until.min(end);
        self
    }

    /// Sleeps before the next attempt. Returns false if the deadline has passed, also during the sleep: the
    /// process may have been suspended. The pause is random, so that two conflicting requests do not collide
    /// again.
    pub(crate) async fn wait(&mut self) -> bool {
        if should_give_up(self.until) {
            return false;
        }
        let pause_ms = 1 + rand::random::<u64>() % self.pause_ms;
        self.pause_ms = (self.pause_ms * 2).min(Self::PAUSE_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        Instant::now() < self.until
    }
}

/// The error to report after another attempt failed. An unknown outcome stays unknown, because the earlier
/// attempt may still have taken effect.
pub(crate) fn after_another_attempt(earlier: Option<RequestError>, error: RequestError) -> RequestError {
    earlier
        .filter(|earlier| earlier.class == ErrorClass::OutcomeUnknown)
        .unwrap_or(error)
}
