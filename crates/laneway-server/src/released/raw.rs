//! The tables that have gained keys since their structs were released.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::raw::{
    RawClusterFile, RawClusterLimits, RawClusterNode, RawGroupStart, RawHttpSettings, RawLimitSettings,
    RawNodeFile, RawRaft, RawStorage,
};
use crate::config::{ConfigError, parse};

/// Parses a node file.
pub fn parse_node(path: &Path, text: &str) -> Result<RawNode, ConfigError> {
    parse::node_file(path, text).map(RawNode::from)
}

/// Parses a cluster file.
pub fn parse_cluster(path: &Path, text: &str) -> Result<RawCluster, ConfigError> {
    parse::cluster_file(path, text).map(RawCluster::from)
}

/// Converts a released table to its successor, whose newer keys get their defaults.
pub(super) fn successor<T: DeserializeOwned>(released: &impl Serialize) -> T {
    T::deserialize(&serde_json::json!(released)).expect("a table keeps every released key and its type")
}

/// The cluster file, with the keys of release 0.1. See docs/configuration.md.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawCluster {
    pub name: String,
    pub partitions: u16,
    pub generation_takeover_ms: u64,
    pub limits: RawClusterLimits,
    pub raft: RawRaft,
    pub nodes: Vec<RawClusterNode>,
}

impl Default for RawCluster {
    fn default() -> Self {
        RawClusterFile::default().into()
    }
}

impl From<RawClusterFile> for RawCluster {
    fn from(raw: RawClusterFile) -> Self {
        Self {
            name: raw.name,
            partitions: raw.partitions,
            generation_takeover_ms: raw.generation_takeover_ms,
            limits: raw.limits,
            raft: raw.raft,
            nodes: raw.nodes,
        }
    }
}

/// The node file, with the keys of release 0.1. See docs/configuration.md.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawNode {
    pub cluster_file: String,
    pub node: u16,
    pub listen: String,
    pub peer_listen: String,
    pub data_dir: String,
    pub encryption_key_file: String,
    pub limits: RawNodeLimits,
    pub storage: RawStorage,
    pub http: RawHttp,
}

impl Default for RawNode {
    fn default() -> Self {
        RawNodeFile::default().into()
    }
}

impl From<RawNodeFile> for RawNode {
    fn from(raw: RawNodeFile) -> Self {
        Self {
            cluster_file: raw.cluster_file,
            node: raw.node,
            listen: raw.listen,
            peer_listen: raw.peer_listen,
            data_dir: raw.data_dir,
            encryption_key_file: raw.encryption_key_file,
            limits: raw.limits.into(),
            storage: raw.storage,
            http: raw.http.into(),
        }
    }
}

/// The node file's `[limits]`, with the keys of release 0.1. See docs/configuration.md.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawNodeLimits {
    pub commands_max: u32,
    pub in_flight_bytes_max: u32,
    pub entry_bytes_max: u32,
    pub parked_pops_max: u32,
    pub pop_bytes_max: u64,
    pub pop_messages_max: u32,
    pub ack_items_max: u32,
    pub resolve_scan_max: u32,
    pub span_cache_messages_max: u32,
    pub dedup_bytes_max: u64,
    pub disk_free_bytes_min: u64,
    pub leader_wait_ms: u64,
    pub outcome_wait_ms: u64,
}

impl Default for RawNodeLimits {
    fn default() -> Self {
        RawLimitSettings::default().into()
    }
}

impl From<RawLimitSettings> for RawNodeLimits {
    fn from(raw: RawLimitSettings) -> Self {
        Self {
            commands_max: raw.commands_max,
            in_flight_bytes_max: raw.in_flight_bytes_max,
            entry_bytes_max: raw.entry_bytes_max,
            parked_pops_max: raw.parked_pops_max,
            pop_bytes_max: raw.pop_bytes_max,
            pop_messages_max: raw.pop_messages_max,
            ack_items_max: raw.ack_items_max,
            resolve_scan_max: raw.resolve_scan_max,
            span_cache_messages_max: raw.span_cache_messages_max,
            dedup_bytes_max: raw.dedup_bytes_max,
            disk_free_bytes_min: raw.disk_free_bytes_min,
            leader_wait_ms: raw.leader_wait_ms,
            outcome_wait_ms: raw.outcome_wait_ms,
        }
    }
}

/// The node file's `[http]`, with the keys of release 0.1. See docs/configuration.md.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawHttp {
    pub body_bytes_max: usize,
    pub bodies_bytes_max: usize,
    pub connections_max: usize,
    pub head_read_timeout_ms: u64,
    pub body_read_timeout_ms: u64,
    pub shutdown_timeout_ms: u64,
    pub group_start_default: RawGroupStart,
    pub jwt_key_file: String,
    pub jwt_keys_url: String,
    pub jwt_issuer: String,
    pub jwt_audience: String,
    pub jwt_clock_skew_seconds: u64,
}

impl Default for RawHttp {
    fn default() -> Self {
        RawHttpSettings::default().into()
    }
}

impl From<RawHttpSettings> for RawHttp {
    fn from(raw: RawHttpSettings) -> Self {
        Self {
            body_bytes_max: raw.body_bytes_max,
            bodies_bytes_max: raw.bodies_bytes_max,
            connections_max: raw.connections_max,
            head_read_timeout_ms: raw.head_read_timeout_ms,
            body_read_timeout_ms: raw.body_read_timeout_ms,
            shutdown_timeout_ms: raw.shutdown_timeout_ms,
            group_start_default: raw.group_start_default,
            jwt_key_file: raw.jwt_key_file,
            jwt_keys_url: raw.jwt_keys_url,
            jwt_issuer: raw.jwt_issuer,
            jwt_audience: raw.jwt_audience,
            jwt_clock_skew_seconds: raw.jwt_clock_skew_seconds,
        }
    }
}
