//! `GET /api/v1/cluster/operations`, `POST /admin/v1/cluster/cancel`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The long operations that are running in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ClusterOperations {
    pub operations: Vec<ClusterOperation>,
}

/// A running change of the cluster, or a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClusterOperation {
    /// The kind, followed by a node's number or a backup's id if it has one: `add-node-4`, `grow`,
    /// `backup-17`.
    pub id: String,
    /// `add-node`, `replace-node`, `remove-node`, `drain`, `configure`, `grow`, `backup`, or `rebalance` for
    /// moves that nobody asked for.
    pub kind: String,
    /// The node that it changes, or that sends the backup.
    pub node: Option<u16>,
    /// What it is waiting for (human-readable).
    pub waiting_for: String,
    /// What cancelling it does (human-readable). Null if it cannot be cancelled.
    pub on_cancel: Option<String>,
}

/// Cancels one operation. The response is that operation as it was before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CancelRequest {
    /// The operation's id.
    pub id: String,
}
