//! Lane queue controls. Requests reject unknown keys, because a mistyped filter would select everything.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::queues::{OnExhausted, RedriveStatus};
use crate::{Int, input};

/// The controls of a lane queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Controls")]
#[non_exhaustive]
pub struct LaneControls {
    pub queue: String,
    /// Pops return nothing.
    pub paused: bool,
    /// Delay after the first failure, doubled for each further one. 0 retries at once.
    pub retry_backoff_ms: u64,
    /// Where the doubling stops.
    pub retry_backoff_max_ms: u64,
    /// Lease expiries allowed per message; the next one dead-letters it. 0 allows any number.
    pub lease_expiry_limit: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
}

/// Omitted controls keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[schemars(rename = "ControlsPatch")]
#[non_exhaustive]
pub struct LaneControlsPatch {
    /// Pops return nothing.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub paused: Option<bool>,
    /// Delay after the first failure, doubled for each further one. 0 retries at once.
    #[serde(deserialize_with = "input::optional::<input::Millis, _, _>")]
    pub retry_backoff_ms: Option<Int>,
    /// Where the doubling stops.
    #[serde(deserialize_with = "input::optional::<input::Millis, _, _>")]
    pub retry_backoff_max_ms: Option<Int>,
    /// Lease expiries allowed per message; the next one dead-letters it. 0 allows any number.
    pub lease_expiry_limit: Option<Int>,
    /// With `park`, a message that has spent its attempts stops its lane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_exhausted: Option<OnExhausted>,
}

/// Stuck lanes first, then by lag.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LanePage {
    /// Matching rows on all pages.
    pub total: u64,
    pub lanes: Vec<LaneReport>,
}

/// One consumer group on one lane.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneReport {
    pub partition: String,
    pub partition_id: String,
    /// Null if the queue has no group.
    pub consumer_group: Option<String>,
    /// idle, ready, leased, backoff, delayed, paused or exhausted.
    pub state: String,
    /// The batch at the cursor has failed, or came back unsettled.
    pub stuck: bool,
    pub lag: u64,
    pub retry_count: u32,
    pub retry_limit: u32,
    pub deliveries: u32,
    /// Counted only in a queue with a limit on them.
    pub lease_expiries: u32,
    /// When the backoff or delay ends.
    pub available_at: Option<String>,
    pub lease: Option<LaneLease>,
    /// The message that failed, or else the first unsettled one.
    pub message: Option<LaneMessage>,
    /// Truncated to 512 bytes.
    pub last_error: Option<String>,
    pub failed_at: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneLease {
    pub lease_id: String,
    pub messages: u64,
    /// Null while a transaction holds the lease.
    pub expires_at: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneMessage {
    pub offset: u64,
    pub transaction_id: String,
    pub created_at: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PurgeLanesRequest {
    /// Only this lane.
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition: Option<String>,
    /// Only count.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dry_run: Option<bool>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PurgeLanesResponse {
    pub messages: u64,
    /// Those that were unsettled.
    pub pending: u64,
    pub dry_run: bool,
}

/// Selects the dead letters that match every condition given.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TaskRequest {
    /// Only those of this group.
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub consumer_group: Option<String>,
    /// Only those of this lane.
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition: Option<String>,
    /// The whole error text.
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error: Option<String>,
    /// Part of the error text, in any letter case.
    #[serde(deserialize_with = "input::optional::<input::FreeText, _, _>")]
    pub error_contains: Option<String>,
    /// Failed at or after this time.
    pub from: Option<String>,
    /// Failed at or before this time.
    pub to: Option<String>,
    /// Up to 1,000 dead letter ids.
    #[serde(deserialize_with = "input::optional_list")]
    pub ids: Option<Vec<String>>,
    /// 1 to 100,000. Default 500.
    pub max_messages_per_second: Option<Int>,
    /// Only count.
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dry_run: Option<bool>,
    /// Respond with 409 unless exactly this many match.
    pub expect_count: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskAction {
    Replay,
    Discard,
}

/// A bulk replay or discard.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterTask {
    /// Null in a dry run.
    pub id: Option<String>,
    pub queue: String,
    pub action: TaskAction,
    pub status: RedriveStatus,
    pub dry_run: bool,
    pub total: u64,
    /// Includes dead letters that another request removed first.
    pub processed: u64,
    pub remaining: u64,
    pub max_messages_per_second: u32,
    /// After a dry run, pass this as `to` to leave out later failures.
    pub newest_failed_at: Option<String>,
    pub started_at: String,
    pub finished_at: Option<String>,
    /// Why it failed, or the error that it is retrying after.
    pub failure: Option<String>,
}

/// Newest first.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetterTasks {
    pub tasks: Vec<DeadLetterTask>,
}
