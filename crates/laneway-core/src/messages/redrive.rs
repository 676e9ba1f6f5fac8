//! Redrive tasks, which move messages out of a dead-letter queue.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::{QueueKey, ResourceId};
use crate::ids::{QueueId, Slot};
use crate::time::WallTime;

/// Messages per second of a redrive that gives no rate.
pub const REDRIVE_RATE_DEFAULT: u32 = 500;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRedrive {
    /// `None` returns each message to the queue it came from.
    pub destination: Option<QueueKey>,
    /// Messages per second.
    pub rate: Option<u32>,
    /// Only count.
    pub dry_run: bool,
    /// Moved messages get a new id and send time.
    pub as_new_messages: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RedriveStatus {
    Running,
    Done,
    Cancelling,
    Cancelled,
    Failed,
}

impl RedriveStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Cancelling => "cancelling",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RedriveCounts {
    /// Messages in the dead-letter queue at the start.
    pub total: u64,
    pub moved: u64,
    /// Left in place, because they were in flight or had no queue to go to.
    pub skipped: u64,
    /// Deleted, because they were older than their destination's retention.
    pub expired: u64,
    pub remaining: u64,
}

impl RedriveCounts {
    pub(crate) fn starting(total: u64) -> Self {
        Self {
            total,
            remaining: total,
            ..Self::default()
        }
    }
}

impl AddAssign for RedriveCounts {
    fn add_assign(&mut self, other: Self) {
        self.total += other.total;
        self.moved += other.moved;
        self.skipped += other.skipped;
        self.expired += other.expired;
        self.remaining += other.remaining;
    }
}

/// What the partitions hold just before a redrive starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveEstimate {
    /// What it would move (`remaining`) and skip.
    pub counts: RedriveCounts,
    /// Dead letters can be redriven even after their source was deleted or lost its policy.
    pub has_dead_letters: bool,
}

/// A redrive in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Redrive {
    pub id: ResourceId,
    /// The dead-letter queue.
    pub queue: ResourceId,
    pub destination: Option<ResourceId>,
    pub rate: Option<u32>,
    pub dry_run: bool,
    pub status: RedriveStatus,
    /// The catalog stores the counts at the end. Until then the partitions have them.
    pub counts: RedriveCounts,
    pub started: WallTime,
    pub finished: Option<WallTime>,
    pub failure: Option<String>,
}

/// What partitions need to know of an unfinished redrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ActiveRedrive {
    pub id: ResourceId,
    pub destination: Option<QueueId>,
    /// The destination's only slot, if it has just one. Copied here so that a retried batch is routed like
    /// the first attempt even after the destination is deleted.
    pub destination_slot: Option<Slot>,
    pub as_new_messages: bool,
    /// No new batch may start.
    pub stopping: bool,
}
