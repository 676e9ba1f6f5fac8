//! The attempt limit and backoff of a delivered job.

use super::message::Content;
use super::{Failure, Worker};
use crate::jobs::named::NAME_ATTRIBUTE;

pub(super) const RETRY_REASON: &str = "the handler asked for a retry";

/// How a delivered message is retried.
#[derive(Clone, Copy, Default)]
pub(super) struct Retries {
    pub(super) attempt: u32,
    /// The attempts, with this one, by workers that knew the job.
    starts: u32,
    /// The limit that the job was sent with, which the broker enforces.
    sent_limit: Option<u32>,
    /// The limit that the worker declares and enforces, if the job was sent without one.
    declared_limit: Option<u32>,
    /// The broker applies the job's own backoff.
    pub(super) has_backoff: bool,
}

impl Content {
    pub(super) fn retries(&self, worker: &Worker) -> Retries {
        let sent_limit = self.job.as_ref().and_then(|job| job.max_attempts);
        let name = self
            .attributes
            .get(NAME_ATTRIBUTE)
            .filter(|_| sent_limit.is_none());
        let unstarted = self.job.as_ref().and_then(|job| job.unstarted);
        Retries {
            starts: self.attempt.saturating_sub(unstarted.unwrap_or(0)),
            attempt: self.attempt,
            sent_limit,
            declared_limit: name.and_then(|name| worker.attempt_limits.get(name)).copied(),
            has_backoff: self.job.as_ref().is_some_and(|job| job.has_backoff),
        }
    }
}

impl Retries {
    /// Turns the failure of the last attempt that the worker allows into a dead letter.
    pub(super) fn enforce(self, failure: Failure) -> Failure {
        match failure {
            _ if self.declared_limit.is_none_or(|limit| self.starts < limit) => failure,
            Failure::Error(text) => Failure::DeadLetter(text),
            Failure::RetryAfter(_) => Failure::DeadLetter(RETRY_REASON.to_owned()),
            failure => failure,
        }
    }

    /// The failure of a job that must not run again, because its last attempt ended without a report.
    pub(super) fn exhausted(self) -> Option<Failure> {
        let limit = self
            .declared_limit
            .filter(|limit| self.starts > (*limit).max(1))?;
        Some(Failure::DeadLetter(format!(
            "no attempts left: the job allows {limit}"
        )))
    }

    pub(super) fn allows_one_attempt(self) -> bool {
        self.sent_limit.or(self.declared_limit) == Some(1)
    }
}
