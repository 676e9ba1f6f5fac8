//! The details of a job: its name, arguments, own retries and attempts.

use std::num::{NonZeroU32, NonZeroU64};

use serde::{Deserialize, Serialize};

use super::{JobId, JobRetry, UNKNOWN_JOB, Waits};
use crate::command::Block;
use crate::ids::{Offset, QueueId};
use crate::messages::controls::MovedKey;
use crate::messages::costs::JobCost;
use crate::messages::stored_group::StoredSpec;
use crate::messages::{Position, Receipt, Transfer};
use crate::time::WallTime;

/// Attempts that a record remembers.
pub const ATTEMPTS_KEPT: usize = 5;

/// A job's name is cut to this length.
pub const NAME_BYTES_MAX: usize = 128;

pub const ATTEMPT_ERROR_BYTES_MAX: usize = 256;

/// The error of an attempt whose worker went silent.
pub const LEASE_EXPIRED: &str = "lease expired";

/// Whether a message is a job, and for how many seconds after its end the record lasts. The first two
/// variants are stored like the `Option<u32>` that this was.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Keep {
    No,
    Seconds(u32),
    Detailed(u32, Box<JobOptions>),
    /// The leader has found a finished job with its chosen id, which was sent then.
    Repeated(WallTime),
}

impl Keep {
    pub fn seconds(&self) -> Option<u32> {
        match self {
            Self::No | Self::Repeated(_) => None,
            Self::Seconds(seconds) | Self::Detailed(seconds, _) => Some(*seconds),
        }
    }

    pub fn is_job(&self) -> bool {
        self.seconds().is_some()
    }

    pub fn options(&self) -> Option<&JobOptions> {
        let Self::Detailed(_, options) = self else {
            return None;
        };
        Some(options)
    }

    pub fn block_mut(&mut self) -> Option<&mut Block> {
        let Self::Detailed(_, options) = self else {
            return None;
        };
        Some(&mut options.arguments)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobOptions {
    pub spec: JobSpec,
    /// One frame with the start of the body, which outlives the message.
    pub arguments: Block,
}

/// A new record for a dead letter that has outlasted its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredJob {
    pub dead_letter: Position,
    pub id: JobId,
    /// The job's own queue.
    pub queue: QueueId,
    pub sent: WallTime,
    /// The seed of its message's id.
    pub seed: u128,
    pub keep_seconds: u32,
    pub options: JobOptions,
}

/// Replays a job's dead letter with new arguments. The job loses its memos, output and progress, which came
/// from the old ones. Needs feature level 10.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditedReplay {
    pub transfer: Transfer,
    pub key: Option<MovedKey>,
    /// The record's new frame of arguments, with its log.
    pub arguments: Block,
    pub is_truncated: bool,
}

impl EditedReplay {
    pub fn position(&self) -> Position {
        self.transfer.receipt.position
    }

    pub(crate) fn blocks_mut(&mut self) -> Vec<&mut Block> {
        let copy = self.transfer.to.as_mut().map(|(_, block)| block);
        copy.into_iter().chain([&mut self.arguments]).collect()
    }
}

/// Replaces a running job's frame of arguments with one that also has its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLog {
    pub receipt: Receipt,
    /// The frame that the new one was made from. If the job has another by now, nothing changes.
    pub replaces: Offset,
    pub block: Block,
}

/// What the sender says about a job, and its later fields. Every send, row, pack and response to a peer
/// carries it, so a new field needs only a variant of `JobPart`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSpec", into = "StoredSpec")]
pub struct JobSpec {
    pub name: Box<str>,
    /// While a record with this id lasts, a send is a duplicate. Such a job is alone in its `SendLane`.
    pub chosen_id: Option<u128>,
    pub retry: JobRetry,
    /// The body is longer than the arguments that are kept.
    pub is_truncated: bool,
    /// Its tenant.
    pub group: Option<Box<str>>,
    pub log_gap: Option<LogGap>,
    /// The sender of a job with a unique key or a dedup id, whose id any sender can learn by repeating that
    /// key. Needs feature level 10.
    pub owner: Option<SenderId>,
    pub waits: Waits,
    /// When its dead letter was last replayed. Needs feature level 10.
    pub replayed: Option<WallTime>,
    /// Only a parent or a child has it. Needs feature level 10.
    pub family: Option<Box<super::Family>>,
    pub cost: JobCost,
}

/// A hash of the API key or JWT subject that sent a job or workflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SenderId(pub NonZeroU64);

/// The default is no authenticated caller, such as a schedule.
impl Default for SenderId {
    fn default() -> Self {
        Self(NonZeroU64::MIN)
    }
}

/// Names the first delivery of a job whose log is incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogGap(NonZeroU32);

impl LogGap {
    pub fn of(receipt: Receipt) -> Self {
        let random = u32::try_from(receipt.nonce >> 32).expect("the upper half fits");
        Self(NonZeroU32::MIN | random)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobDetails {
    pub spec: JobSpec,
    /// A frame in the slot's value lane. From feature level 8, it also holds the job's log.
    pub arguments: Offset,
    pub argument_bytes: u32,
    /// When it last became ready other than for a retry.
    pub ready: WallTime,
    /// From then until the attempt that followed.
    pub waited_us: u64,
    /// The latest, oldest first.
    pub attempts: Vec<Attempt>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attempt {
    pub number: u32,
    pub worker: Option<Box<str>>,
    pub started: WallTime,
    pub end: Option<(WallTime, AttemptEnd)>,
}

impl Attempt {
    /// A run that was released or slept used no attempt, so the next one has its number.
    pub fn is_released(&self) -> bool {
        matches!(self.end, Some((_, AttemptEnd::Released | AttemptEnd::Slept)))
    }

    /// When it ended, if that was in a sleep.
    pub fn slept(&self) -> Option<WallTime> {
        let (ended, end) = self.end.as_ref()?;
        (*end == AttemptEnd::Slept).then_some(*ended)
    }

    /// `None` while it runs.
    pub fn duration_us(&self) -> Option<u64> {
        let (ended, _) = self.end.as_ref()?;
        Some(ended.0.saturating_sub(self.started.0))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttemptEnd {
    Succeeded,
    Failed(Option<Box<str>>),
    LeaseExpired,
    /// The job ended otherwise meanwhile.
    Interrupted,
    /// Its worker stopped, and gave the attempt back.
    Released,
    /// A failure whose error does not tell truly whether the worker knew the job.
    FailedWith {
        is_unknown: bool,
        error: Option<Box<str>>,
    },
    /// Needs feature level 10.
    Slept,
}

impl AttemptEnd {
    /// Whether the worker had no function for the job.
    pub fn is_unknown(&self) -> bool {
        match self {
            Self::Failed(error) => error.as_ref().is_some_and(|error| error.starts_with(UNKNOWN_JOB)),
            Self::FailedWith { is_unknown, .. } => *is_unknown,
            Self::Succeeded | Self::LeaseExpired | Self::Interrupted | Self::Released | Self::Slept => false,
        }
    }
}

/// The start of `text` that fits into `bytes_max`.
pub fn clipped(text: &str, bytes_max: usize) -> &str {
    let mut ends = (0..=bytes_max.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}
