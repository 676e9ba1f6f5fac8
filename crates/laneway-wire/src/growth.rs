//! `GET /api/v1/cluster/growth`, `POST /admin/v1/cluster/growth`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Grows the partition count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrowRequest {
    /// The new count, at most 1,024.
    pub partitions: u16,
    /// Only check and plan.
    #[serde(default)]
    pub dry_run: bool,
}

/// The latest growth of the partition count, or the plan of a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GrowthResponse {
    /// The current count.
    pub partitions: u16,
    /// The count when the growth started.
    pub from: u16,
    /// The count when it is done.
    pub target: u16,
    /// Whether splits remain. False in a dry run.
    pub running: bool,
    /// What holds up the next split.
    pub waiting_for: Option<String>,
    /// In order.
    pub splits: Vec<PartitionSplit>,
}

/// One step of a growth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartitionSplit {
    /// The partition that gives half of its slots away.
    pub parent: u16,
    /// The new partition.
    pub child: u16,
    /// How many of the 1,024 slots move.
    pub slots: usize,
    /// How far it is.
    pub state: SplitState,
}

/// How far a split is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SplitState {
    Pending,
    Running,
    Done,
}
