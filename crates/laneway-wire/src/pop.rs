//! `GET /api/v1/pop/...`
//!
//! The gateway writes these answers by hand, so that payloads are not copied; its tests compare them with
//! these types.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Response to a pop that found something. Nothing found is 204 without a body, unless `conflation` is
/// reported.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PopResponse {
    /// Always true.
    pub success: bool,
    /// Queue name; empty for a pop by namespace and task.
    pub queue: String,
    /// Name of the first lane claimed.
    pub partition: String,
    /// Id of the first lane claimed.
    #[serde(rename = "partitionId")]
    pub partition_id: String,
    /// The lease, shared by all lanes of the response; empty under auto-ack.
    #[serde(rename = "leaseId")]
    pub lease_id: String,
    /// The group popped for.
    #[serde(rename = "consumerGroup")]
    pub consumer_group: String,
    /// Messages of one lane are contiguous and in offset order.
    pub messages: Vec<Message>,
    /// How many lanes were claimed.
    #[serde(rename = "partitionsClaimed")]
    pub partitions_claimed: u32,
    /// The group gets only the newest message of each lane; absent when not.
    #[serde(default, skip_serializing_if = "crate::value::is_false")]
    pub conflation: bool,
    /// The pop asked for the contrary of that; absent when not.
    #[serde(
        default,
        rename = "conflationConflict",
        skip_serializing_if = "crate::value::is_false"
    )]
    pub conflation_conflict: bool,
}

/// Response to a pop that carries acks.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "only its schema is used")]
pub(crate) struct PopWithAcks {
    /// The fields of a pop, whose `messages` may be empty.
    #[serde(flatten)]
    pop: PopResponse,
    /// One result per acknowledgment, in request order.
    acks: Vec<crate::AckResult<'static>>,
}

/// A delivered message.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Message {
    /// Message id.
    pub id: String,
    /// Transaction id: the given one, else the message id.
    #[serde(rename = "transactionId")]
    pub transaction_id: String,
    /// What its producer gave it, in a transaction.
    #[serde(rename = "traceId")]
    pub trace_id: Option<String>,
    /// The payload as pushed.
    pub data: Box<RawValue>,
    /// Who pushed it: the `sub` of the token that came with it.
    #[serde(rename = "producerSub")]
    pub producer_sub: Option<String>,
    /// When it was pushed, in milliseconds.
    #[serde(rename = "createdAt")]
    pub created_at: String,
    /// Lane id.
    #[serde(rename = "partitionId")]
    pub partition_id: String,
    /// Lane name.
    pub partition: String,
    /// Queue name.
    #[serde(default)]
    pub queue: String,
    /// The lease.
    #[serde(rename = "leaseId")]
    pub lease_id: String,
    /// The group popped for.
    #[serde(rename = "consumerGroup")]
    pub consumer_group: String,
    /// 1 for a first delivery.
    #[serde(rename = "deliveryAttempt")]
    pub delivery_attempt: u32,
    /// Position in the lane.
    pub offset: u64,
}

/// Response to a pop that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PopFailure {
    /// Always false.
    pub success: bool,
    /// Human-readable message.
    pub error: String,
    /// Machine-readable code.
    pub code: String,
    /// Always empty.
    pub messages: [(); 0],
}
