//! What retention has deleted unsettled, or soon will, in the partitions that this node leads or led. It is
//! kept in memory only, so that a cluster that rejects writes can still warn.

use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::time::WallTime;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A queue's deletions are forgotten this long after the last one.
const KEEP_SECONDS: u64 = 7 * 86_400;

/// One queue's warning. The default warns of nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionNote {
    /// When the oldest unsettled message will be deleted, if that is soon.
    pub deletes_at: Option<WallTime>,
    pub deleted: u64,
    pub last_deleted_at: Option<WallTime>,
}

impl RetentionNote {
    pub fn merge(&mut self, other: Self) {
        self.deletes_at = self.deletes_at.into_iter().chain(other.deletes_at).min();
        self.deleted = self.deleted.saturating_add(other.deleted);
        self.last_deleted_at = self.last_deleted_at.max(other.last_deleted_at);
    }
}

#[derive(Debug, Default)]
pub struct RetentionNotes {
    upcoming: Mutex<BTreeMap<PartitionId, Vec<(QueueId, WallTime)>>>,
    deleted: Mutex<BTreeMap<QueueId, RetentionNote>>,
}

impl RetentionNotes {
    /// Replaces a partition's times of upcoming deletions.
    pub fn set_upcoming(&self, partition: PartitionId, times: Vec<(QueueId, WallTime)>) {
        self.upcoming.lock().insert(partition, times);
    }

    pub fn add_deleted(&self, queue: QueueId, count: u64, now: WallTime) {
        if count > 0 {
            self.deleted
                .lock()
                .entry(queue)
                .or_default()
                .merge(RetentionNote {
                    deletes_at: None,
                    deleted: count,
                    last_deleted_at: Some(now),
                });
        }
    }

    /// Forgets old deletions, and those of deleted queues.
    pub fn prune(&self, now: WallTime, exists: impl Fn(QueueId) -> bool) {
        let is_recent = |at: WallTime| now < at.plus_seconds(KEEP_SECONDS);
        let mut deleted = self.deleted.lock();
        deleted.retain(|queue, note| note.last_deleted_at.is_some_and(is_recent) && exists(*queue));
    }

    pub fn by_queue(&self) -> BTreeMap<QueueId, RetentionNote> {
        let mut notes = self.deleted.lock().clone();
        for &(queue, at) in self.upcoming.lock().values().flatten() {
            notes.entry(queue).or_default().merge(RetentionNote {
                deletes_at: Some(at),
                ..RetentionNote::default()
            });
        }
        notes
    }
}
