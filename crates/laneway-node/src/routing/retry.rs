//! Backoff between attempts, and what is known after several.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::{ErrorClass, RequestError};
use crate::options::NodeLimits;

/// How long a request waits for what will soon be otherwise: most transactions that hold something are decided within milliseconds.
pub(crate) struct Patience {
    until: Instant,
    pause_ms: u64,
}

impl Patience {
    const PAUSE_MS_MAX: u64 = 64;

    pub(crate) fn new(limits: &NodeLimits) -> Self {
        Self {
            until: Instant::now() + Duration::from_millis(limits.leader_wait_ms),
            pause_ms: 1,
        }
    }

    /// The same, but until `end` at most.
    pub(crate) fn no_longer_than(mut self, end: Instant) -> Self {
        self.until = self.until.min(end);
        self
    }

    /// Waits a moment, longer each time; false when it has been long enough, as it may be all at once when the process stood still.
    /// Random, so that two who are in each other's way do not meet again.
    pub(crate) async fn wait(&mut self) -> bool {
        if Instant::now() >= self.until {
            return false;
        }
        let pause_ms = 1 + rand::random::<u64>() % self.pause_ms;
        self.pause_ms = (self.pause_ms * 2).min(Self::PAUSE_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        Instant::now() < self.until
    }
}

/// What is known after another attempt failed: that nobody took it up does not undo what an earlier one may have done.
pub(crate) fn after_another_attempt(earlier: Option<RequestError>, error: RequestError) -> RequestError {
    earlier
        .filter(|earlier| earlier.class == ErrorClass::OutcomeUnknown)
        .unwrap_or(error)
}
