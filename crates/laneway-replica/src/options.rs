//! Limits, storage and Raft options. Every limit has a documented default.

use std::sync::Arc;
use std::time::Duration;

use laneway_raft::{ELECTION_MS_MAX, ELECTION_MS_MIN, FeatureLevel, HEARTBEAT_MS, PeerTransport};

use crate::memory::{MemoryPlan, ProcessLimit};

/// The default of [`NodeLimits::names_bytes_max`].
pub const NAMES_BYTES_MAX: usize = 447 - 36;

/// Settings of a node beyond `NodeConfig`. Start from [`Default`]: fields are added over time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The largest forward clock jump, downtime included, that needs no confirmation, in ms. 0 accepts any.
    pub clock_jump_ms_max: u64,
    /// Stamps follow an accepted forward jump at once, instead of slewing. For `laneway dev`.
    pub follows_clock_jumps: bool,
    /// Whether a cluster may be bootstrapped when no node has data.
    pub may_bootstrap: bool,
    /// The places, outside the data directory, for the file that records a bootstrap and forbids another.
    /// The first that is writable gets it. Without any, nothing is recorded.
    pub bootstrap_files: Vec<std::path::PathBuf>,
    /// The key that API keys and other secrets derive from. The same on every node.
    pub master_key: Option<MasterKey>,
    /// Earlier master keys, newest first. What was derived from them stays valid.
    pub old_master_keys: Vec<MasterKey>,
    /// The highest feature level that this node offers. At most [`FeatureLevel::LATEST`].
    pub feature_level_max: FeatureLevel,
    /// Replaces plain TCP between nodes, for example with TLS.
    pub peer_transport: Option<Arc<dyn PeerTransport>>,
    /// Where the spans of traced messages go. `None` turns tracing off.
    pub spans: Option<Arc<dyn crate::spans::SpanSink>>,
    /// Messages in flight per message queue, split evenly among its partitions; beyond it receives get 429.
    pub messages_in_flight_max: u64,
    /// Log entries that a partition's leader may have in flight, from 1 to 8. Fast commits use fewer.
    pub entries_in_flight_max: u16,
    /// The replication factor, unless the cluster has one. Without any, every node holds every partition.
    pub replicas: Option<u16>,
    /// This node's failure domain. The replicas of a partition are spread over zones.
    pub zone: Option<String>,
    /// The prefix of the attributes that a dead letter gains. Senders cannot use it. The same on every node.
    pub attribute_prefix: String,
    /// While the catalog's leader is unreachable, trusts this node's API keys, which may lack a revocation.
    pub trust_local_keys: bool,
    /// The total of the node's memory account, in bytes.
    pub memory_bytes_max: u64,
    pub process_limit: Option<ProcessLimit>,
    pub pipeline_faults: Option<Arc<dyn crate::faults::PipelineFaults>>,
    /// The most log that this node keeps because the archive lacks it. `None` if there is no archive.
    pub archive_hold_bytes_max: Option<u64>,
    /// Lets a partition with few changes go a minute without a checkpoint, despite `checkpoint_ms_max`.
    pub defers_small_checkpoints: bool,
    /// How far `laneway dev` has moved the cluster's time of day. It never decreases.
    pub clock_offset_us: Arc<std::sync::atomic::AtomicU64>,
}

impl NodeSettings {
    pub fn memory_plan(&self) -> MemoryPlan {
        MemoryPlan::new(self.process_limit, self.memory_bytes_max)
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            // Longer than a weekend.
            clock_jump_ms_max: 72 * 3_600_000,
            follows_clock_jumps: false,
            may_bootstrap: true,
            bootstrap_files: Vec::new(),
            master_key: None,
            old_master_keys: Vec::new(),
            feature_level_max: FeatureLevel::LATEST,
            peer_transport: None,
            spans: None,
            messages_in_flight_max: 1_000_000,
            entries_in_flight_max: 4,
            replicas: None,
            zone: None,
            attribute_prefix: "laneway.".to_owned(),
            trust_local_keys: false,
            memory_bytes_max: u64::MAX,
            process_limit: None,
            pipeline_faults: None,
            archive_hold_bytes_max: None,
            defers_small_checkpoints: false,
            clock_offset_us: Arc::default(),
        }
    }
}

/// The cluster's root secret. It is never written to the data directory.
#[derive(Clone, PartialEq, Eq)]
pub struct MasterKey([u8; 32]);

impl MasterKey {
    /// `bytes` must be random.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl std::fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MasterKey(..)")
    }
}

/// The limits of a node. All are per node unless they say otherwise.
#[derive(Clone, Debug)]
pub struct NodeLimits {
    /// Commands waiting for or in the log, per partition; beyond it requests are refused with 429.
    pub commands_max: u32,
    /// Payload bytes waiting for or in the log, per partition; beyond it pushes are refused with 429.
    pub in_flight_bytes_max: u32,
    /// The size at which an entry takes no further command. A single command may exceed it.
    pub entry_bytes_max: u32,
    /// Long polls that may wait at once; beyond it a waiting pop is refused with 429.
    pub parked_pops_max: u32,
    /// Lanes per partition; beyond it a push to a new lane is refused with 429.
    pub lanes_max: u32,
    /// Queues; beyond it a new name is refused with 429.
    pub queues_max: u32,
    /// Consumer groups per queue; beyond it a new one is refused with 429.
    pub groups_max: u32,
    /// Replies kept for retried requests, per partition.
    pub kept_answers_max: u32,
    /// How long a reply is kept for retried requests, in ms of lease time.
    pub kept_answer_ms: u64,
    /// Bytes of messages in one pop's response. Messages beyond it are released without costing an attempt.
    pub pop_bytes_max: u64,
    /// Messages in one pop's response.
    pub pop_messages_max: u32,
    /// Acknowledgments of one request; a longer one is refused with 400.
    pub ack_items_max: u32,
    /// Message headers read to find a transaction id that no cache or dedup row knows.
    pub resolve_scan_max: u32,
    /// Transaction ids of leased messages held in memory, per partition.
    pub span_cache_messages_max: u32,
    /// Bytes of dedup rows on disk, per partition; beyond it pushes are refused with 429.
    pub dedup_bytes_max: u64,
    /// Pushes are refused with 507 while the file system has less free than this.
    pub disk_free_bytes_min: u64,
    /// Longest wait of a request for a leader, in ms, before 503.
    pub leader_wait_ms: u64,
    /// Longest wait for the outcome of a proposed command, in ms, before 503 `outcome_unknown`.
    pub outcome_wait_ms: u64,
    /// The combined bytes of a queue's name and the longer of its lane and group names.
    pub names_bytes_max: usize,
    /// Bytes of one transaction id.
    pub transaction_id_bytes_max: usize,
}

impl Default for NodeLimits {
    fn default() -> Self {
        Self {
            commands_max: 16_384,
            in_flight_bytes_max: 256 * 1024 * 1024,
            entry_bytes_max: 1024 * 1024,
            parked_pops_max: 100_000,
            lanes_max: 4_000_000,
            queues_max: 100_000,
            groups_max: 1_000,
            kept_answers_max: 100_000,
            kept_answer_ms: 60_000,
            pop_bytes_max: 32 * 1024 * 1024,
            pop_messages_max: 10_000,
            ack_items_max: 20_000,
            resolve_scan_max: 10_000,
            span_cache_messages_max: 1_000_000,
            dedup_bytes_max: 4 * 1024 * 1024 * 1024,
            disk_free_bytes_min: 512 * 1024 * 1024,
            leader_wait_ms: 3_000,
            outcome_wait_ms: 30_000,
            names_bytes_max: NAMES_BYTES_MAX,
            transaction_id_bytes_max: 65_535,
        }
    }
}

impl NodeLimits {
    /// How long a gateway retries a push with an unknown outcome: one attempt, and two searches for a leader.
    pub fn push_again_ms(&self) -> u64 {
        let searches_ms = self.leader_wait_ms.saturating_mul(2);
        searches_ms.saturating_add(self.outcome_wait_ms)
    }

    /// The lifetime of a push row. It far exceeds [`Self::push_again_ms`], because a gateway may stall
    /// between checking its deadline and sending. See `docs/internals/push-deduplication.md`.
    pub(crate) fn push_row_seconds(&self) -> u64 {
        self.push_again_ms().saturating_mul(4).div_ceil(1_000)
    }
}

/// The options of a node's storage.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// Bytes of one WAL segment.
    pub wal_segment_bytes: u64,
    /// WAL segments kept before live payloads of the oldest are moved to backlog files.
    pub wal_segments_max: u32,
    /// Newest entries of each partition held in memory, in bytes.
    pub tail_cache_bytes: u64,
    /// Longest time between two checkpoints of a partition that has changed, in ms.
    pub checkpoint_ms_max: u64,
    /// Payload locations held in memory per partition; beyond it they are looked up on disk.
    pub runs_in_memory_max: usize,
    /// Dedup rows held in memory per partition. A checkpoint starts at a quarter of this. Beyond it pushes
    /// are refused with 429 until a checkpoint has written the rows.
    pub dedup_rows_in_memory_max: u64,
    /// The size limit of the debug journal, per partition. 0 turns it off. See `Node::journal`.
    pub debug_journal_bytes_max: u64,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            wal_segment_bytes: 64 * 1024 * 1024,
            wal_segments_max: 8,
            tail_cache_bytes: 8 * 1024 * 1024,
            checkpoint_ms_max: 5_000,
            runs_in_memory_max: 1_000_000,
            dedup_rows_in_memory_max: 2_000_000,
            debug_journal_bytes_max: 0,
        }
    }
}

/// A leader counts as lost after this many election timeouts without a quorum.
const QUORUM_LOST_ELECTIONS: u64 = 4;

/// Raft timing.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The heartbeat interval, in ms.
    pub heartbeat_ms: u64,
    /// Shortest election time-out, in ms.
    pub election_ms_min: u64,
    /// Longest election time-out, in ms.
    pub election_ms_max: u64,
}

impl RaftOptions {
    /// A leader counts as lost once no quorum has acknowledged it for this long.
    pub fn quorum_lost_after(&self) -> Duration {
        Duration::from_millis(self.election_ms_max * QUORUM_LOST_ELECTIONS)
    }
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat_ms: HEARTBEAT_MS,
            election_ms_min: ELECTION_MS_MIN,
            election_ms_max: ELECTION_MS_MAX,
        }
    }
}
