//! The live workers of a queue.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Who consumes a queue or realm.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct QueueWorkers {
    /// Rows of `workers` on all pages.
    pub total: usize,
    /// Those that made a request in the last 20 seconds, or wait in a long poll. Sorted by group and host.
    pub workers: Vec<LiveWorker>,
    /// Webhooks that are not paused.
    pub webhooks: usize,
    /// The backlogs that have no known consumer and no message in flight.
    pub unattended: Vec<UnattendedBacklog>,
    /// Nodes that did not respond. Their workers are unknown.
    pub missing_nodes: Vec<u16>,
    /// A node has more workers than it keeps track of, so some may be left out, and `unattended` is empty.
    pub truncated: bool,
}

/// A worker that sends the header `x-laneway-worker`, or one row for all other clients of a consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LiveWorker {
    /// Null for the clients that do not identify themselves.
    pub id: Option<String>,
    pub host: Option<String>,
    pub pid: Option<u32>,
    pub concurrency: Option<u32>,
    /// Only on a lane queue.
    pub consumer_group: Option<String>,
    /// When its last receive or lease renewal began.
    pub last_contact_at: String,
}

/// Messages that nobody asks for.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct UnattendedBacklog {
    /// Null unless the queue has consumer groups.
    pub consumer_group: Option<String>,
    pub backlog: u64,
}
