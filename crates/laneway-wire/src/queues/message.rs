//! Sending, receiving and peeking.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::{ATTRIBUTES_MAX, ErrorDetail};

/// Names and values of a message's attributes.
pub type Attributes = BTreeMap<String, String>;

words! {
    /// Delivery state of a message.
    MessageState { Visible = "visible", InFlight = "inFlight", Delayed = "delayed" }
}

/// Response to a send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SendResponse {
    /// One result per message, in request order.
    pub messages: Vec<SendResult>,
}

/// Result for one message: either `error` or all other fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SendResult {
    /// For a duplicate, the id of the first message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_id: Option<String>,
    /// Sequence number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// Whether the message was already stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duplicate: Option<bool>,
    /// Why the message was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// Body of a receive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReceiveRequest {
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
}

/// Response to a receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiveResponse {
    /// May be empty.
    pub messages: Vec<ReceivedMessage>,
}

/// What a worker needs to know of its queue's settings, which its key may not be allowed to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WorkerHints {
    /// No control counts or orders deliveries, so a worker may receive messages before it can start them.
    pub may_prefetch: bool,
    /// The queue sets no backoff, so a failed message comes again at once unless the worker delays it.
    pub needs_backoff: bool,
    /// Every node accepts a receive with `onePerGroup` for this queue. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_per_group: bool,
    /// It is a standard queue, so the messages of one group run and fail independently. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unordered_groups: bool,
    /// Every node accepts a receive with `results`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub acks_take_results: bool,
    /// Every message of this response may wait for a handler, and every node accepts a receive with
    /// `prefetch`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_prefetch_jobs: bool,
    /// Every node accepts a job's `log`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_logs: bool,
    /// Every node accepts a nack's `reason` and a release's `interrupted`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_reasons: bool,
    /// Every node has the route `/watch`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_watch: bool,
    /// Every node stores a job's output and memos. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_output: bool,
    /// Every node accepts an outcome's `charge` and `pause`. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_costs: bool,
}

/// One delivery of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceivedMessage {
    /// UUID, kept through dead-lettering and redrive.
    pub message_id: String,
    /// As sent.
    pub body: String,
    /// As sent, plus the reserved attributes of a dead letter.
    pub attributes: Attributes,
    /// RFC 3339.
    pub sent_at: String,
    /// Number of deliveries so far.
    pub receive_count: u32,
    /// The FIFO group.
    pub group_id: Option<String>,
    /// Sequence number, increasing within a FIFO group.
    pub seq: u64,
    /// RFC 3339.
    pub first_received_at: String,
    /// Identifies this delivery when it is settled.
    pub receipt: String,
    /// When the receipt expires, RFC 3339.
    pub visible_at: String,
}

/// A message that was read without being received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeekedMessage {
    /// UUID, kept through dead-lettering and redrive.
    pub message_id: String,
    /// As sent.
    pub body: String,
    /// As sent, plus the reserved attributes of a dead letter.
    pub attributes: Attributes,
    /// RFC 3339.
    pub sent_at: String,
    /// Number of deliveries so far.
    pub receive_count: u32,
    /// The FIFO group.
    pub group_id: Option<String>,
    /// Sequence number, increasing within a FIFO group.
    pub seq: u64,
    /// Delivery state.
    pub state: MessageState,
    /// The error of the last nack.
    pub last_error: Option<String>,
}

/// Keeps one attribute more than allowed, so that only this message is rejected, and skips the rest.
pub(crate) fn attributes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Attributes, D::Error> {
    struct AttributesVisitor;

    impl<'de> Visitor<'de> for AttributesVisitor {
        type Value = Attributes;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object with string values")
        }

        fn visit_unit<E>(self) -> Result<Attributes, E> {
            Ok(Attributes::new())
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Attributes, A::Error> {
            let mut attributes = Attributes::new();
            while let Some((name, value)) = map.next_entry()? {
                attributes.insert(name, value);
                if attributes.len() > ATTRIBUTES_MAX {
                    serde::de::IgnoredAny.visit_map(map)?;
                    break;
                }
            }
            Ok(attributes)
        }
    }

    deserializer.deserialize_any(AttributesVisitor)
}
