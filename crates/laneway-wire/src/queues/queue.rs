//! Queues and their settings.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::{JobCounts, QueueLimits};
use crate::{Given, input};

words! {
    /// A `standard` queue promises no order. A `fifo` queue delivers each group in order.
    #[derive(Default)]
    QueueType { #[default] Standard = "standard", Fifo = "fifo" }
}

words! {
    /// Whether a deduplication id is unique per group or per queue.
    #[derive(Default)]
    DedupScope { #[default] Group = "group", Queue = "queue" }
}

words! {
    /// Whether the retry delay stays the same or doubles with each receive.
    Backoff { Fixed = "fixed", Exponential = "exponential" }
}

words! {
    /// What happens to a message that has spent its retries. With `park` it stays at the head of its lane or
    /// FIFO group, which stops until it is resumed.
    #[non_exhaustive]
    OnExhausted { DeadLetter = "deadLetter", Park = "park" }
}

/// Creates or updates a queue. An absent field takes its default on creation and is unchanged by an update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "QueueRequest")]
#[non_exhaustive]
pub struct QueueSettings {
    /// 1 to 80 of `A-Z a-z 0-9 _ - .`. Required on creation; immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Default `standard`; immutable.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<QueueType>,
    /// Only on creation: gives the settings that are left out the defaults for jobs. Those are 14 days of
    /// `retention` and `deadLetterOnRetention`. Without `redrive`, they are also 10 attempts, exponential
    /// backoff and the dead-letter queue `<name>-dead`, which is created too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub for_jobs: Option<bool>,
    /// Seconds that a received message stays hidden, 0 to 43200. Default 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub visibility_timeout: Option<u32>,
    /// Seconds that a message is kept, 60 to 1209600. Default 345600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub retention: Option<u32>,
    /// Seconds until a new message is visible, 0 to 900. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// Limit on body plus attributes, 1024 to 4194304. Default 262144.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_message_bytes: Option<u32>,
    /// FIFO only: use the SHA-256 of the body as the deduplication id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub content_based_deduplication: Option<bool>,
    /// FIFO only. Default `group`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dedup_scope: Option<DedupScope>,
    /// A paused queue accepts messages and delivers none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
    /// The dead-letter queue; null removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "super::policy")]
    pub redrive: Given<RedrivePolicy>,
    /// The delay after a failed receive; null removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "super::policy")]
    pub retry: Given<RetryPolicy>,
    /// FIFO only. Default `deadLetter`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    /// Replaces all limits; null removes them.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "super::policy")]
    pub limits: Given<QueueLimits>,
    /// Moves expired messages to the dead-letter queue. Needs `redrive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dead_letter_on_expiry: Option<bool>,
    /// Moves messages that pass `retention` to the dead-letter queue, but not those whose `ttl` ends. Every
    /// dead letter's retention then starts again. Needs `redrive`, and moves nothing while the queue parks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dead_letter_on_retention: Option<bool>,
    /// Standard queues only: messages may have a `groupId`, and the groups take turns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub fair_groups: Option<bool>,
    /// Encrypts the bodies that are sent from now on. The nodes need an encryption key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub encryption_enabled: Option<bool>,
    /// Seconds without a receive after which the queue is deleted with its messages, 1 to 1209600; null
    /// removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "removable_seconds")]
    pub expires_after: Given<u32>,
    /// At most 50, shared with SQS. They replace all earlier tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<BTreeMap<String, String>>,
    /// The attributes of SQS that have no field here, such as `ReceiveMessageWaitTimeSeconds`. They replace
    /// all earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sqs_attributes: Option<BTreeMap<String, String>>,
}

fn removable_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Given<u32>, D::Error> {
    Ok(super::seconds(deserializer)?.map_or(Given::Null, Given::Value))
}

/// Where a message goes after too many receives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RedrivePolicy {
    /// Id or `name:<name>` of a queue of the same type. Responses have the id.
    pub dead_letter_queue: String,
    /// Maximum number of deliveries, 1 to 1000.
    pub max_receive_count: u32,
}

/// How long a message stays hidden after a failed or expired receive. Responses have every field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RetryPolicy {
    /// Seconds. Default 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub delay: Option<u32>,
    /// Default `fixed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Backoff>,
    /// Cap on the delay in seconds. Default 900.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "super::seconds")]
    pub max_delay: Option<u32>,
}

/// A message queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Queue")]
#[non_exhaustive]
pub struct QueueInfo {
    /// UUID. A queue that is deleted and created again has a new id.
    pub id: String,
    /// Unique in its project.
    pub name: String,
    /// Fixed at creation.
    #[serde(rename = "type")]
    pub kind: QueueType,
    /// Seconds that a received message stays hidden.
    pub visibility_timeout: u32,
    /// Seconds that a message is kept.
    pub retention: u32,
    /// Seconds until a new message is visible.
    pub delay: u32,
    /// Limit on body plus attributes.
    pub max_message_bytes: u32,
    /// Whether the SHA-256 of the body is the default deduplication id.
    pub content_based_deduplication: bool,
    /// Scope of deduplication ids.
    pub dedup_scope: DedupScope,
    /// Whether delivery is paused.
    pub paused: bool,
    /// The dead-letter queue.
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub redrive: Option<RedrivePolicy>,
    /// The name of the queue that the broker made for jobs that fail at their own limit, because there is no
    /// `redrive`. Absent if it made none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_jobs_queue: Option<String>,
    /// The delay after a failed receive.
    #[serde(default, deserialize_with = "input::tolerant::optional")]
    pub retry: Option<RetryPolicy>,
    /// RFC 3339.
    pub created_at: String,
    /// RFC 3339.
    pub updated_at: String,
    /// Message counts; null while a partition is unavailable.
    pub approximate: Option<QueueCounts>,
    /// Absent in a standard queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
    /// Null if there are none.
    #[serde(default)]
    #[serde(deserialize_with = "input::tolerant::optional")]
    pub limits: Option<QueueLimits>,
    /// The groups whose own limit replaces `limits.perKey`. Absent if there are none, and in a list of
    /// queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(deserialize_with = "input::tolerant::values")]
    pub group_limits: BTreeMap<String, super::KeyLimits>,
    /// Whether expired messages move to the dead-letter queue.
    #[serde(default)]
    pub dead_letter_on_expiry: bool,
    /// Whether messages that pass `retention` move to the dead-letter queue. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dead_letter_on_retention: bool,
    /// Whether it takes a `groupId` without a limit for each. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fair_groups: bool,
    /// Whether new bodies are encrypted.
    #[serde(default)]
    pub encryption_enabled: bool,
    /// Seconds without a receive after which the queue is deleted. Absent if it never is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_after: Option<u32>,
    /// Absent if there are none, and in a list of queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The attributes of SQS that have no field here. Absent if there are none, and in a list of queues.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sqs_attributes: BTreeMap<String, String>,
    /// Null while a partition is unavailable.
    #[serde(default)]
    pub jobs: Option<JobCounts>,
    /// When the pause ends, RFC 3339. Absent without a pause, and for one that lasts until it is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_until: Option<String>,
    /// `retry` if a failed job asked for the pause. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<super::PauseReason>,
}

/// Message counts of a queue, summed over its partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueCounts {
    /// Messages that can be received now.
    pub visible: u64,
    /// Messages that are received and not settled.
    pub in_flight: u64,
    /// Messages that wait for their delay to end.
    pub delayed: u64,
    /// Messages from this queue that are in its dead-letter queue.
    pub dead_lettered: u64,
    /// Age of the oldest visible message that no limit or pause of its group holds back; 0 if there is none.
    pub oldest_visible_age_ms: u64,
}

/// A page of queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "QueuePage")]
#[non_exhaustive]
pub struct QueueInfoPage {
    /// Ordered by name.
    pub queues: Vec<QueueInfo>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// Result of a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PurgeResponse {
    /// Number of messages deleted.
    pub purged: u64,
}
