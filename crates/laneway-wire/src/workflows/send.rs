//! Sending one named job.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Job;
use crate::input;
use crate::queues::{Attributes, OnDuplicate, RetryPolicy, attributes, seconds};

/// A named job to send.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct SendJobRequest {
    /// The name by which a worker finds its function.
    pub name: String,
    /// Any JSON value; a Python worker needs an object. Absent or null means `{}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Box<RawValue>>,
    /// At most 9, because the name travels in the attribute `job`.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    #[serde(deserialize_with = "attributes")]
    pub attributes: Attributes,
    /// Seconds until it is due, up to 366 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub delay: Option<u32>,
    /// When it is due, RFC 3339, instead of `delay`. A past time means now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<String>,
    /// Its tenant or FIFO group. A standard queue needs `fairGroups`, or must have had `limits.perKey`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub group_id: Option<String>,
    /// A job with the same id within 5 minutes is a duplicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub dedup_id: Option<String>,
    /// Standard queues only: 0, the default, to 9, which is delivered first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Standard queues only: up to 128 characters. While a job with this key is in the queue, the send is a
    /// duplicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub unique_key: Option<String>,
    /// Needs `uniqueKey`. Default `ignore`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_duplicate: Option<OnDuplicate>,
    /// Seconds from when it is due until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub ttl: Option<u32>,
    /// Seconds for which its record lasts after its end, 1 minute to 30 days. Default 1 day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub keep: Option<u32>,
    /// A UUID to be the job's id. While its record lasts, a repeat is a duplicate. It excludes `uniqueKey`
    /// and `dedupId`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// 1 to 1,000, in place of the queue's `maxReceiveCount`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// In place of the queue's `retry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<RetryPolicy>,
    /// Seconds to wait for the job's end, 0 to 60. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub wait_time: Option<u32>,
    /// What each run takes from the rates of its queue and tenant: 1, the default, up to their `count`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<u32>,
    /// With `onDuplicate` `replace`: the most seconds by which replacements postpone the first send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "seconds")]
    pub max_wait: Option<u32>,
}

/// A job that is durable.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SendJobResponse {
    /// The job's id. For a duplicate, that of the first job.
    pub id: String,
    /// Whether an earlier job has its `jobId`, `uniqueKey` or `dedupId`.
    pub duplicate: bool,
    /// Its record at the end of the wait. Absent without a `waitTime`, and if it could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<Job>,
}
