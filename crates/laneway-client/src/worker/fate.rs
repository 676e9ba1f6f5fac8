//! Decides what becomes of an attempt, without I/O or a clock. `docs/workers.md` has the rules.

#[cfg(test)]
mod tests;

use std::time::Duration;

use laneway_wire::queues::NackReason;

use super::Failure;
use super::retries::{Retries, UNKNOWN_JOB};

const RETRY_REASON: &str = "the handler asked for a retry";
const POSTPONE_MAX: Duration = Duration::from_secs(3600);
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// What the worker knows of an attempt when its handler ends.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) retries: Retries,
    /// The broker has yet to confirm its start, so the job's function has not run.
    pub(super) awaits_start: bool,
    /// A transaction of the handler has acknowledged it.
    pub(super) is_committed: bool,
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
    /// It would be a dead letter if its queue could have any.
    pub(super) is_spared: bool,
}

#[derive(Debug)]
pub(super) enum Settlement {
    Ack,
    /// Uses no attempt. The worker first holds the message for this time.
    Release(Option<Duration>),
    /// It has a reason only if the broker would otherwise go by the text.
    Nack(String, Delay, Option<NackReason>),
    DeadLetter(String),
    Sleep(Duration),
}

/// Who chooses the time until a retry.
#[derive(Clone, Copy, Debug)]
pub(super) enum Delay {
    Handler(Duration),
    /// The handler's, for which the broker also pauses the tenant or the queue.
    Pause(Duration),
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
        let is_dead = matches!(settlement, Settlement::DeadLetter(_));
        let is_logged = is_dead || is_error && matches!(settlement, Settlement::Nack(..));
        // The broker would deliver it again at once.
        let settlement = match settlement {
            Settlement::DeadLetter(error) if self.retries.keeps_retrying => self.nack(error, None),
            settlement => settlement,
        };
        Fate {
            settlement,
            is_logged,
            is_spared: is_dead && self.retries.keeps_retrying,
        }
    }

    fn fail(self, failure: Failure) -> Settlement {
        let (error, delay) = match failure {
            Failure::Postpone(delay) => return Settlement::Release(Some(delay.min(POSTPONE_MAX))),
            Failure::Sleep(delay) => return Settlement::Sleep(delay),
            Failure::Suspended => return Settlement::Sleep(Duration::ZERO),
            Failure::DeadLetter(reason) => return Settlement::DeadLetter(reason),
            Failure::Error(error) => (error, None),
            Failure::RetryAfter(delay) => (RETRY_REASON.to_owned(), Some(Delay::Handler(delay))),
            Failure::PauseAndRetry(delay) => {
                let delay = Delay::Pause(delay.max(PAUSE_MIN));
                (RETRY_REASON.to_owned(), Some(delay))
            }
        };
        // A job that comes back anyway keeps the delay that it asked for.
        if self.retries.is_last_declared() && !(self.retries.keeps_retrying && delay.is_some()) {
            Settlement::DeadLetter(error)
        } else {
            self.nack(error, delay)
        }
    }

    fn nack(self, error: String, requested: Option<Delay>) -> Settlement {
        let delay = match requested {
            Some(delay) => delay,
            None if self.retries.has_backoff => Delay::Sender,
            None => Delay::Worker,
        };
        let reason = if self.retries.is_unknown {
            NackReason::UnknownJob
        } else {
            NackReason::Error
        };
        let reason = error.starts_with(UNKNOWN_JOB).then_some(reason);
        Settlement::Nack(error, delay, reason)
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
            Self::Nack(error, ..) | Self::DeadLetter(error) => Some(error),
            Self::Ack | Self::Release(_) | Self::Sleep(_) => None,
        }
    }
}
