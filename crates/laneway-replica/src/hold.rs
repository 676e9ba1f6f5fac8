//! Tracks which log entries are not yet *shipped*, that is, uploaded to the archive. Maintenance *holds*
//! those back from purging, up to a size limit. Every replica does so, because any may lead next.

use laneway_core::ids::PartitionId;
use laneway_storage::wal::Wal;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How much of the log is in the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shipped {
    /// Not known yet, as after a restart. The whole log is held.
    #[default]
    Unknown,
    /// The last shipped index of each partition, then of the catalog.
    Through(Vec<u64>),
    /// This cluster does not write to the archive, so nothing is held.
    Never,
}

#[derive(Debug)]
pub struct Hold {
    bytes_max: u64,
    shipped: Mutex<Shipped>,
}

impl Hold {
    /// `bytes_max` is `None` without an archive.
    pub(crate) fn new(bytes_max: Option<u64>) -> Self {
        Self {
            bytes_max: bytes_max.unwrap_or(0),
            shipped: Mutex::new(bytes_max.map_or(Shipped::Never, |_| Shipped::Unknown)),
        }
    }

    pub fn set(&self, shipped: Shipped) {
        *self.shipped.lock() = shipped;
    }

    /// The group's first index that the archive lacks. `None` if nothing is held.
    pub fn first_unshipped(&self, group: PartitionId) -> Option<u64> {
        match &*self.shipped.lock() {
            Shipped::Never => None,
            Shipped::Unknown => Some(0),
            Shipped::Through(indexes) => {
                let (catalog, partitions) = indexes.split_last()?;
                let last = match group {
                    PartitionId::CATALOG => Some(catalog),
                    PartitionId(id) => partitions.get(usize::from(id)),
                };
                Some(last.map_or(0, |last| last + 1))
            }
        }
    }

    /// The oldest segment that fits into the limit together with all newer ones. The newest always does.
    pub(crate) fn oldest_segment_allowed(&self, wal: &Wal) -> u64 {
        let (mut bytes, mut oldest) = (0, None);
        for segment in wal.segments().iter().rev() {
            bytes += segment.bytes_used;
            if bytes > self.bytes_max && oldest.is_some() {
                break;
            }
            oldest = Some(segment.id);
        }
        oldest.unwrap_or(0)
    }

    /// The segment and position of the oldest unshipped entry that is within the limit.
    pub(crate) fn start(&self, wal: &Wal, groups: impl Iterator<Item = PartitionId>) -> Option<(u64, u64)> {
        let first = |group| wal.locate(group, self.first_unshipped(group)?.max(wal.first_index(group)));
        let oldest = groups.filter_map(first).min()?;
        Some((oldest.segment, oldest.body_at).max((self.oldest_segment_allowed(wal), 0)))
    }

    /// The size of the log from the oldest held entry on.
    pub fn bytes(&self, wal: &Wal, groups: impl Iterator<Item = PartitionId>) -> u64 {
        let Some((first, at)) = self.start(wal, groups) else {
            return 0;
        };
        let held = wal.segments().into_iter().filter(|segment| segment.id >= first);
        held.map(|segment| segment.bytes_used)
            .sum::<u64>()
            .saturating_sub(at)
    }
}
