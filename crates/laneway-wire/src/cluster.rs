//! `GET /admin/v1/cluster`, `POST /admin/v1/cluster/changes`

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input;
use crate::value::{Int, Text};

/// Response of `/admin/v1/cluster`: the cluster as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterResponse {
    /// Configured name.
    pub cluster: String,
    /// Generated at cluster bootstrap.
    pub cluster_id: String,
    /// The responding node.
    pub node: u16,
    /// By number.
    pub nodes: Vec<ClusterNode>,
    /// The catalog, then the partitions.
    pub groups: Vec<ClusterGroup>,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterNode {
    /// Its number.
    pub node: u16,
    /// `host:port` for the other nodes; absent when the responding node's cluster file does not list it.
    pub address: Option<String>,
    /// Whether it is connected to the responding node, or is that node.
    pub connected: bool,
    /// Data generation, in hex; known while there is a connection.
    pub generation: Option<String>,
    /// Why it does not count as connected (human-readable).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// One Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterGroup {
    /// Its number, or `catalog`.
    pub partition: String,
    /// The newest term that the responding node has seen.
    pub term: u64,
    /// Node that leads, if the responding node knows.
    pub leader: Option<u16>,
    /// Why it cannot be served through the responding node now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Its replicas, voters first.
    pub members: Vec<ClusterMember>,
}

/// One replica of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterMember {
    /// On which node.
    pub node: u16,
    /// Data generation of that node, in hex.
    pub generation: String,
    /// It votes; one that does not is catching up.
    pub voter: bool,
    /// Index of the last entry that it is known to have; only the group's leader knows, and only while the
    /// node responds.
    pub matched: Option<u64>,
}

/// Body of a change of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterChangeRequest<'a> {
    /// `add_node`, `remove_node`, `transfer_leader`, or `confirm_clock` (sent to the node that it names).
    #[serde(borrow)]
    pub change: Text<'a>,
    /// Number of the node that it is about.
    pub node: Int,
    /// `transfer_leader` only: the group, as the status names it; absent means all.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "input::optional::<input::Id, _, _>")]
    pub partition: Option<Text<'a>>,
}

/// Response to a change that is done, or was done before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterChangeResponse {
    /// Groups that were changed, or `clock`; the others needed no change.
    pub changed: Vec<String>,
    /// Why nothing was changed, or the size of a confirmed clock jump (human-readable).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}
