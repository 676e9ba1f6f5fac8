//! A message to send, and its form in each kind of request.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use laneway_wire::queues::{Attributes, Backoff, OnDuplicate, RetryPolicy};
use laneway_wire::workflows::{SendJobRequest, WorkflowJob};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::encode::to_json;
use crate::failover::unique_id;
use crate::handle::whole_seconds;
use crate::jobs::named::NAME_ATTRIBUTE;
use crate::{LanewayError, Push};

/// The end of the year 9999, after which RFC 3339 has no times.
const UNIX_TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

/// A message to send.
#[derive(Clone, Debug)]
pub struct NewMessage {
    pub(super) body: Box<RawValue>,
    pub(super) lane: Option<String>,
    pub(super) dedup_id: Option<String>,
    attributes: Attributes,
    controls: Controls,
    /// Whether it comes from a named job's send, which creates a missing queue.
    pub(crate) creates_queue: bool,
}

/// The job controls of a message, as a request has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Controls {
    #[serde(skip_serializing_if = "Option::is_none")]
    delay: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deliver_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_duplicate: Option<OnDuplicate>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keep: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff: Option<RetryPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cost: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_wait: Option<u32>,
}

/// The columns `key`, `body` and `options` of an outbox row. Insert them with the name of the `queue`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct OutboxRow {
    /// The lane or group, if it was given one.
    pub key: Option<String>,
    /// The payload as JSON text.
    pub body: String,
    /// The other fields of the send, as a JSON object.
    pub options: serde_json::Value,
}

/// A message in a request to a message queue.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SendMessage<'a> {
    body: &'a str,
    #[serde(skip_serializing_if = "Attributes::is_empty")]
    attributes: &'a Attributes,
    #[serde(flatten)]
    controls: &'a Controls,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dedup_id: Option<&'a str>,
}

impl NewMessage {
    /// A message whose payload is `value` as JSON. It fails for NaN and the infinities, which JSON cannot
    /// hold.
    pub fn json(value: &(impl Serialize + ?Sized)) -> Result<Self, LanewayError> {
        Ok(Self::raw(to_json(value)?))
    }

    /// A message whose payload is JSON text already.
    pub fn raw(body: Box<RawValue>) -> Self {
        Self {
            body,
            lane: None,
            dedup_id: None,
            attributes: Attributes::new(),
            controls: Controls::default(),
            creates_queue: false,
        }
    }

    /// Sets the lane, the group in a FIFO queue, or the key of a standard queue's limits per key.
    #[must_use]
    pub fn lane(mut self, lane: impl Into<String>) -> Self {
        self.lane = Some(lane.into());
        self
    }

    /// Sets the id under which the broker recognizes a repeat of this message, also from another process.
    #[must_use]
    pub fn dedup_id(mut self, id: impl Into<String>) -> Self {
        self.dedup_id = Some(id.into());
        self
    }

    /// Adds an attribute. Only message queues have them.
    #[must_use]
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.attributes.insert(name.into(), value.into());
        self
    }

    /// Delays the first delivery, in whole seconds, rounded up, by up to 366 days. Only message queues can.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.controls.delay = Some(whole_seconds(delay));
        self
    }

    /// Sets the time of the first delivery, instead of a delay. A past time means now. Only message queues
    /// can.
    #[must_use]
    pub fn deliver_at(mut self, time: SystemTime) -> Self {
        let time = time.clamp(UNIX_EPOCH, UNIX_EPOCH + UNIX_TIME_MAX);
        self.controls.deliver_at = Some(humantime::format_rfc3339_nanos(time).to_string());
        self
    }

    /// Sets the priority in a standard queue: 0, the default, to 9, which is delivered first.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.controls.priority = Some(priority);
        self
    }

    /// Makes this a duplicate while a message with the same key is waiting or in flight in the standard
    /// queue.
    #[must_use]
    pub fn unique_key(mut self, key: impl Into<String>) -> Self {
        self.controls.unique_key = Some(key.into());
        self
    }

    /// Says whether a duplicate of a [`Self::unique_key`] is ignored, which is the default, or replaces the
    /// waiting message.
    #[must_use]
    pub fn on_duplicate(mut self, action: OnDuplicate) -> Self {
        self.controls.on_duplicate = Some(action);
        self
    }

    /// Limits how long [replacements](Self::on_duplicate) can postpone the message, from the first send that
    /// they replace. It counts in whole seconds, rounded up.
    #[must_use]
    pub fn max_wait(mut self, wait: Duration) -> Self {
        self.controls.max_wait = Some(whole_seconds(wait));
        self
    }

    /// Sets how much each run of a job counts towards its queue's and its tenant's rate: 1, the default, to a
    /// million. [`Job::charge`](crate::Job::charge) corrects it.
    #[must_use]
    pub fn cost(mut self, cost: u32) -> Self {
        self.controls.cost = Some(cost);
        self
    }

    /// Lets the message expire this long after it is due, in whole seconds, rounded up. Only message queues
    /// can.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.controls.ttl = Some(whole_seconds(ttl));
        self
    }

    /// Makes it a job, whose record lasts this long after its end: a minute to 30 days. Only message queues
    /// can.
    #[must_use]
    pub fn keep(mut self, keep: Duration) -> Self {
        self.controls.keep = Some(whole_seconds(keep));
        self
    }

    /// Chooses the id of a job, which must be a UUID. Sending it again is a duplicate while the record lasts,
    /// so it excludes a dedup id and a unique key.
    #[must_use]
    pub fn job_id(mut self, id: impl Into<String>) -> Self {
        self.controls.job_id = Some(id.into());
        self
    }

    /// Allows a job 1 to 1,000 attempts, in place of its queue's limit. The broker counts them, so one that
    /// kills its worker counts too.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.controls.max_attempts = Some(attempts);
        self
    }

    /// Makes a job wait `first` after its first failure, and twice as long after each further one, up to
    /// `max`. Both are rounded up to seconds, and are at most 12 hours.
    #[must_use]
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        self.controls.backoff = Some(exponential_backoff(first, max));
        self
    }

    /// The payload as JSON text.
    pub fn body(&self) -> &str {
        self.body.get()
    }

    /// The attributes. That of the name `job` has the name of a named job.
    pub fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    /// The message as a row for the outbox table, in a message queue's form.
    pub fn into_outbox_row(self) -> Result<OutboxRow, LanewayError> {
        let mut options = serde_json::to_value(self.encode())?;
        if let Some(fields) = options.as_object_mut() {
            fields.retain(|name, _| name != "body" && name != "groupId");
        }
        let (body, key, _) = self.into_delivered();
        Ok(OutboxRow {
            key,
            body: body.into(),
            options,
        })
    }

    pub(crate) fn encode(&self) -> SendMessage<'_> {
        SendMessage {
            body: self.body.get(),
            attributes: &self.attributes,
            controls: &self.controls,
            group_id: self.lane.as_deref(),
            dedup_id: self.dedup_id.as_deref(),
        }
    }

    /// A duplicate rolls a transaction back, so its messages must not be deduplicated by their content.
    pub(crate) fn for_transaction(mut self) -> Self {
        if self.controls.unique_key.is_none() && self.controls.job_id.is_none() {
            self.dedup_id.get_or_insert_with(unique_id);
        }
        self
    }

    pub(crate) fn into_push(self, queue: &str) -> Result<Push, LanewayError> {
        self.check_for_lane()?;
        Ok(Push {
            queue: queue.to_owned(),
            lane: self.lane,
            transaction_id: self.dedup_id,
            payload: self.body,
        })
    }

    pub(crate) fn from_push(push: Push) -> Self {
        Self {
            lane: push.lane,
            dedup_id: push.transaction_id,
            ..Self::raw(push.payload)
        }
    }

    /// The named job for the route that can wait for its end. `None` for any other message.
    pub(super) fn to_job_request(&self) -> Option<SendJobRequest> {
        let (mut job, controls) = (SendJobRequest::default(), self.controls.clone());
        job.attributes = self.attributes.clone();
        job.name = job.attributes.remove(NAME_ATTRIBUTE)?;
        (job.arguments, job.dedup_id) = (Some(self.body.clone()), self.dedup_id.clone());
        (job.group_id, job.unique_key) = (self.lane.clone(), controls.unique_key);
        (job.delay, job.deliver_at) = (controls.delay, controls.deliver_at);
        (job.priority, job.on_duplicate) = (controls.priority, controls.on_duplicate);
        (job.ttl, job.keep, job.job_id) = (controls.ttl, Some(controls.keep?), controls.job_id);
        (job.max_attempts, job.backoff) = (controls.max_attempts, controls.backoff);
        (job.cost, job.max_wait) = (controls.cost, controls.max_wait);
        Some(job)
    }

    pub(crate) fn into_workflow_job(self, queue: String) -> Result<WorkflowJob, LanewayError> {
        let (mut job, mut rest) = (WorkflowJob::default(), self.controls);
        (job.queue, job.body, job.attributes) = (queue, self.body.get().to_owned(), self.attributes);
        (job.delay, job.priority) = (rest.delay.take(), rest.priority.take());
        (job.max_attempts, job.backoff) = (rest.max_attempts.take(), rest.backoff.take());
        (job.group_id, job.cost) = (self.lane, rest.cost.take());
        if rest == Controls::default() && self.dedup_id.is_none() {
            return Ok(job);
        }
        Err(LanewayError::invalid(
            "a workflow's job or a child takes only attributes, a group, a delay, a priority, a cost, max_attempts and a backoff",
        ))
    }

    /// What a handler sees of it: the body, the lane and the attributes.
    pub(crate) fn into_delivered(self) -> (Box<str>, Option<String>, Attributes) {
        (self.body.into(), self.lane, self.attributes)
    }

    pub(super) fn check_for_lane(&self) -> Result<(), LanewayError> {
        if self.attributes.is_empty() && self.controls == Controls::default() {
            return Ok(());
        }
        Err(LanewayError::invalid(
            "a lane queue's messages have no attributes, no delay and no other job controls",
        ))
    }

    /// Messages with the same key are stored in order, so that the last replacement of a unique message wins.
    pub(super) fn order_key(&self) -> Option<&String> {
        let replaces = self.controls.on_duplicate == Some(OnDuplicate::Replace);
        let unique_key = self.controls.unique_key.as_ref().filter(|_| replaces);
        unique_key.or(self.lane.as_ref())
    }

    pub(super) fn bytes(&self) -> usize {
        let attributes = self
            .attributes
            .iter()
            .map(|(name, value)| name.len() + value.len());
        let names = [&self.lane, &self.dedup_id, &self.controls.unique_key]
            .into_iter()
            .flatten()
            .map(String::len);
        self.body.get().len() + attributes.chain(names).sum::<usize>()
    }
}

pub(crate) fn exponential_backoff(first: Duration, max: Duration) -> RetryPolicy {
    RetryPolicy {
        delay: Some(whole_seconds(first)),
        backoff: Some(Backoff::Exponential),
        max_delay: Some(whole_seconds(max)),
    }
}
