//! What people and tools look at: queues and messages with their counters, the node and its groups, figures
//! for monitoring.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, LeaseId, Offset, PartitionId};
use laneway_core::reply::DeadLetter;
use laneway_core::settings::{GroupRow, QueueRow};
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};

use super::{Histogram, PoppedMessage};
use crate::hash::content_hash;

/// A queue with its counters, exact sums over partitions.
#[derive(Clone, Debug)]
pub struct QueueInfo {
    /// Its row.
    pub row: QueueRow,
    /// Its lanes (ids ascending); filled only when one queue was asked for.
    pub lanes: Vec<LaneInfo>,
    /// Number of lanes.
    pub lane_count: u64,
    /// Sums over its lanes.
    pub counts: Counts,
    /// Bytes of retained messages.
    pub retained_bytes: u64,
}

/// Message counts as Queen's API reports them. Core's `LaneCounts` defines them for one lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Retained messages.
    pub total: u64,
    /// Above the reference cursor, not leased.
    pub pending: u64,
    /// Under live leases.
    pub processing: u64,
    /// The rest.
    pub completed: u64,
    /// Dead-letter rows.
    pub dead_letter: u64,
    /// Messages settled in all.
    pub consumed: u64,
}

/// A lane with its counters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaneInfo {
    /// The lane.
    pub lane: LaneId,
    /// Its name.
    pub name: String,
    /// Its counters.
    pub counts: Counts,
    /// Stamp of its oldest retained message.
    pub oldest: Option<WallTime>,
    /// Stamp of its newest message.
    pub newest: Option<WallTime>,
}

/// A lane of any queue, as the listing of the busiest ones has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BusyLane {
    /// Its queue's name.
    pub queue: String,
    /// The lane.
    pub lane: LaneId,
    /// Its name.
    pub name: String,
    /// As in [`Counts`].
    pub pending: u64,
    /// As in [`Counts`].
    pub processing: u64,
    /// About how long ago the oldest message was pushed that is not completed.
    pub oldest_age: Option<Duration>,
}

/// A consumer group on one queue.
#[derive(Clone, Debug)]
pub struct GroupInfo {
    /// The queue's name.
    pub queue: String,
    /// Its registration.
    pub row: GroupRow,
    /// It gets only the newest message of each lane.
    pub conflates: bool,
    /// Lanes that it has a cursor on: all of the queue.
    pub lane_count: u64,
    /// Lanes with messages that it has not settled.
    pub lanes_behind: u64,
    /// Messages that it has not settled, leased ones included.
    pub lag: u64,
    /// Lanes on which it has a live lease.
    pub leased_lanes: u64,
    /// About when the oldest message was pushed that it has not settled.
    pub oldest: Option<WallTime>,
    /// The same of the lanes on which it has no live lease.
    pub oldest_ready: Option<WallTime>,
    /// Time of day by the partitions' clocks when they looked.
    pub now: WallTime,
    /// Its lanes, by id; filled only when they were asked for.
    pub lanes: Vec<GroupLane>,
    /// Sums over all lanes, also those that are not told; filled with them.
    pub depth: GroupDepth,
}

/// What a consumer group has before it on a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDepth {
    /// Messages that it has not settled and that are under no live lease of it.
    pub pending: u64,
    /// Those under its live leases.
    pub leased: u64,
    /// Those that a pop would find now.
    pub ready: u64,
    /// Lanes with pending messages.
    pub lanes_pending: u64,
    /// Lanes with ready messages.
    pub lanes_ready: u64,
}

impl GroupDepth {
    /// Counts a lane with so many unsettled messages, of which some are leased.
    pub(crate) fn add_lane(&mut self, lag: u64, leased: u64, ready: u64) {
        let pending = lag.saturating_sub(leased);
        self.pending += pending;
        self.leased += leased;
        self.ready += ready;
        self.lanes_pending += u64::from(pending > 0);
        self.lanes_ready += u64::from(ready > 0);
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.pending += other.pending;
        self.leased += other.leased;
        self.ready += other.ready;
        self.lanes_pending += other.lanes_pending;
        self.lanes_ready += other.lanes_ready;
    }
}

/// A consumer group on one lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupLane {
    /// The lane.
    pub lane: LaneId,
    /// Its name.
    pub name: String,
    /// Messages that the group has not settled, leased ones included.
    pub lag: u64,
    /// Those of them under its live lease.
    pub leased: u64,
    /// Those that a pop would find now.
    pub ready: u64,
    /// Its live lease.
    pub lease: Option<LeaseId>,
    /// Messages that it has settled in all.
    pub consumed: u64,
    /// About when the oldest message was pushed that it has not settled.
    pub oldest: Option<WallTime>,
}

/// One message with all that is known of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageInfo {
    /// The message.
    pub message: PoppedMessage,
    /// Its queue.
    pub queue: QueueRow,
    /// Its lane.
    pub lane: LaneId,
    /// Its lane's name.
    pub lane_name: String,
    /// `pending`, `processing`, `completed` or `dead_letter`.
    pub status: MessageStatus,
    /// Its newest dead-letter row.
    pub dead_letter: Option<DeadLetter>,
    /// Charged failures: of the dead letter, else the largest counter among groups whose head it is.
    pub retries_used: u32,
    /// Groups with a cursor on its lane.
    pub groups: Vec<MessageGroup>,
}

/// Which messages to list, newest first.
#[derive(Clone, Debug, Default)]
pub struct MessageFilter {
    /// Only of this queue.
    pub queue: Option<Arc<str>>,
    /// Only of lanes with this name.
    pub lane: Option<Arc<str>>,
    /// Only of queues in this namespace.
    pub namespace: Option<Arc<str>>,
    /// Only of queues with this task.
    pub task: Option<Arc<str>>,
    /// Only those that stand there. Looked for among the newest 20 000 of each partition.
    pub status: Option<MessageStatus>,
    /// Only those pushed then or later; `None` = in the hour before `to`.
    pub from: Option<WallTime>,
    /// Only those pushed then or before; `None` = until now.
    pub to: Option<WallTime>,
    /// At most so many.
    pub limit: usize,
    /// After so many.
    pub skip: usize,
}

impl MessageInfo {
    /// A hash of its transaction id: the same for the same id.
    pub fn transaction_hash(&self) -> u64 {
        content_hash(&[self.message.transaction_id.as_bytes()])
    }
}

/// Where a message stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageStatus {
    /// Not yet delivered, or given back.
    Pending,
    /// Under a live lease.
    Processing,
    /// Every group passed it.
    Completed,
    /// A dead-letter row exists.
    DeadLetter,
}

/// A group's stand on a message's lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageGroup {
    /// The group.
    pub name: String,
    /// Its cursor: first offset it has not settled.
    pub cursor: Offset,
    /// It has settled this message.
    pub consumed: bool,
    /// Expiry of its live lease on the lane, as a time of day.
    pub lease_expires: Option<WallTime>,
}

/// What the node can do now.
#[derive(Clone, Debug)]
pub struct Readiness {
    /// It serves all partitions.
    pub ready: bool,
    /// What it lacks, one line each. Damaged files are told here, too, while it serves all partitions.
    pub reasons: Vec<String>,
}

/// The node for people and tools.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// Version of the program.
    pub version: &'static str,
    /// Configured name of the cluster.
    pub cluster: String,
    /// Cluster id of the data directory.
    pub cluster_id: String,
    /// This node.
    pub node: u16,
    /// Since the start.
    pub uptime: Duration,
    /// Data directory.
    pub data_dir: String,
    /// Free bytes of its file system.
    pub disk_free_bytes: u64,
    /// Pushes are refused because the disk is low.
    pub disk_low: bool,
    /// The catalog, then the partitions.
    pub groups: Vec<GroupStatus>,
    /// Storage figures.
    pub storage: StorageStatus,
    /// Pops that wait.
    pub parked_pops: u64,
}

/// One Raft group as this node sees it.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// Which.
    pub partition: PartitionId,
    /// Raft term.
    pub term: u64,
    /// Node that leads.
    pub leader: Option<u16>,
    /// This node leads and serves.
    pub leads: bool,
    /// Last index in the log.
    pub last_index: u64,
    /// Committed index.
    pub commit_index: u64,
    /// Applied index.
    pub applied_index: u64,
    /// Index of the newest checkpoint.
    pub checkpoint_index: u64,
    /// Stopped after repeated panics, and why.
    pub stopped: Option<String>,
}

/// Bytes by kind and the sync rate.
#[derive(Clone, Debug, Default)]
pub struct StorageStatus {
    /// WAL segments in use.
    pub wal_bytes: u64,
    /// Backlog files.
    pub backlog_bytes: u64,
    /// Live bytes in them.
    pub backlog_live_bytes: u64,
    /// Dedup files and rows.
    pub dedup_bytes: u64,
    /// Checkpoint files.
    pub checkpoint_bytes: u64,
    /// fdatasyncs of the WAL since the start.
    pub wal_syncs: u64,
    /// Files found damaged that are still needed.
    pub damaged_files: u64,
}

/// State digest of one group at one applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupDigest {
    /// Which.
    pub partition: PartitionId,
    /// At this index.
    pub applied_index: u64,
    /// Hash over all rows.
    pub digest: u64,
}

/// Everything that `/metrics` shows beyond [`NodeStatus`].
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Messages pushed since the start.
    pub pushed: u64,
    /// Pushed items answered as duplicates.
    pub duplicates: u64,
    /// Messages delivered.
    pub delivered: u64,
    /// Messages settled by acks.
    pub settled: u64,
    /// Messages filed as dead letters.
    pub dead_lettered: u64,
    /// Leases that ran out.
    pub expired_leases: u64,
    /// Time of one WAL sync.
    pub sync_seconds: Histogram,
    /// From proposing an entry to having applied it.
    pub commit_seconds: Histogram,
    /// Per queue.
    pub queues: Vec<QueueMetrics>,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// User and system CPU seconds of the process.
    pub cpu_seconds: (f64, f64),
}

/// Counters at one time. What is counted of messages is the same on every node and survives restarts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// When.
    pub at: WallTime,
    /// Messages pushed.
    pub pushed: u64,
    /// Messages delivered.
    pub delivered: u64,
    /// Messages settled by acks.
    pub settled: u64,
    /// Messages filed as dead letters.
    pub dead_lettered: u64,
    /// Leases that ran out.
    pub expired_leases: u64,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// User and system CPU seconds of the process.
    pub cpu_seconds: (f64, f64),
}

/// Gauges of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueMetrics {
    /// Its name.
    pub queue: String,
    /// Per lane the most that any one group has neither settled nor leased, summed over the lanes.
    pub ready: u64,
    /// Messages under live leases.
    pub leased: u64,
    /// Dead letters.
    pub dead: u64,
    /// Lanes.
    pub lanes: u64,
}
