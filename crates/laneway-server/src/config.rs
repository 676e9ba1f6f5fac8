//! Configuration: two TOML files, read once, checked once, passed as an argument.
//!
//! [`RawCluster`] and [`RawNode`] are the files as written; [`Config`] is what they mean, with every range
//! proven.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_http::HttpOptions;
use laneway_node::{NodeLimits, NodeOptions, RaftOptions, StorageOptions};

use check::{Checker, quoted};
pub(crate) use keys::{DevKey, MASTER_KEY_FILE, read_master_key};
pub use keys::{ENCRYPTION_KEY_FILE, own_key};
pub(crate) use parse::{decode, in_plain_words};
pub use parse::{parse_cluster, parse_node};
pub use raw::{
    RawCluster, RawClusterLimits, RawClusterNode, RawGroupStart, RawHttp, RawNode, RawNodeLimits, RawRaft,
    RawStorage,
};
pub(crate) use setup::Setup;
pub(crate) use sources::Sources;

mod archive;
mod check;
mod jwt;
mod keys;
pub(crate) mod overrides;
mod parse;
mod peers;
mod raw;
mod settings;
mod setup;
mod sources;
mod sqs;
mod tls;
pub(crate) mod tyo;
pub(crate) mod values;

/// Where a node listens unless told otherwise.
pub const LISTEN_DEFAULT: &str = "127.0.0.1:6632";

/// Where a node keeps its data unless told otherwise.
pub const DATA_DIR_DEFAULT: &str = "laneway-data";

/// A checked configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where to listen.
    pub listen: SocketAddr,
    /// The node.
    pub node: NodeOptions,
    /// Its gateway.
    pub http: HttpOptions,
    /// Where the keys that tokens are signed with are fetched; empty when they are not.
    pub jwt_keys_url: String,
    /// It has an encryption key of its own in its data directory, which is made when there is none.
    pub own_key: bool,
}

/// Why a configuration is refused. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("{}: {reason}: {remedy}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not; part of the message, so no source of it.
        reason: io::Error,
        /// What to do.
        remedy: String,
    },
    /// A file is no configuration.
    #[error("{}:{line}: {message}; see docs/configuration.md", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// From 1.
        line: usize,
        /// What the parser says, behind the key if it is about a value.
        message: String,
    },
    /// A file is a configuration, but the other one.
    #[error("{}: this is a {is}, not a {wanted}: give the {wanted}, {which}", path.display())]
    OtherFile {
        /// The file.
        path: PathBuf,
        /// What it is.
        is: &'static str,
        /// What was wanted.
        wanted: &'static str,
        /// How that one is found.
        which: &'static str,
    },
    /// A value is out of its range.
    #[error("{}: {key} = {value}: it must be {wanted}", path.display())]
    Value {
        /// The file.
        path: PathBuf,
        /// Dotted key.
        key: &'static str,
        /// As given.
        value: String,
        /// The range.
        wanted: String,
    },
}

impl Config {
    /// Reads a node's file and the cluster file that it names.
    pub fn load(node_file: &Path) -> Result<Self, ConfigError> {
        let setup = Setup::load(node_file)?;
        // `Config` cannot carry this setting, and dropping it would turn authentication off.
        if setup.http.api_keys {
            return Err(Checker { path: node_file }.refusal(
                "http.api_keys",
                true,
                "false outside `laneway serve`",
            ));
        }
        Ok(setup.config)
    }

    /// Proves every range. The paths are for messages and for paths relative to the node's file.
    pub fn check(
        raw_cluster: &RawCluster,
        cluster_file: &Path,
        raw_node: &RawNode,
        node_file: &Path,
    ) -> Result<Self, ConfigError> {
        let cluster_checker = Checker { path: cluster_file };
        check::cluster(raw_cluster, &cluster_checker)?;
        let checker = Checker { path: node_file };
        check::node(raw_node, &checker)?;
        let listen = values::listen_address(&raw_node.listen)
            .map_err(|wanted| checker.refusal("listen", quoted(&raw_node.listen), wanted))?;
        let peers = peers::options(raw_cluster, &cluster_checker, raw_node, &checker)?;
        let node = NodeOptions {
            data_dir: checker.resolve("data_dir", &raw_node.data_dir)?,
            node: raw_node.node,
            cluster: raw_cluster.name.clone(),
            partitions: raw_cluster.partitions,
            limits: limits(&raw_cluster.limits, &raw_node.limits),
            storage: storage(&raw_node.storage),
            raft: raft(&raw_cluster.raft),
            peers,
            encryption_keys: Vec::new(),
        };
        Ok(Self {
            listen,
            node,
            http: http(&raw_node.http),
            jwt_keys_url: raw_node.http.jwt_keys_url.clone(),
            own_key: false,
        })
    }

    /// A one-node configuration with every default. `partitions` 0 takes those of an existing data directory.
    pub fn dev(data_dir: PathBuf, partitions: u16, listen: SocketAddr) -> Self {
        let mut node = NodeOptions::new(data_dir);
        node.partitions = partitions;
        Self {
            listen,
            node,
            http: HttpOptions::default(),
            jwt_keys_url: String::new(),
            own_key: true,
        }
    }
}

fn limits(cluster: &RawClusterLimits, node: &RawNodeLimits) -> NodeLimits {
    NodeLimits {
        commands_max: node.commands_max,
        in_flight_bytes_max: node.in_flight_bytes_max,
        entry_bytes_max: node.entry_bytes_max,
        parked_pops_max: node.parked_pops_max,
        lanes_max: cluster.lanes_max,
        queues_max: cluster.queues_max,
        groups_max: cluster.groups_max,
        kept_answers_max: cluster.kept_answers_max,
        kept_answer_ms: cluster.kept_answer_ms,
        pop_bytes_max: node.pop_bytes_max,
        pop_messages_max: node.pop_messages_max,
        ack_items_max: node.ack_items_max,
        resolve_scan_max: node.resolve_scan_max,
        span_cache_messages_max: node.span_cache_messages_max,
        dedup_bytes_max: node.dedup_bytes_max,
        disk_free_bytes_min: node.disk_free_bytes_min,
        leader_wait_ms: node.leader_wait_ms,
        outcome_wait_ms: node.outcome_wait_ms,
        names_bytes_max: cluster.names_bytes_max,
        transaction_id_bytes_max: cluster.transaction_id_bytes_max,
    }
}

fn storage(raw: &RawStorage) -> StorageOptions {
    StorageOptions {
        wal_segment_bytes: raw.wal_segment_bytes,
        wal_segments_max: raw.wal_segments_max,
        tail_cache_bytes: raw.tail_cache_bytes,
        checkpoint_ms_max: raw.checkpoint_ms_max,
        runs_in_memory_max: raw.runs_in_memory_max,
        dedup_rows_in_memory_max: raw.dedup_rows_in_memory_max,
        debug_journal_bytes_max: raw.debug_journal_bytes_max,
    }
}

fn raft(raw: &RawRaft) -> RaftOptions {
    RaftOptions {
        heartbeat_ms: raw.heartbeat_ms,
        election_ms_min: raw.election_ms_min,
        election_ms_max: raw.election_ms_max,
    }
}

fn http(raw: &RawHttp) -> HttpOptions {
    HttpOptions {
        body_bytes_max: raw.body_bytes_max,
        bodies_bytes_max: raw.bodies_bytes_max,
        connections_max: raw.connections_max,
        head_read_timeout: Duration::from_millis(raw.head_read_timeout_ms),
        body_read_timeout: Duration::from_millis(raw.body_read_timeout_ms),
        shutdown_timeout: Duration::from_millis(raw.shutdown_timeout_ms),
        group_start_default: match raw.group_start_default {
            RawGroupStart::New => GroupStart::Registration,
            RawGroupStart::All => GroupStart::Beginning,
        },
        auth: None,
    }
}

#[cfg(test)]
mod tests;
