//! Watches the data directory's file system, and decides which writes it still has room for.
//!
//! A *low* disk takes no new data. What running jobs need in order to finish may go on down to a *floor*, and
//! the space above the floor is the *reserve*. The floor is left for acks, deletions and checkpoints, without
//! which no space could be freed.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use laneway_storage::vfs::Vfs;
use laneway_storage::wal::Wal;
use parking_lot::Mutex;

use super::IDENTITY_FILE;
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// The floor has room for this many segments of the log, beside a copy of the checkpoints.
const FLOOR_SEGMENTS: u64 = 2;

/// Why a disk is low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Space,
    Inodes,
    NoSpareSegment,
}

/// The state of the file system, as last seen.
#[derive(Debug)]
pub struct Disk {
    free: AtomicU64,
    /// Whether there is a `cause`. Every write asks, so this takes no lock.
    low: AtomicBool,
    cause: Mutex<Option<Cause>>,
    /// The reserve at the last look.
    reserve: AtomicU64,
    /// What was admitted from the reserve since then. A burst between two looks must not fill the disk.
    admitted: AtomicU64,
    /// The data directory was removed under the node, so its open files are lost when the process ends.
    removed: AtomicBool,
    pub(super) free_bytes_min: u64,
    segment_bytes: u64,
}

impl Disk {
    pub(crate) fn new(free_bytes_min: u64, segment_bytes: u64) -> Self {
        Self {
            free: AtomicU64::new(u64::MAX),
            low: AtomicBool::new(false),
            cause: Mutex::new(None),
            reserve: AtomicU64::new(u64::MAX),
            admitted: AtomicU64::new(0),
            removed: AtomicBool::new(false),
            free_bytes_min,
            segment_bytes,
        }
    }

    pub fn is_removed(&self) -> bool {
        self.removed.load(Relaxed)
    }

    pub fn is_low(&self) -> bool {
        self.low.load(Relaxed)
    }

    pub(crate) fn is_reserve_used_up(&self) -> bool {
        self.is_low() && self.reserve.load(Relaxed) == 0
    }

    pub fn free_bytes(&self) -> u64 {
        self.free.load(Relaxed)
    }

    /// Why the disk is low, and what to do about it.
    pub fn problem(&self) -> Option<String> {
        let (free, min) = (self.free_bytes(), self.free_bytes_min);
        let cause = *self.cause.lock();
        Some(match cause? {
            Cause::Space => format!(
                "the disk is low: {free} bytes are free, and disk_free_bytes_min is {min}; free up space or use a larger disk"
            ),
            Cause::Inodes => {
                "the disk has no inodes left, so no file can be created; delete other files on its file system, or use one with more inodes".to_owned()
            }
            Cause::NoSpareSegment => format!(
                "the disk takes no further log segment of {} bytes, with {free} bytes free; the node's log has the error",
                self.segment_bytes
            ),
        })
    }

    pub(crate) fn admit_new(&self) -> Result<(), RequestError> {
        if !self.is_low() {
            return Ok(());
        }
        self.refuse(!self.is_reserve_used_up())
    }

    pub(crate) fn admit_finishing(&self, bytes: u64) -> Result<(), RequestError> {
        if !self.is_low() {
            return Ok(());
        }
        let reserve = self.reserve.load(Relaxed);
        let add = |admitted: u64| admitted.checked_add(bytes).filter(|sum| *sum < reserve);
        match self.admitted.fetch_update(Relaxed, Relaxed, add) {
            Ok(_) => Ok(()),
            Err(_) => self.refuse(false),
        }
    }

    /// Succeeds only if the disk has recovered meanwhile.
    fn refuse(&self, has_reserve: bool) -> Result<(), RequestError> {
        let Some(problem) = self.problem() else {
            return Ok(());
        };
        let effect = if has_reserve {
            "New data is refused, but consumers can finish their work, and deletions free space"
        } else {
            "The reserve for results, memos, output, logs and sleeps is used up too. Receives, acks without those and deletions work unless the disk is completely full"
        };
        Err(RequestError::of(
            ErrorClass::StorageFull,
            ErrorCode::StorageFull,
            format!("{problem}. {effect}"),
        ))
    }

    /// Measures the file system, and logs each change. `checkpoint_bytes` is the size of all checkpoints.
    pub(crate) fn look(&self, vfs: &dyn Vfs, dir: &Path, wal: &Wal, checkpoint_bytes: u64) {
        if matches!(vfs.exists(&dir.join(IDENTITY_FILE)), Ok(false)) {
            self.removed.store(true, Relaxed);
            return;
        }
        let free = match vfs.free_bytes(dir) {
            Ok(free) => free,
            Err(error) => {
                tracing::warn!(%error, "free disk space is not readable");
                return;
            }
        };
        let needed = self
            .segment_bytes
            .saturating_mul(FLOOR_SEGMENTS)
            .saturating_add(checkpoint_bytes);
        let floor = needed.min(self.free_bytes_min / 2);
        // Without a spare, only the rest of the active segment is left, and acks need that.
        let has_spare = free >= floor && wal.reserve();
        let cause = if vfs.is_out_of_inodes(dir) {
            Some(Cause::Inodes)
        } else if free < self.free_bytes_min {
            Some(Cause::Space)
        } else {
            (!has_spare).then_some(Cause::NoSpareSegment)
        };
        self.record(free, if has_spare { free - floor } else { 0 }, cause);
    }

    fn record(&self, free: u64, reserve: u64, cause: Option<Cause>) {
        let was_used_up = self.is_reserve_used_up();
        self.free.store(free, Relaxed);
        self.reserve.store(reserve, Relaxed);
        self.admitted.store(0, Relaxed);
        let old_cause = std::mem::replace(&mut *self.cause.lock(), cause);
        self.low.store(cause.is_some(), Relaxed);
        let is_used_up = self.is_reserve_used_up();
        if (old_cause, was_used_up) == (cause, is_used_up) {
            return;
        }
        match self.problem() {
            None => tracing::info!(free, "disk has space again, pushes are accepted"),
            Some(cause) if is_used_up => {
                tracing::warn!(
                    free,
                    cause,
                    "disk's reserve is used up, pushes and results are rejected"
                );
            }
            Some(cause) => tracing::warn!(free, cause, reserve, "disk is low, pushes are rejected"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_between_two_looks_stays_within_the_reserve() {
        let disk = Disk::new(1_000, 100);
        disk.record(500, 300, Some(Cause::Space));
        let refusal = disk.admit_new().unwrap_err();
        assert!(refusal.message.contains("consumers can finish"), "{refusal}");
        assert_eq!((0..10).filter(|_| disk.admit_finishing(70).is_ok()).count(), 4);
        let refusal = disk.admit_finishing(70).unwrap_err();
        assert!(refusal.message.contains("used up"), "{refusal}");

        disk.record(500, 300, Some(Cause::Space));
        disk.admit_finishing(70).unwrap();
        disk.record(200, 0, Some(Cause::Space));
        assert!(disk.is_reserve_used_up() && disk.admit_finishing(0).is_err());
        disk.record(1_000, 800, None);
        disk.admit_finishing(5_000).unwrap();
    }
}
