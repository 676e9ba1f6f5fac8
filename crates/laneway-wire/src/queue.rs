//! `GET /api/v1/resources/queues`, `GET` and `DELETE /api/v1/resources/queues/:queue`,
//! `GET /api/v1/status/queues`

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::configure::QueueOptions;

/// All queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueList<'a> {
    /// By name.
    pub queues: Vec<QueueRow<'a>>,
    /// KV keys in the cluster, or 0 for a caller that may not monitor it.
    pub kv_rows: u64,
    /// Always 0: the sizes of values are not summed.
    pub kv_bytes: u64,
    /// Pending timers in the cluster, or 0 for a caller that may not monitor it.
    pub timer_rows: u64,
    /// Always 0: the sizes of payloads are not summed.
    pub timer_bytes: u64,
}

/// A queue of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueRow<'a> {
    /// UUID; a recreated queue has a new one.
    pub id: String,
    /// Its name.
    pub name: Cow<'a, str>,
    /// Its name again.
    pub queue: Cow<'a, str>,
    /// For pops by namespace and task.
    pub namespace: Cow<'a, str>,
    /// For pops by namespace and task.
    pub task: Cow<'a, str>,
    /// Always `segments`.
    pub storage: Cow<'a, str>,
    /// Number of lanes.
    pub partitions: u64,
    /// What is stored.
    pub segments: SegmentCounts,
    /// What is in which state.
    pub messages: MessageCounts,
    /// Bytes of retained messages.
    pub retained_bytes: u64,
    /// Its options.
    pub options: QueueOptions<'a>,
    /// Creation time.
    pub created_at: String,
}

/// One queue with its lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueDetail<'a> {
    /// UUID; a recreated queue has a new one.
    pub id: String,
    /// Its name.
    pub name: Cow<'a, str>,
    /// For pops by namespace and task.
    pub namespace: Cow<'a, str>,
    /// For pops by namespace and task.
    pub task: Cow<'a, str>,
    /// Creation time.
    pub created_at: String,
    /// Its options.
    pub options: QueueOptions<'a>,
    /// Its lanes, by id.
    pub partitions: Vec<LaneRow<'a>>,
    /// What is stored.
    pub segments: SegmentCounts,
    /// Sums over its lanes.
    pub totals: MessageCounts,
    /// Bytes of retained messages.
    pub retained_bytes: u64,
}

/// A response whose list of lanes may be truncated. Its totals cover all lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "{T}WithLaneCount")]
pub struct WithLaneCount<T> {
    /// The response.
    #[serde(flatten)]
    pub response: T,
    /// Number of lanes, listed or not.
    #[serde(default)]
    pub partition_count: u64,
    /// Whether `partitions` leaves out lanes. `POST /api/v1/partitions/changed` pages through all of them.
    #[serde(default)]
    pub partitions_truncated: bool,
}

/// A queue whose list of lanes may be truncated, or be one page. Its totals cover all lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "QueueDetailWithLaneCount")]
#[non_exhaustive]
pub struct LaneQueuePage<'a> {
    /// The queue.
    #[serde(flatten)]
    pub queue: WithLaneCount<QueueDetail<'a>>,
    /// The `laneCursor` of the next page. Absent on the last one, and unless a page was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

impl<'a> LaneQueuePage<'a> {
    #[doc(hidden)]
    pub fn new(queue: WithLaneCount<QueueDetail<'a>>, next_cursor: Option<String>) -> Self {
        Self { queue, next_cursor }
    }
}

/// Some queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueStatusList<'a> {
    /// By name.
    pub queues: Vec<QueueRow<'a>>,
}

/// One queue with its options and lanes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueStatus<'a> {
    /// The queue.
    pub queue: QueueHead<'a>,
    /// Its lanes, by id.
    pub partitions: Vec<LaneRow<'a>>,
    /// Sums over its lanes.
    pub totals: QueueTotals,
}

/// A queue without its messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueHead<'a> {
    /// UUID; a recreated queue has a new one.
    pub id: String,
    /// Its name.
    pub name: Cow<'a, str>,
    /// For pops by namespace and task.
    pub namespace: Cow<'a, str>,
    /// For pops by namespace and task.
    pub task: Cow<'a, str>,
    /// As configured.
    pub priority: i64,
    /// Creation time.
    pub created_at: String,
    /// Its options.
    pub config: QueueOptions<'a>,
}

/// Sums over a queue's lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueTotals {
    /// Messages by state.
    pub messages: MessageCounts,
}

/// Response to a refresh, which has no effect: counts are always current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefreshResponse<'a> {
    /// Always true.
    pub success: bool,
    /// Always false.
    pub refreshed: bool,
    /// Always `laneway`.
    pub engine: Cow<'a, str>,
}

/// Laneway has no segments: the number of lanes stands in for theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SegmentCounts {
    /// Number of lanes.
    pub segments: u64,
    /// Retained messages.
    pub messages: u64,
}

/// Messages by state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MessageCounts {
    /// Retained.
    pub total: u64,
    /// Above the reference cursor and not leased.
    pub pending: u64,
    /// Under live leases.
    pub processing: u64,
    /// The rest of the retained ones.
    pub completed: u64,
    /// Dead letters.
    pub dead_letter: u64,
}

/// A lane of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneRow<'a> {
    /// Lane id.
    pub id: String,
    /// Its name.
    pub name: Cow<'a, str>,
    /// Time of its oldest retained message; null when it retains none.
    pub created_at: Option<String>,
    /// Retained messages.
    pub messages: u64,
    /// Messages by state.
    pub stats: LaneStats,
    /// How far it was read.
    pub cursor: LaneCursor,
    /// Time of its newest message.
    pub last_activity: Option<String>,
    /// Time of its oldest retained message.
    pub oldest_message: Option<String>,
    /// Time of its newest message.
    pub newest_message: Option<String>,
}

/// Messages of a lane by state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneStats {
    /// Retained.
    pub total: u64,
    /// Above the reference cursor and not leased.
    pub pending: u64,
    /// Under live leases.
    pub processing: u64,
    /// The rest of the retained ones.
    pub completed: u64,
    /// Always null: failures are counted per group, not per lane.
    pub failed: Option<u64>,
    /// Dead letters.
    pub dead_letter: u64,
}

/// How far a lane was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LaneCursor {
    /// Messages settled in total.
    pub total_consumed: u64,
    /// Always 0: batches are not counted.
    pub batches_consumed: u64,
}

/// Response to a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeleteQueueResponse<'a> {
    /// It was deleted now.
    pub deleted: bool,
    /// It was there.
    pub existed: bool,
    /// Its name.
    pub queue: Cow<'a, str>,
    /// Why nothing was deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Cow<'a, str>>,
}
