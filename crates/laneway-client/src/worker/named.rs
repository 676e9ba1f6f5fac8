//! A worker that chooses each message's handler by the job's name.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, TryFutureExt, ready};
use laneway_wire::failover::{
    CONFIRMS_START_HEADER, JOB_ATTEMPTS_HEADER, JOB_ATTEMPTS_MAX, JOB_NAMES_BYTES_MAX, JOB_NAMES_HEADER,
};
use laneway_wire::limits::PREFETCH_ATTEMPTS_MIN;
use laneway_wire::queues::QueueInfo;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::job::Job;
use super::retries::UNKNOWN_JOB;
use super::run::Handler;
use super::store::{Closer, Store};
use super::{Failure, Message, Worker, stop_signal};
use crate::jobs::error_rules::ErrorRules;
use crate::jobs::named::{NAME_ATTRIBUTE, decode_arguments};
use crate::path::push_encoded;
use crate::{LanewayError, NamedJob};

/// Proxies limit the size of a header.
const LIMITS_BYTES_MAX: usize = 2_048;

/// How many unknown names a worker warns of.
const UNKNOWN_NAMES_MAX: usize = 100;

/// Runs the named jobs of one message queue. An unknown name fails the attempt, so that a newer worker can
/// take it.
///
/// Before a job's last attempt, the worker confirms its start, so a delivery that is lost on the way uses no
/// attempt. The worker's `timeout` begins after it. If the sender set no limit and the queue has a
/// dead-letter queue, the worker applies its own `max_attempts`. It dead-letters a delivery beyond that limit
/// without running it. A worker splits a request that a proxy rejects with 413. A result that is too large by
/// itself fails its job.
#[must_use = "a worker does nothing until it runs"]
pub struct JobWorker {
    worker: Worker,
    handlers: BTreeMap<String, Handler>,
    /// A mistake in adding a job, which running reports.
    problem: Option<String>,
}

impl Worker {
    /// Makes this a worker for named jobs, and adds the first. See [`JobWorker::job`].
    pub fn job<A, R, F>(
        self,
        job: &NamedJob<A, R>,
        handler: impl Fn(Job, A) -> F + Send + Sync + 'static,
    ) -> JobWorker
    where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send + 'static,
    {
        let worker = JobWorker {
            worker: self,
            handlers: BTreeMap::new(),
            problem: None,
        };
        worker.job(job, handler)
    }
}

impl JobWorker {
    /// Adds a job's handler. Arguments that do not decode, or a result of more than 1 MiB, dead-letter the
    /// job at once.
    pub fn job<A, R, F>(
        mut self,
        job: &NamedJob<A, R>,
        handler: impl Fn(Job, A) -> F + Send + Sync + 'static,
    ) -> Self
    where
        A: DeserializeOwned,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send + 'static,
    {
        let handle: Handler = Box::new(move |message: Message| {
            let arguments = match decode_arguments(message.body()) {
                Ok(arguments) => arguments,
                Err(error) => return fail(Failure::DeadLetter(format!("invalid arguments: {error}"))),
            };
            let job = Job::from(message);
            let handling = handler(job.clone(), arguments);
            Box::pin(async move {
                let _closer = Closer(job.message());
                let run = async {
                    let finished = async { job.finish(&handling.await?) };
                    let result = AssertUnwindSafe(finished).catch_unwind().await;
                    // The outcome ends the lease, so the output must be stored first, also after a panic.
                    if let Some(store) = Store::existing(job.message()) {
                        Box::pin(store.finish(!matches!(result, Ok(Ok(()))))).await?;
                    }
                    result.unwrap_or_else(|panic| resume_unwind(panic))
                };
                tokio::select! {
                    biased;
                    result = run => result,
                    never = job.keep_sending_progress() => match never {},
                }
            })
        });
        let name = job.name();
        let handle = with_rules(
            job.error_rules.clone(),
            |body| decode_arguments::<A>(body).is_ok(),
            handle,
        );
        if let Some(attempts) = job.attempts_max {
            self.worker.attempt_limits.insert(name.to_owned(), attempts);
        }
        if job.queue.name != self.worker.queue.name {
            self.problem = Some(format!(
                "the job {name:?} belongs to the queue {:?}",
                job.queue.name
            ));
        } else if self.handlers.insert(name.to_owned(), handle).is_some() {
            self.problem = Some(format!("the job {name:?} has two handlers"));
        }
        self
    }

    /// Like [`Worker::work`].
    pub async fn work(self) -> Result<(), LanewayError> {
        self.run(stop_signal()?).await
    }

    /// Like [`Worker::run`]. It first creates the queue if that is missing.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), LanewayError> {
        let Self {
            mut worker,
            handlers,
            problem,
        } = self;
        if let Some(problem) = problem {
            return Err(LanewayError::invalid(problem));
        }
        worker.queue.check_for_jobs()?;
        worker.validate()?;
        let mut stop = pin!(stop);
        let info = tokio::select! {
            created = Box::pin(worker.queue.create_if_missing(None)) => created?,
            () = &mut stop => return Ok(()),
        };
        let can_dead_letter = info.as_ref().is_none_or(|info| info.redrive.is_some());
        if let Some(info) = info {
            warn_of_endless_retries(&info);
            let limits = info.limits.unwrap_or_default();
            let per_key = limits.per_key.and_then(|key| key.max_in_flight);
            worker.limits_in_flight = limits.max_in_flight.or(per_key).is_some();
        }
        worker.can_dead_letter = can_dead_letter;
        worker.job_names = handlers.keys().cloned().collect();
        // The broker's hints allow prefetching here, but a crash would use up the limited attempts.
        if !can_dead_letter && !std::mem::take(&mut worker.attempt_limits).is_empty() {
            worker.prefetch.get_or_insert(0);
        }
        worker.receive_headers = receive_headers(&worker.attempt_limits);
        worker
            .receive_headers
            .push((JOB_NAMES_HEADER, names_header(&worker.job_names)));
        worker.may_prefetch_jobs = worker.prefetch.is_none() && low_limits_fit(&worker.attempt_limits);
        let unknown_names = Mutex::default();
        let dispatch = move |message: Message| {
            let keeps_retrying = !can_dead_letter && message.content.retries(&message.lease).keeps_retrying;
            let name = message
                .attributes()
                .get(NAME_ATTRIBUTE)
                .map_or("", String::as_str);
            let handling = match handlers.get(name) {
                Some(handler) => handler(message),
                None => {
                    warn_of_unknown_name(&unknown_names, message.queue(), name);
                    fail(Failure::Error(format!("{UNKNOWN_JOB}{name:?}")))
                }
            };
            handling.map_err(move |failure| match failure {
                // It will be retried, and middleware sees it as such.
                Failure::DeadLetter(reason) if keeps_retrying => Failure::Error(reason),
                failure => failure,
            })
        };
        worker.run(dispatch, stop).await
    }
}

impl std::fmt::Debug for JobWorker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobWorker")
            .field("worker", &self.worker)
            .field("jobs", &self.handlers.keys())
            .finish_non_exhaustive()
    }
}

/// Asks to confirm last attempts. The lowest limits come first, because a lost delivery harms those most.
fn receive_headers(limits: &BTreeMap<String, u32>) -> Vec<(&'static str, String)> {
    let mut limits = Vec::from_iter(limits);
    limits.sort_by_key(|(_, limit)| **limit);
    let mut form = String::new();
    for (name, limit) in limits.into_iter().take(JOB_ATTEMPTS_MAX) {
        let mut pair = String::from(if form.is_empty() { "" } else { "&" });
        push_encoded(&mut pair, name);
        pair += &format!("={limit}");
        if form.len() + pair.len() <= LIMITS_BYTES_MAX {
            form += &pair;
        }
    }
    let mut headers = vec![(CONFIRMS_START_HEADER, "1".to_owned())];
    headers.extend((!form.is_empty()).then_some((JOB_ATTEMPTS_HEADER, form)));
    headers
}

/// The whole names that fit.
fn names_header(names: &BTreeSet<String>) -> String {
    let mut form = String::new();
    for name in names {
        let mut part = String::from(if form.is_empty() { "" } else { "&" });
        push_encoded(&mut part, name);
        if form.len() + part.len() <= JOB_NAMES_BYTES_MAX {
            form += &part;
        }
    }
    form
}

fn warn_of_unknown_name(warned: &Mutex<BTreeSet<String>>, queue: &str, name: &str) {
    // The broker reads no more of a name.
    let name = &name[..name.floor_char_boundary(128)];
    let mut warned = warned.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.len() < UNKNOWN_NAMES_MAX && warned.insert(name.to_owned()) {
        tracing::warn!(%queue, job = ?name, "this worker does not know the job; if another service declares it, give each service its own queue");
    }
}

/// Whether the header has every limit that forbids prefetch, even if each byte of the names is escaped.
fn low_limits_fit(limits: &BTreeMap<String, u32>) -> bool {
    let low = limits.iter().filter(|(_, limit)| **limit < PREFETCH_ATTEMPTS_MIN);
    let bytes: usize = low.clone().map(|(name, _)| 3 * name.len() + "=1&".len()).sum();
    low.count() <= JOB_ATTEMPTS_MAX && bytes <= LIMITS_BYTES_MAX
}

fn warn_of_endless_retries(queue: &QueueInfo) {
    if queue.redrive.is_none() {
        tracing::warn!(queue = %queue.name, "the queue has no dead-letter queue, so failing jobs keep retrying unless they were sent with max_attempts");
    }
}

/// Also confirms the start of a last attempt. Its arguments are decoded before and after that, because they
/// need not be `Send`.
fn with_rules(rules: ErrorRules, decodes: fn(&str) -> bool, handler: Handler) -> Handler {
    let handler = Arc::new(handler);
    Box::new(move |message| {
        let handler = Arc::clone(&handler);
        Box::pin(rules.clone().apply(async move {
            if message.needs_confirmation() && decodes(message.body()) {
                Box::pin(message.confirm_start()).await?;
            }
            handler(message).await
        }))
    })
}

fn fail(failure: Failure) -> BoxFuture<'static, Result<(), Failure>> {
    Box::pin(ready(Err(failure)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_of_names_has_only_whole_names() {
        let names = ["b &", "a", &"c".repeat(JOB_NAMES_BYTES_MAX), "d"];
        assert_eq!(names_header(&names.map(str::to_owned).into()), "a&b%20%26&d");
    }

    #[test]
    fn the_header_has_the_lowest_limits_that_fit() {
        assert_eq!(receive_headers(&BTreeMap::new()).len(), 1);
        let mut limits = BTreeMap::from_iter((10..99).map(|n| (n.to_string(), 5)));
        limits.insert("z &ü".to_owned(), 1);
        assert!(low_limits_fit(&limits));
        limits.insert("a".repeat(LIMITS_BYTES_MAX), 1);
        assert!(!low_limits_fit(&limits));
        assert!(!low_limits_fit(&(10..99).map(|n| (n.to_string(), 4)).collect()));
        let (_, form) = &receive_headers(&limits)[1];
        assert!(
            form.starts_with("z%20%26%C3%BC=1&10=5&") && form.ends_with("&39=5"),
            "{form}"
        );
    }
}
