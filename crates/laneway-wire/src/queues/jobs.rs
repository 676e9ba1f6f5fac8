//! Messages with job controls: a due time, a priority, a unique key or a time to live.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Attributes, PeekedMessage};
use crate::input;

words! {
    /// What a send does when an earlier message has its `uniqueKey`.
    #[non_exhaustive]
    OnDuplicate { Ignore = "ignore", Replace = "replace" }
}

words! {
    /// Why a message is not being delivered. `key…` are the per-key limits, and `uniqueKey` is an earlier
    /// message with that key.
    #[non_exhaustive]
    WaitingFor {
        Time = "time", Retry = "retry", Paused = "paused", Group = "group", UniqueKey = "uniqueKey", Priority = "priority",
        Rate = "rate", MaxInFlight = "maxInFlight", KeyRate = "keyRate", KeyMaxInFlight = "keyMaxInFlight"
    }
}

/// Body of a send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "SendRequest")]
#[non_exhaustive]
pub struct JobBatch {
    /// 1 to 100 messages, at most 16 MiB together.
    #[serde(deserialize_with = "input::objects")]
    pub messages: Vec<JobMessage>,
}

/// A message to send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "SendMessage")]
#[non_exhaustive]
pub struct JobMessage {
    /// Any text.
    pub body: String,
    /// At most 10. Names that start with the cluster's `attribute_prefix`, by default `laneway.`, are
    /// reserved.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    #[serde(deserialize_with = "super::message::attributes")]
    pub attributes: Attributes,
    /// Seconds until it is due, up to 366 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// When it is due, RFC 3339, instead of `delay`. A past time means now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<String>,
    /// Required on FIFO queues. A standard queue needs `fairGroups`, or must have had `limits.perKey`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub group_id: Option<String>,
    /// A message with the same id within 5 minutes is a duplicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub dedup_id: Option<String>,
    /// Standard queues only: 0, the default, to 9, which is delivered first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Standard queues only: up to 128 characters. While a message with this key is in the queue, the send is
    /// a duplicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub unique_key: Option<String>,
    /// Needs `uniqueKey`. Default `ignore`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_duplicate: Option<OnDuplicate>,
    /// Seconds from when it is due until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub ttl: Option<u32>,
    /// Makes it a job, whose record lasts this many seconds after its end: 1 minute to 30 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub keep: Option<u32>,
    /// A UUID to be the job's id. While its record lasts, a repeat is a duplicate. Needs `keep`, and excludes
    /// `uniqueKey` and `dedupId`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// 1 to 1,000, in place of the queue's `maxReceiveCount`. Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// In place of the queue's `retry`. Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<super::RetryPolicy>,
    /// What each run takes from the rates of its queue and tenant: 1, the default, up to their `count`.
    /// Needs `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<u32>,
    /// With `onDuplicate` `replace`: the most seconds by which replacements postpone the first send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub max_wait: Option<u32>,
}

/// Moves a message that is not in flight to another time. It takes one of the two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct RescheduleRequest {
    /// Seconds from now, up to 366 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// RFC 3339. A past time means now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<String>,
}

/// A message's new due time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Rescheduled {
    /// Unchanged.
    pub message_id: String,
    /// RFC 3339.
    pub deliver_at: String,
}

/// A page of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PeekPage")]
#[non_exhaustive]
pub struct PeekedJobPage {
    /// In the order in which they were sent, rescheduled or became due.
    pub messages: Vec<PeekedJob>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A message that was read without being received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PeekedMessage")]
#[non_exhaustive]
pub struct PeekedJob {
    #[serde(flatten)]
    pub message: PeekedMessage,
    /// 0 to 9.
    #[serde(default)]
    pub priority: u8,
    /// As sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique_key: Option<String>,
    /// When a delayed message becomes visible, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deliver_at: Option<String>,
    /// When its `ttl` ends, RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Absent if it is in flight, or waits only for a consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<WaitingFor>,
    /// Whether `paused` means the pause of its group, and not of the queue. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub group_paused: bool,
    /// Whether it waits for its step of a workflow. It then has no due time. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_step: bool,
}

impl From<PeekedMessage> for PeekedJob {
    fn from(message: PeekedMessage) -> Self {
        Self {
            message,
            priority: 0,
            unique_key: None,
            deliver_at: None,
            expires_at: None,
            waiting_for: None,
            group_paused: false,
            waits_for_step: false,
        }
    }
}

/// `count` deliveries in `per`, on average.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Rate {
    /// 1 to 1,000,000.
    pub count: u32,
    /// Whole seconds, up to a day.
    #[serde(deserialize_with = "super::required_seconds")]
    pub per: u32,
    /// How many deliveries can come at once after a lull, on top of the rate: up to `count`, which is the
    /// default. With 0 they are spread out, and no span of `per` has more than `count`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
}

impl Rate {
    /// A rate with the broker's default `burst`: after a lull, `count` more can come at once.
    pub fn new(count: u32, per_seconds: u32) -> Self {
        Self {
            count,
            per: per_seconds,
            burst: None,
        }
    }

    /// At most `count` deliveries in any `per_seconds`: a `burst` of 0.
    pub fn at_most(count: u32, per_seconds: u32) -> Self {
        Self::new(count, per_seconds).with_burst(Some(0))
    }

    /// Sets `burst`.
    #[must_use]
    pub fn with_burst(self, burst: Option<u32>) -> Self {
        Self { burst, ..self }
    }
}
