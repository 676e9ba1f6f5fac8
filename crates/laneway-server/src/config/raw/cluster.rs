//! The cluster file.

use laneway_node::{NodeLimits, NodeSettings, PARTITIONS_DEFAULT, RaftOptions};
use serde::{Deserialize, Serialize};

/// See [`RawClusterFile::generation_takeover_ms`].
const GENERATION_TAKEOVER_MS_DEFAULT: u64 = 10_000;

/// Must be the same on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawClusterFile {
    /// Cluster name. A node rejects a data directory from another cluster.
    ///
    /// Unit: text, 1 to 64 of `A-Z a-z 0-9 . _ -`. Default: `"laneway"`.
    pub name: String,
    /// Initial number of partitions. Leave it as it is after the first start: `ctl cluster grow` adds more.
    ///
    /// Unit: partitions, from 1 to 1024. Default: `4`.
    pub partitions: u16,
    /// How long a node must be disconnected before a node with the same number and an empty data directory
    /// may replace it.
    ///
    /// Unit: ms, from 100 to 3600000. Default: `10000`.
    pub generation_takeover_ms: u64,
    /// Replicas of each partition, unless the cluster has a replication factor already. 0 puts every
    /// partition on every node.
    ///
    /// Unit: replicas, from 0 to 9. Default: `0`.
    pub replicas: u16,
    /// Begins the names of the attributes that a dead letter gains in a message queue. Senders cannot use it.
    ///
    /// Unit: text, 1 to 64 of `A-Z a-z 0-9 . _ -`. Default: `"laneway."`.
    pub attribute_prefix: String,
    pub limits: RawClusterLimits,
    pub raft: RawRaft,
    pub nodes: Vec<RawClusterNode>,
}

impl Default for RawClusterFile {
    fn default() -> Self {
        Self {
            name: "laneway".to_owned(),
            partitions: PARTITIONS_DEFAULT,
            generation_takeover_ms: GENERATION_TAKEOVER_MS_DEFAULT,
            replicas: 0,
            attribute_prefix: NodeSettings::default().attribute_prefix,
            limits: RawClusterLimits::default(),
            raft: RawRaft::default(),
            nodes: Vec::new(),
        }
    }
}

/// One table per node, at most 1024. With none, the node runs alone. With one, other nodes can join later.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawClusterNode {
    /// The number in the node's own file. Do not reuse it while the node is a member.
    ///
    /// Unit: number, from 1 to 65535. Required.
    pub node: u16,
    /// Address at which the other nodes reach it. Without `[tls]`, use a private network.
    ///
    /// Unit: host name or IP address, and port. Required.
    pub peer: String,
}

/// Limits that must be equal on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawClusterLimits {
    /// Lane limit. A push that would exceed it gets 429.
    ///
    /// Unit: lanes per partition, from 1 to 4294967295. Default: `4000000`.
    pub lanes_max: u32,
    /// Queue limit, counting names that were only popped from. At the limit, a new queue replaces such a name
    /// or gets 429.
    ///
    /// Unit: queues, from 1 to 4294967295. Default: `100000`.
    pub queues_max: u32,
    /// Consumer group limit. A new group over it gets 429.
    ///
    /// Unit: groups per queue, from 1 to 4294967295. Default: `1000`.
    pub groups_max: u32,
    /// Responses kept so that a retried request gets the same response. The oldest are dropped first.
    ///
    /// Unit: responses per partition, from 1 to 4294967295. Default: `100000`.
    pub kept_answers_max: u32,
    /// How long such a response is kept. Time without a leader does not count.
    ///
    /// Unit: ms, from 1. Default: `60000`.
    pub kept_answer_ms: u64,
    /// Combined length of a queue name and its lane or group name, whichever is longer. Longer names get 413.
    ///
    /// Unit: bytes, from 1 to 411. Default: `411`.
    pub names_bytes_max: usize,
    /// Length of a transaction id. A longer one gets 413.
    ///
    /// Unit: bytes, from 36 to 65535. Default: `65535`.
    pub transaction_id_bytes_max: usize,
}

impl Default for RawClusterLimits {
    fn default() -> Self {
        let node = NodeLimits::default();
        Self {
            lanes_max: node.lanes_max,
            queues_max: node.queues_max,
            groups_max: node.groups_max,
            kept_answers_max: node.kept_answers_max,
            kept_answer_ms: node.kept_answer_ms,
            names_bytes_max: node.names_bytes_max,
            transaction_id_bytes_max: node.transaction_id_bytes_max,
        }
    }
}

/// Raft timing.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawRaft {
    /// Interval between a leader's heartbeats.
    ///
    /// Unit: ms, from 1 to 150000. Default: `100`.
    pub heartbeat_ms: u64,
    /// Shortest election timeout. Votes are synced to disk, so allow several times the slowest disk's fsync
    /// time.
    ///
    /// Unit: ms, at least twice `heartbeat_ms`, at most 300000. Default: `200`.
    pub election_ms_min: u64,
    /// Longest election timeout. Each node picks a random value in the range.
    ///
    /// Unit: ms, above `election_ms_min`, at most 600000. Default: `300`.
    pub election_ms_max: u64,
}

impl Default for RawRaft {
    fn default() -> Self {
        let RaftOptions {
            heartbeat_ms,
            election_ms_min,
            election_ms_max,
        } = RaftOptions::default();
        Self {
            heartbeat_ms,
            election_ms_min,
            election_ms_max,
        }
    }
}
