//! Finished records in their small form of feature levels 5 to 8. Record packs replace it from level 9.
//!
//! The leader moves the records of many jobs, with their values, into one frame of the value lane. The
//! machine keeps only what finds, orders and expires them.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{JobEnd, JobId, JobKey, JobRecord};
use crate::command::Block;
use crate::ids::{Offset, QueueId, Slot};
use crate::time::WallTime;

pub const PACK_JOBS_MAX: usize = 128;

/// The memory of a packed job with its index entry.
pub const PACKED_JOB_BYTES: u64 = 48;

/// A job with a larger result keeps its row, because a listing reads whole packs. Below feature level 7 no
/// result is this large, even encrypted.
const PACKED_RESULT_BYTES_MAX: u32 = 80 << 10;

impl JobRecord {
    /// Whether it may move to a pack. A dead letter may be replayed, and the jobs of a workflow move only
    /// with it.
    pub(crate) fn may_move_to_disk(&self) -> bool {
        self.end.is_some_and(|(_, end)| end != JobEnd::DeadLettered)
            && self.member.is_none()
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

/// Replaces records with a pack, if they are still the oldest of their slot, queue, end and `keep`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPack {
    /// Ascending.
    pub jobs: Vec<JobKey>,
    /// One frame, whose content the machine does not read.
    pub block: Block,
}

/// Jobs that ended alike. The frame stays until the last of them has expired or is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobPack {
    pub slot: Slot,
    pub queue: QueueId,
    pub project: Box<str>,
    pub queue_name: Box<str>,
    pub keep_seconds: u32,
    pub end: JobEnd,
    pub frame: Offset,
    /// A job's share of the frame.
    pub bytes_each: u32,
    /// The first job and the last end that it was made with.
    pub first: JobKey,
    pub newest: WallTime,
    /// Ascending by end and id, not empty.
    pub jobs: Vec<PackedJob>,
}

impl JobPack {
    pub(crate) fn is_sound(&self) -> bool {
        !self.jobs.is_empty() && self.jobs.iter().all(|job| job.id.slot() == self.slot)
    }

    pub(crate) fn expires(&self, ended: WallTime) -> WallTime {
        ended.plus_seconds(self.keep_seconds.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PackedJob {
    pub id: JobId,
    pub ended: WallTime,
    /// The millisecond of its send, above 16 bits of its name's hash.
    pub sent_and_name: u64,
}

impl PackedJob {
    pub(crate) fn new((ended, id): JobKey, sent: WallTime, name: &str) -> Self {
        let sent_and_name = (sent.0 / 1000) << 16 | Self::name_hash(name);
        Self {
            id,
            ended,
            sent_and_name,
        }
    }

    pub(crate) fn name_hash(name: &str) -> u64 {
        xxh3_64(name.as_bytes()) & 0xffff
    }

    pub(crate) fn may_be_named(self, hash: u64) -> bool {
        self.sent_and_name & 0xffff == hash
    }

    /// As precise as its message's id.
    pub(crate) fn sent(self) -> WallTime {
        WallTime((self.sent_and_name >> 16) * 1000)
    }
}
