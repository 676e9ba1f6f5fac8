//! The files as written: every key with its effect, unit and default. New keys go in `settings.rs`.
//!
//! docs/configuration.md is made from these comments (`cargo xtask config-reference`); a test compares the
//! defaults they name with the real ones.

use std::time::Duration;

use laneway_core::settings::GroupStart;
use laneway_http::HttpOptions;
use laneway_node::{NodeLimits, PARTITIONS_DEFAULT, RaftOptions, StorageOptions};
use serde::{Deserialize, Serialize};

/// See [`RawCluster::generation_takeover_ms`].
const GENERATION_TAKEOVER_MS_DEFAULT: u64 = 10_000;

/// Must be the same on every node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawCluster {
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
    #[serde(rename = "limits")]
    pub limits: RawClusterLimits,
    #[serde(rename = "raft")]
    pub raft: RawRaft,
    #[serde(rename = "nodes")]
    pub nodes: Vec<RawClusterNode>,
}

/// One table per node, at most 1024. With none, the node runs alone. With one, other nodes can join later.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RawClusterNode {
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
pub struct RawClusterLimits {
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

/// Raft timing.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawRaft {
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

/// Addresses, paths and limits of one node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawNode {
    /// The cluster file.
    ///
    /// Unit: path. Default: `"cluster.toml"`.
    pub cluster_file: String,
    /// This node's number. A node rejects another node's data directory.
    ///
    /// Unit: number, from 1 to 65535. Default: `1`.
    pub node: u16,
    /// HTTP address. Port 0 picks a free port and logs it. Without authentication, anyone who can connect may
    /// push, pop and delete.
    ///
    /// Unit: IP address and port. Default: `"127.0.0.1:6632"`.
    pub listen: String,
    /// Address to listen on for peers. Empty uses this node's address in `[[nodes]]`.
    ///
    /// Unit: IP address and port. Default: `""`.
    pub peer_listen: String,
    /// Data directory, created if missing.
    ///
    /// Unit: path. Default: `"laneway-data"`.
    pub data_dir: String,
    /// Keys for encrypted queues, one per line, 64 hexadecimal digits each. All keys decrypt.
    /// The first key that every node has encrypts.
    /// Every node needs the same keys. Empty uses the comma-separated keys in `LANEWAY_ENCRYPTION_KEYS`.
    ///
    /// Unit: path. Default: `""`.
    pub encryption_key_file: String,
    #[serde(rename = "limits")]
    pub limits: RawNodeLimits,
    #[serde(rename = "storage")]
    pub storage: RawStorage,
    #[serde(rename = "http")]
    pub http: RawHttp,
}

/// Limits on work in progress.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawNodeLimits {
    /// Commands waiting to commit. Further requests get 429.
    ///
    /// Unit: commands per partition, from 1 to 4294967295. Default: `16384`.
    pub commands_max: u32,
    /// Payload bytes waiting to commit. Further pushes get 429.
    ///
    /// Unit: bytes per partition, at least `entry_bytes_max`, at most 4294967295. Default: `268435456`.
    pub in_flight_bytes_max: u32,
    /// Target size of a log entry. A larger command gets its own entry.
    ///
    /// Unit: bytes, from 1 to 67108864. Default: `1048576`.
    pub entry_bytes_max: u32,
    /// Concurrent long polls. Further ones get 429.
    ///
    /// Unit: pops per node, from 0 to 4294967295. Default: `100000`.
    pub parked_pops_max: u32,
    /// Size of a pop response. Messages that do not fit are released without using an attempt. A single
    /// larger message is still delivered.
    ///
    /// Unit: bytes, from 1. Default: `33554432`.
    pub pop_bytes_max: u64,
    /// Messages in a pop response. A larger `batch` is reduced to this.
    ///
    /// Unit: messages, from 1 to 4294967295. Default: `10000`.
    pub pop_messages_max: u32,
    /// Acknowledgments in one request. A larger request gets 400 and has no effect.
    ///
    /// Unit: acknowledgments, from 1 to 4294967295. Default: `20000`.
    pub ack_items_max: u32,
    /// Message headers scanned to find an acknowledged transaction id that is neither cached nor in the dedup
    /// store.
    ///
    /// Unit: headers per acknowledgment, from 1 to 4294967295. Default: `10000`.
    pub resolve_scan_max: u32,
    /// Transaction ids of leased messages cached in memory. The rest are read from disk.
    ///
    /// Unit: messages per partition, from 0 to 4294967295. Default: `1000000`.
    pub span_cache_messages_max: u32,
    /// Size of the dedup store: a row per message for the queue's dedup window, and a row per push and lane
    /// for a few minutes. When it is full, pushes get 429.
    ///
    /// Unit: bytes per partition, from 0. Default: `4294967296`.
    pub dedup_bytes_max: u64,
    /// Free disk space below which pushes get 507. Pops, acks and deletes still work.
    ///
    /// Unit: bytes, from 0. Default: `536870912`.
    pub disk_free_bytes_min: u64,
    /// How long a request waits for a leader before 503 `no_leader`.
    ///
    /// Unit: ms, from 1. Default: `3000`.
    pub leader_wait_ms: u64,
    /// How long a request waits for its commit before 503 `outcome_unknown`.
    ///
    /// Unit: ms, from 1. Default: `30000`.
    pub outcome_wait_ms: u64,
}

/// Durable storage.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawStorage {
    /// Size of a write-ahead log segment.
    ///
    /// Unit: bytes, from 1048576 to 1073741824. Default: `67108864`.
    pub wal_segment_bytes: u64,
    /// Segments kept before the oldest one's live payloads move to backlog files.
    ///
    /// Unit: segments, from 2 to 4294967295. Default: `8`.
    pub wal_segments_max: u32,
    /// The most that a partition's leader caches of the log entries of the last three seconds.
    ///
    /// Unit: bytes per partition, from 0. Default: `8388608`.
    pub tail_cache_bytes: u64,
    /// Interval between checkpoints of a changed partition. A longer one means fewer writes and a slower
    /// restart. Unless this is set, a partition with few changes may wait a minute.
    ///
    /// Unit: ms, from 1. Default: `5000`.
    pub checkpoint_ms_max: u64,
    /// Payload locations kept in memory. A lane's first counts as three. The rest are looked up on disk.
    ///
    /// Unit: locations per partition, from 1. Default: `1000000`.
    pub runs_in_memory_max: usize,
    /// Dedup rows buffered in memory. At the limit, pushes get 429 until the next checkpoint.
    ///
    /// Unit: rows per partition, from 1. Default: `2000000`.
    pub dedup_rows_in_memory_max: u64,
    /// Size at which the debug journal stops; 0 disables it. It records commands, responses, transaction ids
    /// and payload hashes for `laneway ctl debug journal`, and slows the node.
    ///
    /// Unit: bytes per partition, from 0. Default: `0`.
    pub debug_journal_bytes_max: u64,
}

/// The HTTP gateway.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawHttp {
    /// Size of a request body. A larger one gets 413.
    ///
    /// Unit: bytes, from 1. Default: `67108864`.
    pub body_bytes_max: usize,
    /// Total size of request bodies in memory. Further requests get 429.
    ///
    /// Unit: bytes, at least `body_bytes_max`. Default: `536870912`.
    pub bodies_bytes_max: usize,
    /// Open connections. On further ones, probes and scrapes are served, and other requests wait up to 3 s
    /// for a free connection before they get 503.
    ///
    /// Unit: connections, from 1. Default: `10000`.
    pub connections_max: usize,
    /// Timeout for request headers and idle connections. Keep it above the clients' idle timeout (90 s in the
    /// Queen clients).
    ///
    /// Unit: ms, from 1. Default: `120000`.
    pub head_read_timeout_ms: u64,
    /// How long a request body may stall before 408.
    ///
    /// Unit: ms, from 1. Default: `30000`.
    pub body_read_timeout_ms: u64,
    /// Grace period for running requests and webhook deliveries at shutdown. Long polls return at once.
    ///
    /// Unit: ms, from 0. Default: `10000`.
    pub shutdown_timeout_ms: u64,
    /// Where a new consumer group starts by default: `new` at the next message pushed, `all` at the oldest
    /// one. Queue mode always starts at the oldest.
    ///
    /// Unit: `new` or `all`. Default: `"new"`.
    pub group_start_default: RawGroupStart,
    /// Turns on JWT authentication. The file holds RSA, P-256, P-384 or Ed25519 public keys (PEM, base64 DER,
    /// JWK or JWKS), or an HMAC secret of at least 32 bytes. `check-config` shows how it was read.
    ///
    /// Unit: path. Default: `""`.
    pub jwt_key_file: String,
    /// JWKS URL, instead of `jwt_key_file`. Fetched at startup, hourly, and when a token names an unknown key
    /// (at most every 3 s; the request waits).
    ///
    /// Unit: URL. Default: `""`.
    pub jwt_keys_url: String,
    /// Required `iss` claim. Empty accepts any.
    ///
    /// Unit: text. Default: `""`.
    pub jwt_issuer: String,
    /// Required `aud` claim. Empty accepts any.
    ///
    /// Unit: text. Default: `""`.
    pub jwt_audience: String,
    /// Clock skew allowed when checking `exp` and `nbf`.
    ///
    /// Unit: seconds, from 0 to 3600. Default: `30`.
    pub jwt_clock_skew_seconds: u64,
}

/// Where a consumer group starts.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RawGroupStart {
    /// With what is pushed from then on.
    #[serde(alias = "NEW", alias = "New")]
    New,
    /// With the oldest message kept.
    #[serde(alias = "ALL", alias = "All")]
    All,
}

impl Default for RawCluster {
    fn default() -> Self {
        Self {
            name: "laneway".to_owned(),
            partitions: PARTITIONS_DEFAULT,
            generation_takeover_ms: GENERATION_TAKEOVER_MS_DEFAULT,
            limits: RawClusterLimits::default(),
            raft: RawRaft::default(),
            nodes: Vec::new(),
        }
    }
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

impl Default for RawNode {
    fn default() -> Self {
        Self {
            cluster_file: "cluster.toml".to_owned(),
            node: 1,
            listen: super::LISTEN_DEFAULT.to_owned(),
            peer_listen: String::new(),
            data_dir: super::DATA_DIR_DEFAULT.to_owned(),
            encryption_key_file: String::new(),
            limits: RawNodeLimits::default(),
            storage: RawStorage::default(),
            http: RawHttp::default(),
        }
    }
}

impl Default for RawNodeLimits {
    fn default() -> Self {
        let node = NodeLimits::default();
        Self {
            commands_max: node.commands_max,
            in_flight_bytes_max: node.in_flight_bytes_max,
            entry_bytes_max: node.entry_bytes_max,
            parked_pops_max: node.parked_pops_max,
            pop_bytes_max: node.pop_bytes_max,
            pop_messages_max: node.pop_messages_max,
            ack_items_max: node.ack_items_max,
            resolve_scan_max: node.resolve_scan_max,
            span_cache_messages_max: node.span_cache_messages_max,
            dedup_bytes_max: node.dedup_bytes_max,
            disk_free_bytes_min: node.disk_free_bytes_min,
            leader_wait_ms: node.leader_wait_ms,
            outcome_wait_ms: node.outcome_wait_ms,
        }
    }
}

impl Default for RawStorage {
    fn default() -> Self {
        let storage = StorageOptions::default();
        Self {
            wal_segment_bytes: storage.wal_segment_bytes,
            wal_segments_max: storage.wal_segments_max,
            tail_cache_bytes: storage.tail_cache_bytes,
            checkpoint_ms_max: storage.checkpoint_ms_max,
            runs_in_memory_max: storage.runs_in_memory_max,
            dedup_rows_in_memory_max: storage.dedup_rows_in_memory_max,
            debug_journal_bytes_max: storage.debug_journal_bytes_max,
        }
    }
}

impl Default for RawHttp {
    fn default() -> Self {
        let http = HttpOptions::default();
        let group_start_default = match http.group_start_default {
            GroupStart::Beginning => RawGroupStart::All,
            GroupStart::Registration | GroupStart::At(_) => RawGroupStart::New,
        };
        Self {
            body_bytes_max: http.body_bytes_max,
            bodies_bytes_max: http.bodies_bytes_max,
            connections_max: http.connections_max,
            head_read_timeout_ms: millis(http.head_read_timeout),
            body_read_timeout_ms: millis(http.body_read_timeout),
            shutdown_timeout_ms: millis(http.shutdown_timeout),
            group_start_default,
            jwt_key_file: String::new(),
            jwt_keys_url: String::new(),
            jwt_issuer: String::new(),
            jwt_audience: String::new(),
            jwt_clock_skew_seconds: 30,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
