//! `GET /api/v1/cluster/placement`, `POST /admin/v1/cluster/placement`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An idempotent change of the cluster's layout. Unknown keys are rejected, so that a misspelled `dryRun`
/// changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[serde(deny_unknown_fields)]
pub struct PlacementRequest {
    /// `add-node`, `replace-node`, `remove-node`, `drain`, `undrain` or `configure`.
    pub action: String,
    /// Required, except by `configure`.
    pub node: Option<u16>,
    /// The node's peer address, for `add-node` and `replace-node`.
    pub peer: Option<String>,
    /// For `configure`: the replication factor.
    pub replicas: Option<u16>,
    /// For `configure`: how long a node is down before its replicas are rebuilt elsewhere; 0 means never.
    pub rebuild_after_seconds: Option<u32>,
    /// For `configure`: the rate at which each node receives snapshots; 0 means no limit.
    pub move_bytes_per_second: Option<u64>,
    /// Check and plan only.
    pub dry_run: Option<bool>,
}

/// Where the replicas are, and where they are going.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlacementResponse {
    /// The replication factor; null if every node holds every partition.
    pub replicas: Option<u16>,
    pub rebuild_after_seconds: u32,
    pub move_bytes_per_second: u64,
    /// Every replica is where it should be.
    pub settled: bool,
    /// Why it is not settled (human-readable).
    pub waiting_for: Option<String>,
    pub nodes: Vec<PlacementNode>,
    pub partitions: Vec<PlacementPartition>,
    pub moves: Vec<PlacementMove>,
}

/// A member. Its counts leave out the catalog, which every node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlacementNode {
    pub node: u16,
    pub address: String,
    pub zone: Option<String>,
    /// `active`, `drained` or `leaving`.
    pub state: String,
    /// `up`, `down`, or `dead` once its replicas are due to be rebuilt.
    pub health: String,
    pub replicas: usize,
    pub target_replicas: usize,
    pub leaders: usize,
    pub disk_free_bytes: Option<u64>,
}

/// A Raft group. Without a leader, only its targets are known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlacementPartition {
    /// Its number, or `catalog`.
    pub partition: String,
    pub leader: Option<u16>,
    pub target_leader: Option<u16>,
    pub voters: Vec<u16>,
    pub learners: Vec<u16>,
    pub target: Vec<u16>,
    pub bytes: u64,
}

/// A pending change of a group's voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlacementMove {
    pub partition: String,
    pub add: Vec<u16>,
    pub remove: Vec<u16>,
    /// `waiting`, `copying` or `switching`.
    pub phase: String,
    /// Estimated bytes to copy.
    pub bytes: u64,
    pub copied_bytes: u64,
}
