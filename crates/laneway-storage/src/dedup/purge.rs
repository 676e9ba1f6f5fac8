//! Drops the dedup rows of deleted queues before they expire, to free their space. Keys are hashes, so each
//! row carries its queue's id as a *tag*, and each file counts its rows by tag.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use laneway_core::ids::QueueId;

use super::file::DedupFile;
use super::{DedupBound, DedupError, DedupStore, FrozenDedup};

/// Unless the store is full, a file is rewritten only if at least one row in this many is a deleted queue's.
const GARBAGE_DIVISOR: u64 = 8;

/// A queue id as a row stores it.
pub(super) type QueueTag = NonZeroU32;

/// `None` for an id that does not fit: the rows of that queue stay until they expire.
pub(super) fn tag_of(queue: QueueId) -> Option<QueueTag> {
    QueueTag::new(u32::try_from(queue.0).ok()?)
}

impl DedupStore {
    /// Like [`Self::freeze`], given all existing queues. [`Self::write`] then drops the rows of other queues.
    pub fn freeze_for(&self, live: impl IntoIterator<Item = QueueId>) -> FrozenDedup {
        FrozenDedup {
            live: Some(live.into_iter().filter_map(tag_of).collect()),
            ..self.freeze()
        }
    }

    /// Drops the rows of queues that are not `live`. The files hold no row from after the freeze, so such a
    /// queue was deleted, not created since.
    pub(super) fn purge(&self, live: &BTreeSet<QueueTag>, next_file: &mut u64) -> Result<(), DedupError> {
        let is_full = self.full() == Some(DedupBound::Bytes);
        let files = self.read_state().files.clone();
        // Backwards, so that removing a file does not shift those still to come.
        for (at, file) in files.iter().enumerate().rev() {
            let deleted = file
                .rows_by_queue
                .iter()
                .filter(|(queue, _)| !live.contains(queue));
            let garbage: u64 = deleted.map(|(_, rows)| rows).sum();
            let is_worthwhile = garbage > 0 && (is_full || garbage >= file.rows / GARBAGE_DIVISOR);
            if garbage == file.rows {
                self.write_state().files.remove(at);
            } else if is_worthwhile && !self.shared.damage.contains(file.path()) {
                let copy = self.copy_live_rows(file, live, file.rows - garbage, next_file)?;
                self.write_state().files.splice(at..=at, copy);
            }
        }
        Ok(())
    }

    fn copy_live_rows(
        &self,
        file: &DedupFile,
        live: &BTreeSet<QueueTag>,
        rows: u64,
        next_file: &mut u64,
    ) -> Result<Option<Arc<DedupFile>>, DedupError> {
        let mut writer = self.new_file(next_file, file.layout, rows)?;
        for page in 0..file.pages() {
            for row in file.page(page)? {
                if row.queue.is_none_or(|queue| live.contains(&queue)) {
                    writer.push(row)?;
                }
            }
        }
        Ok(self.finish_file(writer)?)
    }
}
