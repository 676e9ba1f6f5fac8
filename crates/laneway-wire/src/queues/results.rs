//! Sends, receives and settlements with the members of jobs that keep a record.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{DeliveryLog, NewWait, ReceivedMessage, SendResult, SettleResult, WorkerHints};

/// Response to a send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SendResponse")]
#[non_exhaustive]
pub struct JobBatchResponse {
    /// One result per message, in request order.
    pub messages: Vec<JobSendResult>,
    /// Begin the random `Idempotency-Key` of the next send to this queue and node with it, which makes that
    /// send cheaper. Only if the request has the header `x-laneway-want-hints`.
    #[serde(default, rename = "keyPrefix", skip_serializing_if = "Option::is_none")]
    pub key_prefix: Option<String>,
}

/// Result for one message: either `error` or the other fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "SendResult")]
#[non_exhaustive]
pub struct JobSendResult {
    #[serde(flatten)]
    pub result: SendResult,
    /// Only if it was sent with `keep`. For a duplicate, the id of the first message's job, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
}

impl JobSendResult {
    pub fn new(result: SendResult, job_id: Option<String>) -> Self {
        Self { result, job_id }
    }
}

/// Response to a receive, with the results of its acks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReceiveResponse")]
#[non_exhaustive]
pub struct Deliveries {
    /// May be empty.
    pub messages: Vec<Delivery>,
    /// One result per receipt in `ack` and `results`, in request order. Absent without acks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<SettleResult>,
    /// Only with messages, and if the request has the header `x-laneway-want-hints`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hints: Option<WorkerHints>,
}

/// One delivery of a message.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReceivedMessage")]
#[non_exhaustive]
pub struct Delivery {
    #[serde(flatten)]
    pub message: ReceivedMessage,
    /// Only if the message is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<ReceivedJob>,
}

impl Delivery {
    pub fn new(message: ReceivedMessage, job: Option<ReceivedJob>) -> Self {
        Self { message, job }
    }
}

/// The job that a received message is.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ReceivedJob {
    /// 32 hexadecimal digits, or the UUID that its sender chose.
    pub id: String,
    /// The id of its workflow.
    pub workflow: Option<String>,
    /// The name of its step.
    pub step: Option<String>,
    /// What an earlier attempt last reported.
    pub progress: Option<Box<RawValue>>,
    /// The job's own limit, which the broker enforces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// Whether no limit ends the job, so that `/dead-letter` is only a nack. Absent if false, and unless the
    /// request has the header `x-laneway-want-hints`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_retrying: bool,
    /// Whether the job has its own `backoff`, which applies to a nack without `delay`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_backoff: bool,
    /// Whether the worker must call `/start` before it runs the job. It is set for a last attempt, if the
    /// receive had the header `x-laneway-confirms-start: 1`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm_start: bool,
    /// How many earlier receives failed with the reason `unknownJob`, as its timeline shows.
    /// A worker adds them to a limit that only it knows. Absent if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstarted: Option<u32>,
    /// How many of its latest attempts in a row ended because their lease expired, up to 4. Such a job may be
    /// crashing its workers. Absent if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiries: Option<u32>,
    /// Whether it has a unique key. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unique: bool,
    /// How often the job has slept. Absent if it never has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleeps: Option<u32>,
    /// Whether a wake has reached it since it last went to sleep. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub woken: bool,
    /// The value of that wake.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<Box<RawValue>>,
    /// The length of its output, which is the place of this run's first entry. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outputs: Option<u32>,
    /// How many memos earlier runs have stored. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memos: Option<u32>,
}

/// Body of a receive, which may carry acks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "ReceiveRequest")]
#[non_exhaustive]
pub struct JobReceiveRequest {
    /// 1 to 100. Default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u32>,
    /// Long poll timeout in seconds, 0 to 60. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub wait_time: Option<u32>,
    /// Overrides the queue's visibility timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub visibility_timeout: Option<u32>,
    /// Up to 100 receipts to acknowledge first. A receive with acks cannot long-poll.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::settle::optional_receipts")]
    pub ack: Vec<String>,
    /// Further acks, which may have the results of jobs. They follow those of `ack`, and share its limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::settle::entries")]
    #[schemars(with = "Vec<AckEntry>")]
    pub results: Vec<JobAck>,
    /// Returns at most one message of each group. It needs a FIFO queue, and a request without an idempotency
    /// key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_per_group: bool,
    /// How many of `maxMessages` have no free handler. They are returned only if every message may wait for
    /// one. Such a receive cannot long-poll or have an idempotency key. Default 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub prefetch: u32,
}

/// It is out of range, so a sleep without waits needs its delay.
fn no_delay() -> u32 {
    u32::MAX
}

fn is_no_delay(seconds: &u32) -> bool {
    *seconds == no_delay()
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// Body of an ack.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JobAckRequest {
    /// 1 to 100 deliveries.
    #[serde(deserialize_with = "super::settle::entries")]
    #[schemars(with = "Vec<AckEntry>")]
    pub receipts: Vec<JobAck>,
}

/// A receipt, alone or with a result.
#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only its schema is used")]
enum AckEntry {
    Receipt(String),
    WithResult(JobAck),
}

/// A delivery that succeeded.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JobAck {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Any JSON value of up to 1 MiB. It is ignored unless the message is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
    /// What this run of the job has cost, in place of its `cost`: 0 to 1,000,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<u32>,
}

/// Body of a visibility change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "VisibilityRequest")]
#[non_exhaustive]
pub struct ProgressRequest {
    /// 1 to 100 changes.
    #[serde(deserialize_with = "super::settle::entries")]
    pub receipts: Vec<ProgressChange>,
}

/// A new deadline for a delivery.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "VisibilityChange")]
#[non_exhaustive]
pub struct ProgressChange {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds from now; 0 makes the message visible. At most 12 hours after the receive.
    #[serde(deserialize_with = "super::required_seconds")]
    pub visibility_timeout: u32,
    /// Any JSON value of up to 4 KiB. It is ignored unless the message is a job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<RawValue>>,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
}

/// Body of a request that puts running jobs to sleep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SleepRequest {
    /// 1 to 100 deliveries.
    #[serde(deserialize_with = "super::settle::entries")]
    pub receipts: Vec<JobSleep>,
}

/// A job of a standard queue that is to run again later, without using an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JobSleep {
    /// The receipt of the delivery.
    pub receipt: String,
    /// Seconds until it is ready if nothing wakes it, up to 366 days. With `waits` it is optional, and 0
    /// stands for 366 days.
    #[serde(default = "no_delay", skip_serializing_if = "is_no_delay")]
    #[serde(deserialize_with = "super::required_seconds")]
    pub delay: u32,
    /// Up to 1,000 waits. The job is ready as soon as one of them has an outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "super::append::entries")]
    pub waits: Vec<NewWait>,
    /// What the job has logged in this delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<DeliveryLog>,
    /// What this run of the job has cost, in place of its `cost`: 0 to 1,000,000,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<u32>,
}
