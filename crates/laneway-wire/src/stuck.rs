//! Stuck lanes, blocked FIFO groups, and parking. Both are called lanes here. Times are RFC 3339.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::inspect::ErrorGroup;

/// A lane, as one consumer group sees it, with the message at its head.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StuckLane {
    /// `lane` or `message`.
    pub kind: String,
    pub queue: String,
    /// The lane or FIFO group; null for a message of a standard queue.
    pub lane: Option<String>,
    /// Null in a message queue.
    pub consumer_group: Option<String>,
    /// ready, leased, backoff, delayed, paused, exhausted or parked.
    pub state: String,
    /// The head's offset, which a message queue calls `seq`. Pass it to an action, so that it cannot reach
    /// another message.
    pub offset: u64,
    /// In a lane queue, the transaction id. Null if the message cannot be read.
    pub message_id: Option<String>,
    pub sent_at: Option<String>,
    /// Unsettled messages in the lane, including the head.
    pub backlog: u64,
    /// Deliveries of the head.
    pub attempts: u32,
    /// The last error that a consumer reported.
    pub error: Option<String>,
    /// When the lane parked or, in a lane queue, last failed.
    pub failed_at: Option<String>,
    /// When the backoff or delay ends.
    pub available_at: Option<String>,
    /// When the lease or visibility timeout ends.
    pub lease_expires_at: Option<String>,
    /// Whether a corrected payload is delivered in place of the stored one.
    pub corrected: bool,
}

/// A page of stuck lanes: parked ones first, then by backlog.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StuckLanes {
    /// Matches on all pages.
    pub total: u64,
    pub lanes: Vec<StuckLane>,
}

/// A page of parked lanes, grouped by queue, origin and error like dead letters.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ParkedGroups {
    /// Groups on all pages.
    pub total: usize,
    /// Parked lanes that match.
    pub parked_lanes: u64,
    /// Parked lanes that match but are in no group, because there are too many distinct errors.
    pub ungrouped: u64,
    /// When the last of them parked.
    pub last_failed_at: Option<String>,
    /// Largest first. `count` is a number of lanes, and `origin` is the consumer group or the FIFO queue.
    pub groups: Vec<ErrorGroup>,
}

/// A head with its payload.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LaneHead {
    pub head: StuckLane,
    /// The payload as it would be delivered, as text. Null if it exceeds 2 MiB.
    pub payload: Option<String>,
}

/// Resumes a parked lane with another payload.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct CorrectedPayload {
    /// Up to 1 MiB of text, which in a lane queue must be JSON.
    pub payload: String,
}

/// The result of an action on a head.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct HeadResult {
    /// False in a dry run, and if there was no backoff or lease to end, or the lane was not parked.
    pub done: bool,
    pub dry_run: bool,
    /// The head before the action.
    pub head: StuckLane,
}

/// The result of resuming parked lanes in bulk.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ResumedLanes {
    /// It may be too low if a leader changed or a partition split during the request.
    pub resumed: u64,
    pub dry_run: bool,
}

/// The result of deleting a message.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DeletedMessages {
    /// In a lane queue, this includes the earlier messages that the lane stored.
    pub deleted: u64,
    /// Earlier messages that some consumer group had not settled.
    pub pending: u64,
    pub dry_run: bool,
}

/// The result of retrying a subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SubscriptionRetry {
    /// Messages whose backoff ended.
    pub messages: u64,
}
