//! The attempt limit and backoff of a delivered job.

use std::time::Duration;

use laneway_wire::queues::{ReceivedJob, job_defaults};
use tokio::time::Instant;

use super::message::{Content, Lease};
use super::run::Shared;
use super::{Failure, SECONDS_MAX};
use crate::failover::jittered;
use crate::handle::Kind;
use crate::jobs::named::NAME_ATTRIBUTE;

pub(super) const UNKNOWN_JOB: &str = "unknown job ";

const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// How long a queue's retry policy is cached, and how long reading it is retried.
const POLICY_AGE_MAX: Duration = Duration::from_secs(60);
const POLICY_RETRIES: Duration = Duration::from_secs(3);

/// How a delivered message is retried.
#[derive(Clone, Copy, Default)]
pub(super) struct Retries {
    attempt: u32,
    /// The attempts, with this one, by workers that knew the job.
    starts: u32,
    /// The limit that the job was sent with, which the broker enforces.
    sent_limit: Option<u32>,
    /// The limit that the worker declares and enforces, if the job was sent without one.
    declared_limit: Option<u32>,
    /// The broker applies the job's own backoff.
    pub(super) has_backoff: bool,
    pub(super) needs_confirmation: bool,
    /// No limit ends the job, so the broker would take its dead letter for a nack.
    pub(super) keeps_retrying: bool,
    /// The worker has no handler for the job's name.
    pub(super) is_unknown: bool,
}

impl Content {
    pub(super) fn retries(&self, lease: &Lease) -> Retries {
        let (worker, name) = (&lease.worker, self.attributes.get(NAME_ATTRIBUTE));
        let declared_limit = name.and_then(|name| worker.attempt_limits.get(name));
        let mut retries = Retries::new(self.attempt, self.job.as_deref(), declared_limit.copied());
        if worker.runs_named_jobs() {
            // Only for a job with a record does the broker say so.
            retries.keeps_retrying |= self.job.is_none() && !worker.can_dead_letter;
            retries.is_unknown = name.is_none_or(|name| !worker.job_names.contains(name));
        }
        retries
    }
}

impl Retries {
    pub(super) fn new(attempt: u32, job: Option<&ReceivedJob>, declared_limit: Option<u32>) -> Self {
        let sent_limit = job.and_then(|job| job.max_attempts);
        Self {
            starts: attempt.saturating_sub(job.and_then(|job| job.unstarted).unwrap_or(0)),
            attempt,
            sent_limit,
            declared_limit: declared_limit.filter(|_| sent_limit.is_none()),
            has_backoff: job.is_some_and(|job| job.has_backoff),
            needs_confirmation: job.is_some_and(|job| job.confirm_start),
            keeps_retrying: job.is_some_and(|job| job.keeps_retrying),
            is_unknown: false,
        }
    }

    /// Whether it is the last attempt by a limit that only the worker enforces.
    pub(super) fn is_last_declared(self) -> bool {
        self.declared_limit.is_some_and(|limit| self.starts >= limit)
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

    pub(super) fn is_last(self) -> bool {
        let limit = self.sent_limit.or(self.declared_limit);
        self.needs_confirmation || limit.is_some_and(|limit| self.starts >= limit)
    }

    pub(super) fn allows_one_attempt(self) -> bool {
        self.sent_limit.or(self.declared_limit) == Some(1)
    }
}

impl Shared {
    /// The delay after an error, unless the broker chooses it.
    pub(super) async fn backoff(&self, lease: &Lease, retries: Retries) -> Option<Duration> {
        let worker = &self.worker;
        // A short delay would use up the deliveries of an unknown job before a deploy can bring its handler.
        let replaces_default =
            worker.retry_delay.is_some() && worker.queue.kind == Kind::Message && !retries.is_unknown;
        let applies = lease.hints.needs_backoff || replaces_default && self.has_default_policy().await;
        applies.then(|| backoff(worker.first_retry_delay(), retries.attempt))
    }

    async fn has_default_policy(&self) -> bool {
        let mut cached = self.is_policy_default.lock().await;
        if cached.is_none_or(|(_, read_at)| read_at.elapsed() > POLICY_AGE_MAX) {
            let deadline = Instant::now() + POLICY_RETRIES;
            let info = Box::pin(self.worker.queue.describe(Some(deadline))).await;
            let is_default = info.is_ok_and(|info| info.retry == Some(job_defaults::RETRY));
            *cached = Some((is_default, Instant::now()));
        }
        matches!(*cached, Some((true, _)))
    }
}

fn backoff(first: Duration, attempt: u32) -> Duration {
    let doubled = first.saturating_mul(2u32.saturating_pow(attempt.saturating_sub(1)));
    jittered(
        doubled
            .min(BACKOFF_MAX)
            .max(first)
            .min(Duration::from_secs(SECONDS_MAX.into())),
    )
}
