//! What the handler of a named job gets.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::FutureExt;
use laneway_wire::queues::ReceivedJob;
use laneway_wire::workflows::{AddJobsRequest, JOBS_PER_REQUEST_MAX, WorkflowJob};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::sleep;

use super::split::in_parts;
use super::{Failure, Message};
use crate::decode::from_json;
use crate::encode::to_json;
use crate::{Call, Client, Cluster, LanewayError};

pub(super) const RESULT_BYTES_MAX: usize = 1 << 20;
const CHARGE_MAX: u32 = 1_000_000_000;
const PROGRESS_BYTES_MAX: usize = 4 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The lines of a quicker job need no request of their own.
const LOG_DELAY: Duration = Duration::from_millis(100);

/// A page of added jobs ends with the job that reaches this size, well below the broker's 16 MiB.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// A running job. If it is cancelled, its handler's future is dropped within about a second.
#[derive(Clone, Debug)]
pub struct Job(Message);

/// For calling a handler in a test, with a [test message](crate::Queue::test_message).
impl From<Message> for Job {
    fn from(message: Message) -> Self {
        Self(message)
    }
}

impl Job {
    /// The id of the job's record. A message that was sent without `keep` has none, and stores no result.
    pub fn id(&self) -> Option<&str> {
        self.record().map(|record| record.id.as_str())
    }

    /// An id that is the same in every attempt, for a dedup id: the record's, or else the message's.
    pub fn stable_id(&self) -> &str {
        self.id().unwrap_or_else(|| self.0.id())
    }

    /// The id of its workflow.
    pub fn workflow(&self) -> Option<&str> {
        self.record()?.workflow.as_deref()
    }

    /// The name of its step.
    pub fn step(&self) -> Option<&str> {
        self.record()?.step.as_deref()
    }

    /// Its tenant or FIFO group. Pass it to [`NewMessage::lane`](crate::NewMessage::lane), so that a
    /// follow-up job obeys the same pause and limits.
    pub fn group(&self) -> Option<&str> {
        self.0.lane()
    }

    /// Its message, with the attempt and the attributes. A transaction that acknowledges it stores no result.
    pub fn message(&self) -> &Message {
        &self.0
    }

    /// How often it has slept, after a [`Failure::Sleep`] or a wait.
    pub fn sleeps(&self) -> u32 {
        self.record().and_then(|record| record.sleeps).unwrap_or(0)
    }

    /// The value that it was woken with, or `None` without a wake. It stays until the job sleeps again.
    pub fn signal<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        let woken = self.record().filter(|record| record.woken);
        woken
            .map(|record| from_json(record.signal.as_deref().map_or("null", RawValue::get)))
            .transpose()
    }

    /// Reports progress of up to 4 KiB, without waiting. It never fails: a larger value, or one that is not
    /// JSON, is dropped with a warning.
    ///
    /// The latest value is sent at most once a second, and once more when the attempt ends.
    pub fn progress(&self, value: &(impl Serialize + ?Sized)) -> Result<(), Failure> {
        let (lease, index) = (&self.0.lease, self.0.index);
        let value = match encode("progress", value, PROGRESS_BYTES_MAX) {
            Ok(value) => value,
            Err(error) => {
                if lease.reports.values().dropped_progress.replace(index) != Some(index) {
                    tracing::warn!(queue = %self.0.queue(), id = self.stable_id(), error, "progress was dropped");
                }
                return Ok(());
            }
        };
        // A clone may outlive its handler.
        if self.0.index >= lease.handled.load(SeqCst) {
            let mut values = lease.reports.values();
            values.progress = Some((self.0.index, value.into()));
            // Without a record there is nowhere to send it.
            values.is_progress_sent = self.record().is_none();
            lease.reports.has_progress.notify_one();
        }
        Ok(())
    }

    /// Adds a line of up to 4 KiB to the job's log, which keeps its last 16 KiB. It does not wait.
    ///
    /// The lines are sent at most once a second, and with the attempt's outcome.
    pub fn log(&self, text: impl AsRef<str>) {
        let (text, lease) = (text.as_ref(), &self.0.lease);
        if let Some(recording) = &lease.recording {
            recording.log(text);
        } else if self.record().is_some() {
            lease
                .reports
                .values()
                .logs
                .entry(self.0.index)
                .or_default()
                .add(text);
            lease.reports.has_progress.notify_one();
        }
    }

    /// Reports what this run has used, which counts towards rates in place of the job's
    /// [cost](crate::NewMessage::cost). Its calls add up, to at most a billion, and travel with its outcome.
    pub fn charge(&self, amount: u32) {
        let lease = &self.0.lease;
        if let Some(recording) = &lease.recording {
            recording.charge(amount);
        } else if self.record().is_some() && lease.takes_costs() {
            let mut values = lease.reports.values();
            let total = values.charges.entry(self.0.index).or_default();
            *total = total.saturating_add(amount).min(CHARGE_MAX);
        }
    }

    /// The latest progress, which at first is that of an earlier attempt.
    pub fn last_progress<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        let own = self.0.lease.reports.values().progress.clone();
        let own = own.as_ref().filter(|(index, _)| *index == self.0.index);
        let latest = own.map(|(_, value)| &**value);
        let latest = latest.or_else(|| self.record()?.progress.as_deref());
        from_json(latest.map_or("null", RawValue::get))
    }

    /// The results of the jobs that have succeeded in a step of its workflow, in the order added.
    pub async fn results<T: DeserializeOwned>(&self, step: &str) -> Result<Vec<T>, LanewayError> {
        let workflow = self.cluster().workflow_handle(self.own_workflow()?);
        workflow.results(step).await
    }

    /// Adds any number of jobs to its own step, or to one that waits for it, and returns how many were new.
    ///
    /// Each has a key, and a key that the step has is skipped. So another attempt can add them all again.
    pub async fn add<K: ToString>(
        &self,
        step: &str,
        calls: impl IntoIterator<Item = (K, Call)>,
    ) -> Result<usize, LanewayError> {
        let (mut page, mut added) = (Page::default(), 0);
        for (key, call) in calls {
            let mut job = call.into_job(self.cluster()).await?;
            job.key = Some(key.to_string());
            if page.add(job) {
                added += self.add_page(step, page.take()).await?;
            }
        }
        Ok(added + self.add_page(step, page.take()).await?)
    }

    async fn add_page(&self, step: &str, jobs: Vec<WorkflowJob>) -> Result<usize, LanewayError> {
        let are_new = in_parts(&jobs, |part| Box::pin(self.add_part(step, part.to_vec()))).await?;
        are_new.into_iter().map(|is_new| is_new.map(usize::from)).sum()
    }

    async fn add_part(
        &self,
        step: &str,
        jobs: Vec<WorkflowJob>,
    ) -> Result<Vec<Result<bool, LanewayError>>, LanewayError> {
        let mut request = AddJobsRequest::default();
        (request.receipt, request.jobs) = (self.0.receipt().to_owned(), jobs);
        let (cluster, workflow, request) = (self.cluster(), self.own_workflow()?, &request);
        let queues = request.jobs.iter().map(|job| job.queue.as_str()).collect();
        let attempt = move |client: Client| async move { client.add_jobs(workflow, step, request).await };
        let response = cluster
            .creating_queues(queues, || cluster.request(attempt))
            .await?;
        Ok(response.jobs.iter().map(|job| Ok(!job.duplicate)).collect())
    }

    /// Leaves the result for the ack.
    pub(super) fn finish(&self, result: &impl Serialize) -> Result<(), Failure> {
        if self.record().is_some() {
            // Another attempt would only produce the same value.
            let result = encode("result", result, RESULT_BYTES_MAX).map_err(Failure::DeadLetter)?;
            let mut values = self.0.lease.reports.values();
            if result.get() != "null" {
                values.results.insert(self.0.index, result);
            }
        }
        Ok(())
    }

    pub(super) async fn keep_sending_progress(&self) -> Infallible {
        loop {
            self.0.lease.reports.has_progress.notified().await;
            let lease = Arc::clone(&self.0.lease);
            if lease.reports.unsent_progress().is_none() && lease.reports.has_new_lines(self.0.index) {
                // This request ends with the handler, because no outcome must wait for it.
                sleep(LOG_DELAY).await;
                Box::pin(lease.send_report(Some(self.0.index))).await;
            } else {
                let request = async move { lease.send_progress().await }.boxed().shared();
                self.0.lease.reports.values().progress_request = Some(request.clone());
                request.await;
            }
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    fn record(&self) -> Option<&ReceivedJob> {
        self.0.content.job.as_deref()
    }

    fn own_workflow(&self) -> Result<&str, LanewayError> {
        self.workflow()
            .ok_or_else(|| LanewayError::invalid("this job is not part of a workflow"))
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.0.lease.worker.queue.cluster
    }
}

/// The jobs of one request.
#[derive(Default)]
pub(super) struct Page {
    jobs: Vec<WorkflowJob>,
    bytes: usize,
}

impl Page {
    /// Returns whether the page is full.
    pub(super) fn add(&mut self, job: WorkflowJob) -> bool {
        let attributes = job
            .attributes
            .iter()
            .map(|(name, value)| name.len() + value.len());
        self.bytes += job.body.len() + attributes.sum::<usize>();
        self.jobs.push(job);
        self.jobs.len() == JOBS_PER_REQUEST_MAX || self.bytes >= PAGE_BYTES_MAX
    }

    pub(super) fn take(&mut self) -> Vec<WorkflowJob> {
        std::mem::take(self).jobs
    }
}

pub(super) fn encode(
    what: &str,
    value: &(impl Serialize + ?Sized),
    bytes_max: usize,
) -> Result<Box<RawValue>, String> {
    let value = to_json(value).map_err(|error| format!("the {what} is not JSON: {error}"))?;
    match value.get().len() {
        bytes if bytes > bytes_max => Err(format!(
            "payload_too_large: the {what} has {bytes} bytes, and the limit is {bytes_max}"
        )),
        _ => Ok(value),
    }
}
