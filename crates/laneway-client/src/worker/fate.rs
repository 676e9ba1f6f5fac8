//! Decides what becomes of an attempt, without I/O or a clock. `docs/workers.md` has the rules.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::Failure;
use super::retries::Retries;

const RETRY_REASON: &str = "the handler asked for a retry";
const POSTPONE_MAX: Duration = Duration::from_secs(3600);

/// What the worker knows of an attempt when its handler ends.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) retries: Retries,
    /// The broker has yet to confirm its start, so the job's function has not run.
    pub(super) awaits_start: bool,
    /// A transaction of the handler has acknowledged it.
    pub(super) is_committed: bool,
    /// The worker knows that its queue has no dead-letter queue.
    pub(super) lacks_dead_letter_queue: bool,
}

pub(super) enum Ending {
    Returned,
    Failed(Failure),
    /// The handler was dropped at the end of the shutdown timeout.
    Shutdown,
    /// The handler was dropped with its lease.
    LeaseLost,
}

#[derive(Debug)]
pub(super) struct Fate {
    pub(super) settlement: Settlement,
    /// Whether its error is logged as a warning.
    pub(super) is_logged: bool,
}

#[derive(Debug)]
pub(super) enum Settlement {
    Ack,
    /// Uses no attempt. The worker first holds the message for this time.
    Release(Option<Duration>),
    Nack(String, Delay),
    DeadLetter(String),
    Sleep(Duration),
}

/// Who chooses the time until a retry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Delay {
    Handler(Duration),
    /// The job was sent with a backoff, which the broker applies.
    Sender,
    /// The worker's backoff, unless the queue's applies.
    Worker,
}

impl Attempt {
    pub(super) fn fate(self, ending: Ending) -> Fate {
        let is_error = matches!(ending, Ending::Failed(Failure::Error(_) | Failure::DeadLetter(_)));
        let settlement = match ending {
            _ if self.is_committed => Settlement::Ack,
            Ending::Returned => Settlement::Ack,
            Ending::Failed(failure) => self.fail(failure),
            Ending::Shutdown => self.interrupt("interrupted by shutdown"),
            Ending::LeaseLost => self.interrupt("the worker lost its lease"),
        };
        let is_logged = match settlement {
            Settlement::DeadLetter(_) => true,
            Settlement::Nack(..) => is_error,
            Settlement::Ack | Settlement::Release(_) | Settlement::Sleep(_) => false,
        };
        Fate {
            settlement,
            is_logged,
        }
    }

    fn fail(self, failure: Failure) -> Settlement {
        let is_spent = self.retries.is_last_declared();
        let backoff = if self.retries.has_backoff {
            Delay::Sender
        } else {
            Delay::Worker
        };
        let (error, delay, is_final) = match failure {
            Failure::Postpone(delay) => return Settlement::Release(Some(delay.min(POSTPONE_MAX))),
            Failure::Sleep(delay) => return Settlement::Sleep(delay),
            Failure::Error(error) => (error, backoff, is_spent),
            Failure::RetryAfter(delay) => (RETRY_REASON.to_owned(), Delay::Handler(delay), is_spent),
            Failure::DeadLetter(reason) => (reason, backoff, true),
        };
        // Without a dead-letter queue, the broker would deliver a rejected job again at once.
        if is_final && !self.lacks_dead_letter_queue {
            Settlement::DeadLetter(error)
        } else {
            Settlement::Nack(error, delay)
        }
    }

    /// An interruption uses no attempt, unless the job must not run twice.
    fn interrupt(self, reason: &str) -> Settlement {
        if self.retries.allows_one_attempt() && !self.awaits_start {
            Settlement::DeadLetter(reason.to_owned())
        } else {
            Settlement::Release(None)
        }
    }
}

impl Settlement {
    pub(super) fn error(&self) -> Option<&str> {
        match self {
            Self::Nack(error, _) | Self::DeadLetter(error) => Some(error),
            Self::Ack | Self::Release(_) | Self::Sleep(_) => None,
        }
    }
}
