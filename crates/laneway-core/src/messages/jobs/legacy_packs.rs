//! Finished records as releases 0.5 to 0.8 stored them. Only their logs still make such packs, and a leader
//! converts those that it finds to record packs.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{JobEnd, JobId, JobKey};
use crate::command::Block;
use crate::ids::{Offset, QueueId, Slot};
use crate::time::WallTime;

pub const LEGACY_PACK_JOBS_MAX: usize = 128;

/// The memory of a packed job with its index entry.
pub const LEGACY_JOB_BYTES: u64 = 48;

/// Replaces records with a pack, if they are still the oldest of their slot, queue, end and `keep`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLegacyPack {
    /// Ascending.
    pub jobs: Vec<JobKey>,
    /// One frame, whose content the machine does not read.
    pub block: Block,
}

/// A *legacy pack*: finished jobs that ended alike. Their records and values are in one frame of the value
/// lane, and the machine keeps what finds, orders and expires each. The frame stays until the last is gone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LegacyPack {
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
    pub jobs: Vec<LegacyJob>,
}

impl LegacyPack {
    pub(crate) fn is_sound(&self) -> bool {
        !self.jobs.is_empty() && self.jobs.iter().all(|job| job.id.slot() == self.slot)
    }

    pub(crate) fn expires(&self, ended: WallTime) -> WallTime {
        ended.plus_seconds(self.keep_seconds.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LegacyJob {
    pub id: JobId,
    pub ended: WallTime,
    /// The millisecond of its send, above 16 bits of its name's hash.
    pub sent_and_name: u64,
}

impl LegacyJob {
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
