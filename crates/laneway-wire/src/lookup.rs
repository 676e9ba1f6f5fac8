//! A message that was found by its id. Times are RFC 3339.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::failures::Failure;
use crate::queues::{Attributes, WaitingFor};

/// A message of either kind of queue, and what has happened to it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct FoundMessage {
    pub message_id: String,
    /// `lane` or `message`.
    pub kind: String,
    /// The queue that has it now, which may be a dead-letter queue.
    pub queue: String,
    /// In a dead-letter queue, the queue in which it failed.
    pub source_queue: Option<String>,
    /// waiting, inFlight, delayed, exhausted, parked or deadLetter; in a lane queue also settled or gone.
    /// This and the next three fields repeat the first entry of `progress`.
    pub state: String,
    pub waiting_for: Option<WaitingFor>,
    pub attempts: u32,
    pub error: Option<String>,
    /// As text. Null if a lane no longer stores it.
    pub body: Option<String>,
    /// In a lane queue, the headers.
    pub attributes: Attributes,
    pub sent_at: String,
    /// The lane or group.
    pub lane: Option<String>,
    /// The offset in the lane, which a message queue calls `seq`.
    pub offset: u64,
    /// In a lane queue, the transaction id.
    pub dedup_id: Option<String>,
    pub priority: u8,
    pub unique_key: Option<String>,
    pub expires_at: Option<String>,
    /// One entry in a message queue. In a lane queue one for each consumer group, at most 100, those in
    /// trouble first.
    pub progress: Vec<MessageProgress>,
    /// The name of the job that it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_name: Option<String>,
    /// The id of that job, while its record lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    /// Whether it waits for its step of a workflow. It then has no due time. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_step: bool,
}

/// How far a message has come, in a lane queue for one consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct MessageProgress {
    /// Null in a message queue, and in a lane queue without groups.
    pub consumer_group: Option<String>,
    /// `settled`: the group has acknowledged or passed it, or its dead letter was replayed or discarded.
    /// `gone`: it was deleted before that.
    pub state: String,
    /// Null if it only waits for a worker. `group` means earlier messages of its lane or FIFO group.
    pub waiting_for: Option<WaitingFor>,
    /// Whether `paused` means the pause of its group, and not of the queue. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub group_paused: bool,
    /// Whether the routes that act on a lane's head apply to it.
    pub is_head: bool,
    /// Deliveries so far. They are not kept once it is settled.
    pub attempts: u32,
    /// The last error.
    pub error: Option<String>,
    pub failed_at: Option<String>,
    /// When the backoff or delay ends.
    pub available_at: Option<String>,
    /// When the lease or visibility timeout ends.
    pub lease_expires_at: Option<String>,
    /// Its id in the routes for dead letters.
    pub dead_letter_id: Option<String>,
    /// The last few failures, oldest first.
    pub failures: Vec<Failure>,
}
