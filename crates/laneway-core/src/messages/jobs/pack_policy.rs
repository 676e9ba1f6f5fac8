//! Which finished records move to a record pack, and how soon.

use super::{JobEnd, JobId, JobLists, JobRecord, PackSource};

/// A job with a larger result keeps its row, because a listing reads whole packs.
const PACKED_RESULT_BYTES_MAX: u32 = 80 << 10;

/// Larger lists keep their row and lanes. A pack would hold too few of them to save memory.
const PACKED_LISTS_BYTES_MAX: u64 = 64 << 10;

impl JobLists {
    /// About what they add to their job's entry, or `None` if they are too large for a pack.
    pub fn packed_bytes(&self) -> Option<u64> {
        Some(self.output.bytes + self.memos.bytes).filter(|bytes| *bytes <= PACKED_LISTS_BYTES_MAX)
    }

    pub fn pack_source(&self, job: JobId) -> PackSource {
        PackSource::Lists {
            job,
            base: self.base,
            memos: self.memos.length,
        }
    }
}

impl JobRecord {
    /// Whether it may move to a pack. A dead letter may be replayed, and the jobs of a workflow move only
    /// with it.
    pub(crate) fn may_move_to_disk(&self) -> bool {
        self.end.is_some_and(|(_, end)| end != JobEnd::DeadLettered)
            && !self.is_held_by_others()
            && self.position.is_none()
            && !self.has_large_result()
    }

    pub(crate) fn has_large_result(&self) -> bool {
        self.value_bytes[1] > PACKED_RESULT_BYTES_MAX
    }
}

/// How soon a leader packs finished records.
#[derive(Clone, Copy, Debug)]
pub struct PackPolicy {
    pub(crate) jobs_min: usize,
    pub(crate) age_seconds: u64,
    /// Once a record is this old, record packs take all records, however few a slot has.
    pub(crate) patience_seconds: u64,
}

impl PackPolicy {
    /// Whoever awaits a result reads it before it is packed.
    pub const USUAL: Self = Self::new(64, 2, 30);
    pub const SMALL: Self = Self::new(24, 2, 5);
    pub const IMMEDIATE: Self = Self::new(24, 0, 1);
    /// In a smaller pack, a finished job and its ack would weigh about as much as a waiting job.
    pub const SMALLEST: Self = Self::new(12, 0, 0);

    const fn new(jobs_min: usize, age_seconds: u64, patience_seconds: u64) -> Self {
        Self {
            jobs_min,
            age_seconds,
            patience_seconds,
        }
    }
}
