//! The node file's top level, `[limits]` and `[storage]`.

use laneway_node::{NodeLimits, NodeSettings, StorageOptions};
use serde::{Deserialize, Serialize};

use super::{RawArchive, RawHttpSettings, RawSqs, RawTls, RawTracing, RawTyo, RawWebhooks};
use crate::config::{DATA_DIR_DEFAULT, LISTEN_DEFAULT};

/// Addresses, paths and limits of one node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawNodeFile {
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
    /// Whether a new cluster may be bootstrapped when no node has data. Turn it off after the first start, so
    /// that nodes without their volumes take no messages. `bootstrap_file` does that by itself.
    ///
    /// Unit: boolean. Default: `true`.
    pub bootstrap: bool,
    /// A file outside `data_dir` that the node creates once it belongs to a cluster. While any node has its
    /// file, no new cluster is bootstrapped. If the directory is read-only, the file goes to `laneway/` in
    /// `XDG_STATE_HOME` or `~/.local/state`, so give each cluster its own name. Empty records nothing.
    ///
    /// Unit: path. Default: `""`.
    pub bootstrap_file: String,
    /// Keys for encrypted queues, one per line, 64 hexadecimal digits each. All keys decrypt.
    /// The first key that every node has encrypts.
    /// Every node needs the same keys. Empty uses the comma-separated keys in `LANEWAY_ENCRYPTION_KEYS`.
    ///
    /// Unit: path. Default: `""`.
    pub encryption_key_file: String,
    /// Log level or filter, such as `debug` or `info,laneway_node=debug`. Empty uses `LANEWAY_LOG`, or else
    /// `info`.
    ///
    /// Unit: text. Default: `""`.
    pub log_level: String,
    /// This node's failure domain, such as a rack. The replicas of a partition are spread over zones.
    ///
    /// Unit: text, up to 64 of `A-Z a-z 0-9 . _ -`. Default: `""`.
    pub zone: String,
    /// The key that API keys derive from and that protects webhook secrets: 64 hexadecimal digits
    /// (`openssl rand -hex 32`), the same on every node, outside `data_dir`. Up to seven old keys may follow
    /// on further lines, and what was derived from them stays valid.
    ///
    /// Unit: path. Default: `""`.
    pub master_key_file: String,
    /// While the catalog's leader cannot be reached, accept the API keys that this node knows instead of
    /// responding with 503. Healthy partitions then keep serving, but a node that is cut off from the catalog
    /// can miss a revocation.
    ///
    /// Unit: boolean. Default: `false`.
    pub trust_local_keys: bool,
    /// Largest forward jump of the system clock, downtime included, that needs no confirmation. 0 accepts
    /// any.
    ///
    /// Unit: ms, from 0. Default: `259200000`.
    pub clock_jump_ms_max: u64,
    /// The highest feature level that this node offers, to hold a cluster back from new features. 0 offers
    /// the newest. A level below that of the previous release is refused.
    ///
    /// Unit: level, from 0. Default: `0`.
    pub feature_level_max: u16,
    /// Memory for stored state, which may take half to three quarters, and for requests in flight. At the
    /// limit, writes that add get 429. 0 uses three fifths of the container's or the machine's memory. The
    /// default sizes of caches follow from it.
    ///
    /// Unit: bytes, 0 or from 4194304. Default: `0`.
    pub memory_bytes_max: u64,
    /// The node plans as if its container had this memory limit, keeps a margin below it, and refuses a
    /// request that could not fit. A lower limit of the system still applies. 0 uses only that.
    ///
    /// Unit: bytes, 0 or from 67108864. Default: `0`.
    pub process_bytes_max: u64,
    pub limits: RawLimitSettings,
    pub storage: RawStorage,
    pub http: RawHttpSettings,
    pub tls: RawTls,
    pub sqs: RawSqs,
    pub tracing: RawTracing,
    pub tyo: RawTyo,
    pub webhooks: RawWebhooks,
    pub archive: RawArchive,
}

impl Default for RawNodeFile {
    fn default() -> Self {
        Self {
            cluster_file: "cluster.toml".to_owned(),
            node: 1,
            listen: LISTEN_DEFAULT.to_owned(),
            peer_listen: String::new(),
            data_dir: DATA_DIR_DEFAULT.to_owned(),
            bootstrap: true,
            bootstrap_file: String::new(),
            encryption_key_file: String::new(),
            log_level: String::new(),
            zone: String::new(),
            master_key_file: String::new(),
            trust_local_keys: false,
            clock_jump_ms_max: NodeSettings::default().clock_jump_ms_max,
            feature_level_max: 0,
            memory_bytes_max: 0,
            process_bytes_max: 0,
            limits: RawLimitSettings::default(),
            storage: RawStorage::default(),
            http: RawHttpSettings::default(),
            tls: RawTls::default(),
            sqs: RawSqs::default(),
            tracing: RawTracing::default(),
            tyo: RawTyo::default(),
            webhooks: RawWebhooks::default(),
            archive: RawArchive::default(),
        }
    }
}

/// Limits on work in progress.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawLimitSettings {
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
    /// Free disk space below which pushes get 507. Consumers can still finish their work, and store results.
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
    /// Messages in flight per message queue, divided evenly among its partitions.
    ///
    /// Unit: messages, from 1. Default: `1000000`.
    pub messages_in_flight_max: u64,
    /// Log entries that a leader may replicate at once. It overlaps them only while commits take over 1 ms. 1
    /// turns pipelining off.
    ///
    /// Unit: entries per partition, from 1 to 8. Default: `4`.
    pub entries_in_flight_max: u16,
}

impl Default for RawLimitSettings {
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
            messages_in_flight_max: NodeSettings::default().messages_in_flight_max,
            entries_in_flight_max: NodeSettings::default().entries_in_flight_max,
        }
    }
}

/// Durable storage.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RawStorage {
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
