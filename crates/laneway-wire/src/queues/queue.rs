//! Queues and their settings.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Given, Object, input};

words! {
    /// A `standard` queue promises no order. A `fifo` queue delivers each group in order.
    QueueType { Standard = "standard", Fifo = "fifo" }
}

words! {
    /// Whether a deduplication id is unique per group or per queue.
    DedupScope { Group = "group", Queue = "queue" }
}

words! {
    /// Whether the retry delay stays the same or doubles with each receive.
    Backoff { Fixed = "fixed", Exponential = "exponential" }
}

/// Creates or updates a queue. An absent field takes its default on creation and is unchanged by an update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct QueueRequest {
    /// 1 to 80 of `A-Z a-z 0-9 _ - .`. Required on creation; immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Default `standard`; immutable.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<QueueType>,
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
    #[serde(deserialize_with = "policy")]
    pub redrive: Given<RedrivePolicy>,
    /// The delay after a failed receive; null removes it.
    #[serde(default, skip_serializing_if = "Given::is_absent")]
    #[serde(deserialize_with = "policy")]
    pub retry: Given<RetryPolicy>,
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Queue {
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
    pub redrive: Option<RedrivePolicy>,
    /// The delay after a failed receive.
    pub retry: Option<RetryPolicy>,
    /// RFC 3339.
    pub created_at: String,
    /// RFC 3339.
    pub updated_at: String,
    /// Message counts; null while a partition is unavailable.
    pub approximate: Option<QueueCounts>,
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
    /// Age of the oldest visible message; 0 if there is none.
    pub oldest_visible_age_ms: u64,
}

/// A page of queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueuePage {
    /// Ordered by name.
    pub queues: Vec<Queue>,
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

fn policy<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Given<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map_or(Given::Null, |Object(policy)| Given::Value(policy)))
}
