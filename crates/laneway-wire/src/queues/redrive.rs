//! Redrives: background tasks that move messages out of a dead-letter queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;

words! {
    /// State of a redrive.
    RedriveStatus {
        Running = "running", Done = "done", Cancelling = "cancelling", Cancelled = "cancelled", Failed = "failed"
    }
}

words! {
    /// What a redrive does with a message that is older than its destination's retention: delete it, leave it
    /// in the dead-letter queue, or move it and restart its retention.
    #[non_exhaustive]
    OnExpired { Drop = "drop", Skip = "skip", Renew = "renew" }
}

/// Starts a redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "RedriveRequest")]
#[non_exhaustive]
pub struct RedriveOptions {
    /// Id or `name:<name>` of a queue of the same type. Default: each message's source queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination_queue_id: Option<String>,
    /// 1 to 10000. Default 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_messages_per_second: Option<u32>,
    /// Move nothing, and predict the counts: `remaining` is what would move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Flag, _, _>")]
    pub dry_run: Option<bool>,
    /// For messages older than their destination's retention. Default `skip`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_expired: Option<OnExpired>,
}

/// A redrive and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Redrive {
    /// UUID.
    pub id: String,
    /// The dead-letter queue.
    pub queue_id: String,
    /// Null if each message returns to its source queue.
    pub destination_queue_id: Option<String>,
    /// Current state.
    pub status: RedriveStatus,
    /// Whether messages are only counted.
    pub dry_run: bool,
    /// Rate limit.
    pub max_messages_per_second: u32,
    /// Messages moved.
    pub moved: u64,
    /// Messages left behind: in flight, not dead letters, without a queue to go to, or expired under
    /// `onExpired: skip`.
    pub skipped: u64,
    /// Messages dropped because they were older than the destination's retention.
    pub expired: u64,
    /// Messages not processed yet.
    pub remaining: u64,
    /// RFC 3339.
    pub started_at: String,
    /// RFC 3339; null until it ends.
    pub finished_at: Option<String>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A page of redrives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RedrivePage {
    /// Newest first.
    pub redrives: Vec<Redrive>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
}
