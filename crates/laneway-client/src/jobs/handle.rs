//! Following and cancelling a job or a workflow, from any process.

use std::marker::PhantomData;
use std::sync::Once;
use std::time::Duration;

use laneway_wire::queues::PAGE_MAX;
use laneway_wire::workflows::{Job, JobState, WakeRequest, Workflow, WorkflowState};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::error_rules::is_in_job;
use crate::decode::from_json;
use crate::encode::to_json;
use crate::failover::{RETRY_TIMEOUT, unique_id};
use crate::{Client, Cluster, LanewayError, Queue};

/// The broker does not hold a long poll for a job that it lacks.
pub(super) const UNSENT_PAUSE: Duration = Duration::from_millis(250);

/// A job whose result is an `R`.
#[derive(Clone, Debug)]
pub struct JobHandle<R> {
    pub(super) cluster: Cluster,
    id: String,
    pub(super) is_duplicate: bool,
    /// The job may reach the broker later, from a transaction or the outbox.
    pub(super) may_be_unsent: bool,
    result: PhantomData<fn() -> R>,
}

/// Why [`JobHandle::result`] has no result.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JobError {
    /// The job failed, or was cancelled or skipped. Its record has the `state`, `reason` and `error`.
    #[error("{}", describe(.0))]
    Unsuccessful(Box<Job>),
    /// The record could not be read, or its result has another type.
    #[error(transparent)]
    Request(#[from] LanewayError),
    /// [`NamedJob::send_and_wait`](crate::NamedJob::send_and_wait) has stored the job, and its wait has timed
    /// out or failed. The job goes on, so wait for it with [`Cluster::job`] instead of sending it again.
    #[error("job {id} is stored, but its end is unknown: {source}")]
    #[non_exhaustive]
    Unfinished {
        /// The job's id.
        id: String,
        /// Its code is `wait_timeout` after the timeout.
        source: LanewayError,
    },
}

/// A workflow that was started.
#[derive(Clone, Debug)]
pub struct WorkflowHandle {
    cluster: Cluster,
    id: String,
    pub(super) is_duplicate: bool,
}

impl Cluster {
    /// The job with this id. It sends no request.
    pub fn job<R>(&self, id: &str) -> JobHandle<R> {
        JobHandle {
            cluster: self.clone(),
            id: id.to_owned(),
            is_duplicate: false,
            may_be_unsent: false,
            result: PhantomData,
        }
    }

    /// The workflow with this id. It sends no request.
    pub fn workflow_handle(&self, id: &str) -> WorkflowHandle {
        WorkflowHandle {
            cluster: self.clone(),
            id: id.to_owned(),
            is_duplicate: false,
        }
    }
}

impl Queue {
    /// The job that holds this unique key among those of `group`. `None` once the key is free.
    pub async fn find_job<R>(
        &self,
        unique_key: &str,
        group: Option<&str>,
    ) -> Result<Option<JobHandle<R>>, LanewayError> {
        self.check_for_jobs()?;
        let find = |client: Client| async move { self.at(&client).unique_job(unique_key, group).await };
        match self.cluster.request(find).await {
            Err(error) if error.code() == "job_not_found" => Ok(None),
            found => Ok(Some(self.cluster.job(&found?.id))),
        }
    }
}

impl<R> JobHandle<R> {
    /// The id, for [`Cluster::job`].
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the send stored nothing, and this is the job of an earlier one.
    pub fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Reads the job's record. Fails with `job_not_found` once that has expired.
    pub async fn status(&self) -> Result<Job, LanewayError> {
        self.read(Duration::ZERO).await
    }

    /// Waits for the job's end. Dropping the future, as `tokio::time::timeout` does, cancels nothing.
    ///
    /// In a handler, use [`Job::child`](crate::Job::child), which frees the handler while it waits.
    pub async fn result(&self) -> Result<R, JobError>
    where
        R: DeserializeOwned,
    {
        warn_in_job();
        outcome_of(self.end().await?)
    }

    /// Waits for the record of the job's end.
    pub(super) async fn end(&self) -> Result<Job, LanewayError> {
        let has_ended = |job: &Job| job.state.has_ended();
        let read = |wait: Duration| async move {
            match self.read(wait).await {
                Err(error) if self.may_be_unsent && error.may_be_missing("job_not_found") => {
                    tokio::time::sleep(wait.min(UNSENT_PAUSE)).await;
                    // Its state is `waiting`.
                    Ok(Job::default())
                }
                result => result,
            }
        };
        self.cluster.waits().until(has_ended, read).await
    }

    /// Cancels the job, or returns false if it has succeeded. A running handler stops at its next renewal or
    /// progress.
    pub async fn cancel(&self) -> Result<bool, LanewayError> {
        let cancel = |client: Client| async move { client.cancel_job(&self.id).await };
        was_cancelled(self.cluster.request(cancel).await)
    }

    /// Ends the job's sleep, or else its next one, and gives it a [signal](crate::Job::signal) of up to
    /// 4 KiB. Fails with `job_ended` if it has ended.
    pub async fn wake(&self, signal: &(impl Serialize + ?Sized)) -> Result<(), LanewayError> {
        self.send_wake(None, to_json(signal)?).await
    }

    /// Gives the job's [wait](crate::Job::wait_for) of this name a value of up to 64 KiB, also before the job
    /// has reached it. Returns false if that changed nothing, because the wait has a value or has timed out,
    /// or the job has ended.
    pub async fn wake_named(
        &self,
        name: &str,
        value: &(impl Serialize + ?Sized),
    ) -> Result<bool, LanewayError> {
        match self.send_wake(Some(name), to_json(value)?).await {
            Err(error) if matches!(error.code(), "already_woken" | "wait_timed_out" | "job_ended") => {
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    async fn send_wake(&self, name: Option<&str>, signal: Box<RawValue>) -> Result<(), LanewayError> {
        let mut request = WakeRequest::default();
        (request.name, request.signal) = (name.map(str::to_owned), Some(signal));
        let (request, id) = (&request, &unique_id());
        let wake =
            |client: Client| async move { client.with_request_id(id).wake_job(&self.id, request).await };
        self.cluster.request(wake).await
    }

    async fn read(&self, wait: Duration) -> Result<Job, LanewayError> {
        let read = |client: Client, wait| async move { client.job(&self.id, wait).await };
        self.cluster.long_poll(wait, Some(RETRY_TIMEOUT), read).await
    }
}

impl WorkflowHandle {
    /// The id, for [`Cluster::workflow_handle`].
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the broker already had this workflow.
    pub fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }

    /// Reads the state of the workflow and its steps.
    pub async fn status(&self) -> Result<Workflow, LanewayError> {
        self.read(Duration::ZERO).await
    }

    /// Waits until the workflow has ended, also without success, or is parked. Dropping the future cancels
    /// nothing.
    pub async fn wait(&self) -> Result<Workflow, LanewayError> {
        let has_stopped = |workflow: &Workflow| workflow.state != WorkflowState::Running;
        self.cluster
            .waits()
            .until(has_stopped, |wait| self.read(wait))
            .await
    }

    /// Cancels every job that has not ended, or returns false if the workflow has succeeded.
    pub async fn cancel(&self) -> Result<bool, LanewayError> {
        let cancel = |client: Client| async move { client.cancel_workflow(&self.id).await };
        was_cancelled(self.cluster.request(cancel).await)
    }

    /// The results of a step's jobs that have succeeded, in the order added.
    pub async fn results<T: DeserializeOwned>(&self, step: &str) -> Result<Vec<T>, LanewayError> {
        self.map_jobs(step, Some(JobState::Succeeded), |job| result_of(&job))
            .await
    }

    /// The jobs of a step, in the order added. [`Client::step_jobs`] reads one page.
    pub async fn jobs(&self, step: &str, state: Option<JobState>) -> Result<Vec<Job>, LanewayError> {
        self.map_jobs(step, state, Ok).await
    }

    async fn map_jobs<T>(
        &self,
        step: &str,
        state: Option<JobState>,
        convert: fn(Job) -> Result<T, LanewayError>,
    ) -> Result<Vec<T>, LanewayError> {
        let (mut all, mut next) = (Vec::new(), None::<String>);
        loop {
            let cursor = next.as_deref();
            let read = |client: Client| async move {
                client.step_jobs(&self.id, step, state, PAGE_MAX, cursor).await
            };
            let page = self.cluster.request(read).await?;
            for job in page.jobs {
                all.push(convert(job)?);
            }
            next = page.next_cursor;
            if next.is_none() {
                return Ok(all);
            }
        }
    }

    async fn read(&self, wait: Duration) -> Result<Workflow, LanewayError> {
        let read = |client: Client, wait| async move { client.workflow(&self.id, wait).await };
        self.cluster.long_poll(wait, Some(RETRY_TIMEOUT), read).await
    }
}

/// If every handler waits like this, none is left to run the jobs that they wait for.
pub(super) fn warn_in_job() {
    static WARNING: Once = Once::new();
    if is_in_job() {
        WARNING.call_once(|| {
            tracing::warn!("a job that waits for another's result keeps its handler and its place in limits; use Job::child, which frees both");
        });
    }
}

pub(crate) fn outcome_of<T: DeserializeOwned>(job: Job) -> Result<T, JobError> {
    match job.state {
        JobState::Succeeded => Ok(result_of(&job)?),
        _ => Err(JobError::Unsuccessful(Box::new(job))),
    }
}

fn result_of<T: DeserializeOwned>(job: &Job) -> Result<T, LanewayError> {
    from_json(job.result.as_deref().map_or("null", RawValue::get))
        .map_err(|error| LanewayError::new("wrong_type", format!("the result of job {}: {error}", job.id)))
}

fn was_cancelled<T>(response: Result<T, LanewayError>) -> Result<bool, LanewayError> {
    match response {
        Err(error) if error.code() == "job_ended" => Ok(false),
        response => response.map(|_| true),
    }
}

fn describe(job: &Job) -> String {
    let reason = job.reason.map(|reason| format!(" ({})", reason.as_str()));
    let error = job.error.as_ref().map(|error| format!(": {error}"));
    let (reason, error) = (reason.unwrap_or_default(), error.unwrap_or_default());
    format!("job {} ended as {}{reason}{error}", job.id, job.state.as_str())
}
