//! `/api/v1/ephemeral`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EphemeralPush<'a> {
    /// The queue, which is created if it is unknown.
    pub queue: String,
    /// Default: `Default`.
    pub partition: Option<String>,
    /// Up to 10,000. All are stored, or none.
    #[serde(borrow, deserialize_with = "crate::input::list")]
    pub messages: Vec<EphemeralPayload<'a>>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EphemeralPayload<'a> {
    /// Any JSON value.
    #[serde(borrow)]
    #[schemars(with = "serde_json::Value")]
    pub payload: &'a RawValue,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralPushed {
    /// The number of messages.
    pub pushed: usize,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralPopped<'a> {
    /// The queue.
    pub queue: &'a str,
    /// Redeliveries come first, and then the oldest.
    pub messages: Vec<EphemeralMessage<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralMessage<'a> {
    /// Names the message in an ack.
    pub id: String,
    /// The partition that it was pushed to.
    pub partition: &'a str,
    /// The JSON value as it was pushed.
    #[schemars(with = "serde_json::Value")]
    pub payload: &'a RawValue,
    /// Deliveries to this group, including this one.
    pub attempts: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EphemeralAcks {
    /// The queue.
    pub queue: String,
    /// The group of the pop, if it named one.
    pub group: Option<String>,
    /// Up to 10,000.
    #[serde(deserialize_with = "crate::input::list")]
    pub acks: Vec<EphemeralAck>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EphemeralAck {
    /// The message's id.
    pub id: String,
    /// `completed`, the default, or `success`, `acked` or `ok`. Any other has the message delivered again.
    pub status: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralAckResult {
    /// The message's id.
    pub id: String,
    /// `acked`, `redelivered`, or `unknown` if the group has no lease on the message.
    pub outcome: &'static str,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct EphemeralConfig {
    /// The queue, which is created if it is unknown.
    pub queue: String,
    /// Replaces all options. One that is left out gets its default.
    #[serde(default)]
    pub options: EphemeralOptions,
    /// True in a response.
    #[serde(default)]
    pub declared: bool,
}

/// A number outside its range is replaced by the nearest one inside.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
// Responses repeat it, so its schema stays open. Only the broker parses it.
#[schemars(!deny_unknown_fields)]
pub struct EphemeralOptions {
    /// The most messages that the queue holds, from 1 to the default of 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_length: Option<u64>,
    /// The most bytes of payloads, from 1 to the default of 16 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// What a push to a full queue does: `reject`, the default, or `dropOldest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// Drops older messages. Default: 0, which means never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// From 1 to 86,400. Default: 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_seconds: Option<u64>,
    /// The deliveries after which a group drops a message, up to 1,000. Default: 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_limit: Option<u64>,
    /// Makes a waiting pop gather messages. Default: off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window_buffer: Option<EphemeralWindow>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct EphemeralWindow {
    /// How long the pop waits after its first message, up to 60,000.
    pub ms: u64,
    /// It returns early with so many messages. 0 means its whole batch.
    pub count: u64,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub struct EphemeralName {
    /// The queue.
    pub queue: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralReset {
    /// The queue.
    pub queue: String,
    /// The number of messages that it held.
    pub dropped: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralDeleted {
    /// The queue.
    pub queue: String,
    /// Whether it existed.
    pub deleted: bool,
    /// Whether it was configured.
    pub declared: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EphemeralQueues {
    /// By name.
    pub queues: Vec<EphemeralQueue>,
    /// The number of queues on this page.
    pub count: usize,
    /// Present if there may be more queues. Pass it as `after`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_after: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralQueue {
    /// Its name.
    pub queue: String,
    /// `declared` if it was configured, and otherwise `implicit`.
    pub tier: &'static str,
    /// The messages that it holds.
    pub depth: u64,
    /// The bytes of their payloads.
    pub bytes: u64,
    /// The number of partitions that have messages.
    pub partitions: u64,
    /// The number of groups.
    pub groups: u64,
    /// The messages that it has dropped, by cause.
    pub drops: EphemeralDrops,
    /// The options in effect.
    pub options: EphemeralOptions,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralDrops {
    /// By the policy `dropOldest`.
    pub bounds: u64,
    /// By `ttlSeconds`.
    pub ttl: u64,
    /// By `retryLimit`.
    pub retry: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EphemeralDepth {
    /// The queue.
    pub queue: String,
    /// The group that the request named.
    pub group: Option<String>,
    /// `declared` or `implicit`.
    pub tier: &'static str,
    /// The messages that the group could pop. Without a group, those of the one that is furthest behind.
    pub pending: u64,
    /// The number of partitions with such messages.
    pub partitions_pending: usize,
    /// The bytes of all payloads that the queue holds.
    pub bytes: u64,
    /// The partitions that have messages, by name.
    pub partitions: Vec<EphemeralPartition>,
    /// By name.
    pub groups: Vec<EphemeralGroup>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralPartition {
    /// Its name.
    pub partition: String,
    /// Its share of the queue's `pending`.
    pub pending: u64,
    /// The bytes of its payloads.
    pub bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct EphemeralGroup {
    /// Its name, or `__QUEUE_MODE__` for the pops without a group.
    pub group: String,
    /// The messages that it could pop.
    pub pending: u64,
    /// The messages that were dropped before it received them.
    pub skipped: u64,
}
