//! Named jobs. The attribute `job` has the name and the body has the arguments, as in the other libraries.

use std::error::Error;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use laneway_wire::schedules::ScheduleMessage;
use laneway_wire::workflows::{Job, WorkflowJob};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::error_rules::ErrorRules;
use super::handle::{JobError, JobHandle, outcome_of, warn_in_job};
use crate::decode::from_json;
use crate::encode::to_json;
use crate::failover::random_uuid;
use crate::handle::{Kind, whole_seconds};
use crate::producer::{SEND_WAIT, exponential_backoff};
use crate::{Cluster, LanewayError, NewMessage, Producer, Queue};

pub(crate) const NAME_ATTRIBUTE: &str = "job";

const KEEP: Duration = Duration::from_secs(24 * 3600);

/// A job of one queue, with arguments `A` and a result `R`. Cheap to clone; share one, so that sends travel
/// together.
///
/// A missing queue is created with the defaults of [`Queue::create_for_jobs`].
#[derive(Debug)]
pub struct NamedJob<A, R> {
    pub(crate) queue: Queue,
    name: Arc<str>,
    producer: Arc<OnceLock<Producer>>,
    pub(crate) attempts_max: Option<u32>,
    backoff: Option<(Duration, Duration)>,
    pub(crate) error_rules: ErrorRules,
    types: PhantomData<fn(A) -> R>,
}

/// A job with its arguments, for a step of a workflow or as a child. An error in making it fails the request
/// that gets it.
#[derive(Clone, Debug)]
#[must_use = "a call does nothing until it is in a workflow or is a child"]
pub struct Call {
    queue: String,
    pub(crate) message: Result<NewMessage, LanewayError>,
}

impl Queue {
    /// Names a job of this message queue. It sends no request.
    pub fn job<A, R>(&self, name: &str) -> NamedJob<A, R> {
        NamedJob {
            queue: self.clone(),
            name: name.into(),
            producer: Arc::default(),
            attempts_max: None,
            backoff: None,
            error_rules: ErrorRules::default(),
            types: PhantomData,
        }
    }

    pub(crate) fn check_for_jobs(&self) -> Result<(), LanewayError> {
        match self.kind {
            Kind::Message => Ok(()),
            Kind::Lane => Err(LanewayError::invalid(
                "jobs need a message queue: use Cluster::message_queue",
            )),
        }
    }
}

impl<A, R> NamedJob<A, R> {
    /// The name by which a worker finds its handler.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets [`NewMessage::max_attempts`] for every send and call. In a queue with a dead-letter queue, a
    /// worker also applies it to the jobs that were sent without a limit.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.attempts_max = Some(attempts);
        self
    }

    /// Sets [`NewMessage::backoff`] for every send and call.
    #[must_use]
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        self.backoff = Some((first, max));
        self
    }

    /// Dead-letters the job at once if its handler's error, or one of that error's sources, is an `E` that
    /// `matches`. It can be given several times, and wins over [`Self::retry_on`].
    ///
    /// Both apply to the errors that `?` or `into` converts in the handler's own task. So a panic, a timeout
    /// and a [`Failure`](crate::Failure) that the handler builds keep their meaning.
    #[must_use]
    pub fn give_up_on<E: Error + 'static>(mut self, matches: fn(&E) -> bool) -> Self {
        self.error_rules.give_up_on.push(ErrorRules::rule(matches));
        self
    }

    /// The opposite of [`Self::give_up_on`]: an error that no `retry_on` matches dead-letters the job at
    /// once.
    #[must_use]
    pub fn retry_on<E: Error + 'static>(mut self, matches: fn(&E) -> bool) -> Self {
        self.error_rules.retry_on.push(ErrorRules::rule(matches));
        self
    }
}

impl<A: Serialize, R> NamedJob<A, R> {
    /// Sends the job, and returns when it is durable. Its record lasts for a day after its end.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let math = cluster.message_queue("math");
    /// let double = math.job::<u32, u32>("double").max_attempts(25);
    /// let handle = double.send(&21).await?;
    /// let worker = math.worker().job(&double, |_job, number| async move { Ok(number * 2) });
    /// worker.run(async { assert_eq!(handle.result().await.ok(), Some(42)) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn send(&self, arguments: &A) -> Result<JobHandle<R>, LanewayError> {
        self.send_with(arguments, |message| message).await
    }

    /// Like [`Self::send`], with options such as `|message| message.priority(9)`.
    pub async fn send_with(
        &self,
        arguments: &A,
        options: impl FnOnce(NewMessage) -> NewMessage,
    ) -> Result<JobHandle<R>, LanewayError> {
        let (handle, _) = self.store(options(self.message(arguments)?), false).await?;
        Ok(handle)
    }

    /// Like [`Self::send`] and then [`JobHandle::result`], in one request if the job ends within a second.
    ///
    /// After `limit` it fails with [`JobError::Unfinished`], which has the id of the job that goes on. The
    /// limit does not cut the send short, and `Duration::MAX` stands for none.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let sums = cluster.message_queue("sums");
    /// let add = sums.job::<[u32; 2], u32>("add");
    /// let worker = sums.worker().job(&add, |_job, [a, b]| async move { Ok(a + b) });
    /// let sum = add.send_and_wait(&[2, 3], Duration::from_secs(60));
    /// worker.run(async { assert_eq!(sum.await.ok(), Some(5)) }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn send_and_wait(&self, arguments: &A, limit: Duration) -> Result<R, JobError>
    where
        R: DeserializeOwned,
    {
        self.send_and_wait_with(arguments, limit, |message| message).await
    }

    /// Like [`Self::send_and_wait`], with the options of [`Self::send_with`].
    pub async fn send_and_wait_with(
        &self,
        arguments: &A,
        limit: Duration,
        options: impl FnOnce(NewMessage) -> NewMessage,
    ) -> Result<R, JobError>
    where
        R: DeserializeOwned,
    {
        warn_in_job();
        let (started, message) = (Instant::now(), options(self.message(arguments)?));
        let (handle, record) = self.store(message, limit >= SEND_WAIT).await?;
        if let Some(job) = record.filter(|job| job.state.has_ended()) {
            return outcome_of(job);
        }
        let timed_out = |_| Err(LanewayError::new("wait_timeout", format!("waited {limit:?}")));
        let end = timeout(limit.saturating_sub(started.elapsed()), handle.end()).await;
        outcome_of(end.unwrap_or_else(timed_out).map_err(|source| {
            let id = handle.id().to_owned();
            JobError::Unfinished { id, source }
        })?)
    }

    /// Also returns the job's record, if the send `may_wait` and has read that.
    async fn store(
        &self,
        message: NewMessage,
        may_wait: bool,
    ) -> Result<(JobHandle<R>, Option<Job>), LanewayError> {
        let (keep_record, mut record) = oneshot::channel();
        let producer = self.producer.get_or_init(|| self.queue.producer());
        let (producer, queue) = (producer.clone(), self.queue.clone());
        let send = move |mut message: NewMessage| async move {
            message.creates_queue = true;
            let send = || async {
                if may_wait {
                    return producer.send_waiting(message.clone()).await;
                }
                Ok((producer.buffer(message.clone()).await?.await?, None))
            };
            let (sent, job) = queue.cluster.creating_queues([queue.name()].into(), send).await?;
            drop(keep_record.send(job));
            Ok(sent)
        };
        let sent = self.queue.send_with_middleware(message, send).await?;
        let Some(id) = &sent.job_id else {
            let text = format!(
                "this is a duplicate of message {}, which has no job record",
                sent.id
            );
            return Err(LanewayError::new("job_not_found", text));
        };
        let mut handle = self.queue.cluster.job(id);
        handle.is_duplicate = sent.duplicate;
        Ok((handle, record.try_recv().ok().flatten()))
    }

    /// The job as a message, for a [`Transaction`](crate::Transaction) or a [`Producer`]. These create no
    /// queue.
    pub fn message(&self, arguments: &A) -> Result<NewMessage, LanewayError> {
        Ok(self.declared(arguments)?.keep(KEEP))
    }

    /// Like [`Self::message`], with a new [job id](NewMessage::job_id) and the handle for it. So a
    /// transaction or an [outbox row](NewMessage::into_outbox_row) can store the id before it commits.
    ///
    /// The handle's `result` also waits while the broker has no such job, so give it a timeout.
    pub fn prepare(&self, arguments: &A) -> Result<(NewMessage, JobHandle<R>), LanewayError> {
        let mut handle = self.queue.cluster.job(&random_uuid());
        handle.may_be_unsent = true;
        Ok((self.message(arguments)?.job_id(handle.id()), handle))
    }

    /// The job as the message of a schedule for its queue, so that each run has a record.
    pub fn schedule_message(&self, arguments: &A) -> Result<ScheduleMessage, LanewayError> {
        let mut message = ScheduleMessage::new(self.encode(arguments)?.get());
        message
            .attributes
            .insert(NAME_ATTRIBUTE.to_owned(), self.name().to_owned());
        (message.keep, message.max_attempts) = (Some(whole_seconds(KEEP)), self.attempts_max);
        message.backoff = self.backoff.map(|(first, max)| exponential_backoff(first, max));
        Ok(message)
    }

    /// The job for a step of a workflow, or as a [child](crate::Job::children). It sends no request.
    pub fn call(&self, arguments: &A) -> Call {
        Call {
            queue: self.queue.name.to_string(),
            message: self.declared(arguments),
        }
    }

    /// The message with the job's name and retry settings.
    fn declared(&self, arguments: &A) -> Result<NewMessage, LanewayError> {
        let mut message = NewMessage::raw(self.encode(arguments)?).attribute(NAME_ATTRIBUTE, self.name());
        if let Some(attempts) = self.attempts_max {
            message = message.max_attempts(attempts);
        }
        if let Some((first, max)) = self.backoff {
            message = message.backoff(first, max);
        }
        Ok(message)
    }

    fn encode(&self, arguments: &A) -> Result<Box<RawValue>, LanewayError> {
        self.queue.check_for_jobs()?;
        let body = to_json(arguments)?;
        if size_of::<A>() == 0 && body.get() == "null" {
            return Ok(to_raw_value(&serde_json::Map::new())?);
        }
        Ok(body)
    }
}

impl<A, R> Clone for NamedJob<A, R> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            name: Arc::clone(&self.name),
            producer: Arc::clone(&self.producer),
            error_rules: self.error_rules.clone(),
            ..*self
        }
    }
}

impl Call {
    /// Delays the job from the start of its step, in whole seconds, rounded up.
    pub fn delay(self, delay: Duration) -> Self {
        self.with(|message| message.delay(delay))
    }

    /// Sets the priority: 0, the default, to 9, which is delivered first.
    pub fn priority(self, priority: u8) -> Self {
        self.with(|message| message.priority(priority))
    }

    /// Sets [`NewMessage::cost`].
    pub fn cost(self, cost: u32) -> Self {
        self.with(|message| message.cost(cost))
    }

    /// Adds an attribute.
    pub fn attribute(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.with(|message| message.attribute(name, value))
    }

    pub(crate) async fn into_job(self, cluster: &Cluster) -> Result<WorkflowJob, LanewayError> {
        let queue = cluster.message_queue(&self.queue);
        queue
            .apply_middleware(self.message?)
            .await?
            .into_workflow_job(self.queue)
    }

    fn with(mut self, change: impl FnOnce(NewMessage) -> NewMessage) -> Self {
        self.message = self.message.map(change);
        self
    }
}

/// The other libraries write "no arguments" as `{}`, and serde writes `()` as `null`.
pub(crate) fn decode_arguments<A: DeserializeOwned>(body: &str) -> serde_json::Result<A> {
    match from_json(body) {
        Err(_) if size_of::<A>() == 0 && body == "{}" => from_json("null"),
        result => result,
    }
}
