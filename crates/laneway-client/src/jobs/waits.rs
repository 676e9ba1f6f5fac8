//! Bounds the connections that waits for jobs, workflows and keys use.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use crate::LanewayError;

/// Each holds a connection until its job ends.
const LONG_POLLS_MAX: usize = 64;

/// Further waits take turns at reads that return at once, so that slow jobs cannot hide the end of the
/// others.
const SHORT_POLLS_MAX: usize = 8;

/// A hang that no probe reveals is noticed after this time plus the request timeout.
const LONG_POLL: Duration = Duration::from_secs(20);

/// The shortest turn, which limits the rate of all short polls together.
const TURN_MIN: Duration = Duration::from_millis(4);

/// The pause between the short polls of one wait.
const SHORT_POLL_PAUSE: Duration = Duration::from_millis(400);

/// Paces the long polls that a node ends at once while it shuts down.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The waits of one cluster.
pub(crate) struct Waits {
    long_polls: Semaphore,
    short_polls: Semaphore,
}

impl Waits {
    pub(crate) fn new() -> Self {
        Self {
            long_polls: Semaphore::new(LONG_POLLS_MAX),
            short_polls: Semaphore::new(SHORT_POLLS_MAX),
        }
    }

    /// Calls `read` with the time that it may wait, until its record `is_final`.
    pub(crate) async fn until<T, F>(
        &self,
        is_final: fn(&T) -> bool,
        read: impl Fn(Duration) -> F,
    ) -> Result<T, LanewayError>
    where
        F: Future<Output = Result<T, LanewayError>>,
    {
        loop {
            let (permit, wait) = tokio::select! {
                biased;
                permit = self.long_polls.acquire() => (permit, LONG_POLL),
                permit = self.short_polls.acquire() => (permit, Duration::ZERO),
            };
            let started = Instant::now();
            let record = read(wait).await?;
            if is_final(&record) {
                return Ok(record);
            }
            if wait.is_zero() {
                sleep_until(started + TURN_MIN).await;
                drop(permit);
                sleep(SHORT_POLL_PAUSE).await;
            } else {
                sleep(POLL_PAUSE).await;
            }
        }
    }
}
