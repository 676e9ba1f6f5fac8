//! Purging the log: what a checkpoint covers goes, but for what followers may soon ask for.
//!
//! openraft itself keeps what a connected follower has not confirmed, until that fails to answer an append in time. For one
//! that is away for a moment the newest segments stay, a quarter of what the log may have: it is bounded by bytes, and the
//! same on leader and followers. What a snapshot on its way needs stays until that is given up. Whoever needs more than that
//! gets a snapshot. What the archive lacks stays too, up to a limit and unless the disk is getting low.

use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::Group;
use laneway_storage::wal::SegmentInfo;

use super::Round;
use crate::supervisor::AnyReplica;

/// Longest wait for a group to purge its log; the next round asks again.
const PURGE_MAX: Duration = Duration::from_secs(2);

/// Of `wal_segments_max`, so many parts stay for followers: one in four.
const KEPT_DIVISOR: usize = 4;

/// The free space above the reserve, in segments, below which nothing is held for the archive.
const HOLD_MARGIN_SEGMENTS: u64 = 4;

impl Round {
    /// Purges what was kept when the last checkpoint was written and is kept no longer: a group in which nothing happens
    /// must not hold old segments.
    pub(super) async fn purge_kept(&self) {
        for handle in self.replicas.iter().map(AnyReplica::handle) {
            let (id, index) = (handle.id, handle.checkpoint_index.load(Ordering::Acquire));
            if let Some(group) = handle.link.group()
                && self.purgeable(&group, id, index).is_some()
            {
                self.purge(Some(group), id, index).await;
            }
        }
    }

    /// The log up to the checkpoint that ends at `index` is no longer needed here.
    pub(super) async fn purge(&self, group: Option<Group>, partition: PartitionId, index: u64) {
        let Some(group) = group else { return };
        let upto = self.purgeable(&group, partition, index);
        let purged = async {
            group.name_checkpoint().await.map_err(|error| error.to_string())?;
            if let Some(upto) = upto {
                group.purge(upto).await.map_err(|error| error.to_string())?;
            }
            Ok::<(), String>(())
        };
        // A group whose entries wait for room answers when there is some: that may take what this thread frees next.
        let purged = tokio::time::timeout(PURGE_MAX, purged).await;
        if let Err(error) = purged.unwrap_or_else(|_| Err("the group is busy".to_owned())) {
            tracing::debug!(%partition, error, "log not purged yet");
        }
    }

    /// Up to where the log may go, if any of it may.
    fn purgeable(&self, group: &Group, partition: PartitionId, index: u64) -> Option<u64> {
        let members = group.members();
        let alone = members.voters.len() + members.learners.len() <= 1;
        let upto = if alone {
            index
        } else {
            self.behind_kept(partition, index)?
        };
        let upto = self
            .snapshots()
            .hold(partition)
            .map_or(upto, |held| upto.min(held));
        let upto = self.behind_hold(partition, upto)?;
        (upto >= self.work.wal.first_index(partition)).then_some(upto)
    }

    /// The last entry up to `index` that is shipped, or too old to be held.
    fn behind_hold(&self, partition: PartitionId, index: u64) -> Option<u64> {
        let hold = &self.work.catalog.context().hold;
        let Some(unshipped) = hold.first_unshipped(partition).filter(|_| self.can_hold()) else {
            return Some(index);
        };
        let too_old = self.before_segment(partition, index, hold.oldest_segment_allowed(&self.work.wal));
        Some(unshipped.checked_sub(1).max(too_old)?.min(index))
    }

    /// The hold ends a little before the disk is low, because pushes are rejected from then on.
    fn can_hold(&self) -> bool {
        let (disk, storage) = (&self.work.disk, &self.work.storage);
        let margin = storage.wal_segment_bytes.saturating_mul(HOLD_MARGIN_SEGMENTS);
        !disk.is_low() && disk.free_bytes() >= disk.free_bytes_min.saturating_add(margin)
    }

    /// Whether the hold keeps the oldest segment of the log.
    pub(super) fn holds_oldest_segment(&self) -> bool {
        let (wal, hold) = (&self.work.wal, &self.work.catalog.context().hold);
        let start = hold.start(wal, self.replicas.iter().map(AnyReplica::id));
        start.is_some_and(|(held, _)| {
            let is_older = |segment: &SegmentInfo| segment.log_needed && segment.id < held;
            self.can_hold() && !wal.segments().iter().any(is_older)
        })
    }

    /// The last entry up to `index` that lies in none of the newest segments.
    fn behind_kept(&self, partition: PartitionId, index: u64) -> Option<u64> {
        let wal = &self.work.wal;
        let segments = wal.segments();
        let kept = kept_segments(self.work.storage.wal_segments_max);
        let oldest_kept = segments.get(segments.len().checked_sub(kept)?)?.id;
        self.before_segment(partition, index, oldest_kept)
    }

    /// The last entry up to `index` that lies in a segment before `oldest_kept`.
    fn before_segment(&self, partition: PartitionId, index: u64, oldest_kept: u64) -> Option<u64> {
        let wal = &self.work.wal;
        let first = wal.first_index(partition);
        let (mut low, mut high) = (first, index.saturating_add(1));
        while low < high {
            let middle = low + (high - low) / 2;
            match wal.locate(partition, middle) {
                Some(place) if place.segment < oldest_kept => low = middle + 1,
                _ => high = middle,
            }
        }
        low.checked_sub(1).filter(|last| *last >= first)
    }
}

/// Newest segments that stay for followers: at least the one that is being written.
fn kept_segments(segments_max: u32) -> usize {
    (segments_max as usize / KEPT_DIVISOR).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_of_few_segments_is_purged_too() {
        for (segments_max, kept) in [(2, 1), (3, 1), (4, 1), (8, 2), (9, 2)] {
            assert_eq!(kept_segments(segments_max), kept, "{segments_max}");
        }
    }
}
