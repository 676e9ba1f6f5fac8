//! The records of jobs. A job is a message with a record.

mod children;
mod details;
mod dormant;
mod legacy_packs;
mod listing;
mod lists;
mod pack_filter;
mod pack_frame;
mod pack_policy;
mod pack_search;
mod record_packs;
mod retry;
mod sleep;
mod start;
mod stored_attempts;
mod waits;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

pub use self::children::*;
pub use self::details::*;
pub use self::dormant::*;
pub use self::legacy_packs::*;
pub use self::listing::*;
pub use self::lists::*;
pub use self::pack_filter::*;
pub use self::pack_frame::*;
pub use self::pack_policy::*;
pub use self::pack_search::*;
pub use self::record_packs::*;
pub use self::retry::*;
pub use self::sleep::*;
pub use self::start::*;
pub use self::stored_attempts::*;
pub use self::waits::*;
use super::controls::REASON_EXPIRED;
use super::workflows::{Member, Phase};
use super::{Delivery, Position, standard_slot};
use crate::ids::{MessageId, Offset, ParseIdError, QueueId, SLOTS, Slot};
use crate::time::WallTime;

/// Records of jobs and workflows per partition at which new ones are rejected. Packed ones do not count.
pub const RECORDS_MAX: usize = 2_000_000;

/// The libraries' default for `keep`. A job gets it if its own is unknown, as after its workflow was deleted.
pub const KEEP_SECONDS_DEFAULT: u32 = 86_400;

/// What a job's record counts towards its project's stored bytes, beside its error and values. It is about
/// its memory.
pub const JOB_RECORD_BYTES: u64 = 512;

/// The same for a job of a workflow, which has more index entries.
pub const MEMBER_RECORD_BYTES: u64 = 768;

/// Declares an id whose lowest bits are its slot. Its text form is 32 hexadecimal digits.
macro_rules! slot_id {
    ($name:ident) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u128);

        impl $name {
            pub fn slot(self) -> Slot {
                Slot(u16::try_from(self.0 % u128::from(SLOTS)).expect("a remainder of 1024 fits u16"))
            }

            #[must_use]
            pub fn in_slot(self, slot: Slot) -> Self {
                Self(self.0 - self.0 % u128::from(SLOTS) + u128::from(slot.0))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $crate::ids::write_hex(f, &$crate::ids::hex_digits(self.0))
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    return Err(ParseIdError);
                }
                u128::from_str_radix(text, 16)
                    .map(Self)
                    .map_err(|_| ParseIdError)
            }
        }
    };
}

slot_id!(JobId);
slot_id!(WorkflowId);

impl JobId {
    /// The id of the job of a message that was sent to this slot. Golden-tested: it never changes.
    pub fn of(slot: Slot, queue: QueueId, message: MessageId) -> Self {
        let hash = xxh3_128(&[&queue.0.to_le_bytes()[..], &message.0.to_le_bytes()].concat());
        Self(hash).in_slot(slot)
    }

    /// Where the record of a job is kept whose id the sender chose, unless its group or queue decides the
    /// slot. It never changes.
    pub fn of_chosen(project: &str, chosen: u128) -> Self {
        let hash = xxh3_128(&[&chosen.to_le_bytes(), project.as_bytes()].concat());
        Self(hash).in_slot(standard_slot(
            QueueId(0),
            (hash % u128::from(SLOTS)).try_into().unwrap_or(0),
        ))
    }
}

/// A job's id as clients have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobRef {
    Assigned(JobId),
    /// A UUID that the sender chose.
    Chosen(u128),
}

impl JobRef {
    pub fn new(id: JobId, chosen: Option<u128>) -> Self {
        chosen.map_or(Self::Assigned(id), Self::Chosen)
    }
}

impl From<JobId> for JobRef {
    fn from(id: JobId) -> Self {
        Self::Assigned(id)
    }
}

impl fmt::Display for JobRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Assigned(id) => id.fmt(f),
            Self::Chosen(uuid) => MessageId(*uuid).fmt(f),
        }
    }
}

impl FromStr for JobRef {
    type Err = ParseIdError;

    /// A chosen id without its hyphens reads as an assigned one.
    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let chosen = |_| text.parse().map(|MessageId(uuid)| Self::Chosen(uuid));
        text.parse().map(Self::Assigned).or_else(chosen)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordKind {
    /// A job outside any workflow.
    Job,
    /// A workflow with its jobs.
    Workflow,
}

impl RecordKind {
    pub fn slot(self, id: u128) -> Slot {
        match self {
            Self::Job => JobId(id).slot(),
            Self::Workflow => WorkflowId(id).slot(),
        }
    }
}

/// Selects finished records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFilter {
    pub kind: RecordKind,
    pub project: String,
    /// The name of a job's queue, or of one of a workflow's queues. The queue need not exist any more.
    pub queue: Option<String>,
    /// The least time since the end.
    pub age_seconds: u32,
}

/// Deletes those of these records that ended at least `age_seconds` ago, as if their `keep` had passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecords {
    pub kind: RecordKind,
    pub age_seconds: u32,
    pub ids: Vec<u128>,
}

impl DeleteRecords {
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.ids.iter().map(|id| self.kind.slot(*id))
    }
}

/// The record of a job. While its message is in its own queue, the message's state is the job's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    pub queue: QueueId,
    /// With the name, it decides permissions, also after the queue is deleted.
    pub project: Box<str>,
    pub queue_name: Box<str>,
    pub message: MessageId,
    pub sent: WallTime,
    /// Unused in a workflow, whose records expire together.
    pub keep_seconds: u32,
    /// Where its message is, also as a dead letter.
    pub position: Option<Position>,
    pub end: Option<(WallTime, JobEnd)>,
    /// Receives until its message last left the queue.
    pub attempts: u32,
    /// The last error at that time.
    pub error: Option<Box<str>>,
    /// A frame in the slot's value lane.
    pub progress: Option<Offset>,
    /// A frame in the slot's value lane.
    pub result: Option<Offset>,
    /// The sizes of those two frames, which count towards the project's quota.
    pub value_bytes: [u32; 2],
    pub member: Option<Member>,
    /// The record's stored form is older, so rows and replies carry them beside it.
    #[serde(skip)]
    pub details: Option<Box<JobDetails>>,
    /// Only rows carry it, beside the record.
    #[serde(skip)]
    pub start: JobStart,
    /// Only rows carry it, so a reader joins the attempts before it replies.
    #[serde(skip)]
    pub stored_attempts: Option<Box<StoredAttempts>>,
    /// Only rows carry it, beside the record.
    #[serde(skip)]
    pub sleep: Option<Box<SleepState>>,
}

/// Without the fields of later feature levels, so that a row has the same digest in every release.
impl Hash for JobRecord {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            self.queue,
            &self.project,
            &self.queue_name,
            self.message,
            self.sent,
        )
            .hash(state);
        (
            self.keep_seconds,
            self.position,
            self.end,
            self.attempts,
            &self.error,
        )
            .hash(state);
        (self.progress, self.result, self.value_bytes, self.member).hash(state);
    }
}

impl JobRecord {
    pub fn spec(&self) -> Option<&JobSpec> {
        self.details.as_ref().map(|details| &details.spec)
    }

    pub fn retry(&self) -> JobRetry {
        self.spec().map(|spec| spec.retry).unwrap_or_default()
    }

    /// Empty if it has none.
    pub fn name(&self) -> &str {
        self.spec().map_or("", |spec| &spec.name)
    }

    /// A record from below feature level 8 has none.
    pub fn tenant(&self) -> Option<&str> {
        self.spec()?.group.as_deref()
    }

    /// The frames of its progress, result and arguments.
    pub fn values(&self) -> [Option<Offset>; 3] {
        let arguments = self.details.as_ref().map(|details| details.arguments);
        [self.progress, self.result, arguments]
    }

    /// Its values and signals, and the frame of its attempts.
    pub fn frames(&self) -> impl Iterator<Item = Offset> + use<> {
        let attempts = self.stored_attempts.as_ref().map(|stored| stored.frame);
        let signals = self.signals().map(|signal| signal.frame);
        self.values().into_iter().flatten().chain(attempts).chain(signals)
    }

    pub(crate) fn values_size(&self) -> u64 {
        let arguments = self.details.as_ref().map(|details| details.argument_bytes);
        let signals = self.signals().map(|signal| signal.bytes);
        self.value_bytes
            .into_iter()
            .chain(arguments)
            .chain(signals)
            .map(u64::from)
            .sum()
    }

    /// What it counts towards its project's stored bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let fixed = self.member.map_or(JOB_RECORD_BYTES, |_| MEMBER_RECORD_BYTES);
        fixed + self.error_bytes() + self.values_size()
    }

    /// Counts the receives of a message that is in the job's own queue.
    pub(crate) fn add_attempts(&mut self, last: Option<&Delivery>) {
        let Some(last) = last else { return };
        self.attempts = self.attempts.saturating_add(last.receive_count);
        // With details, each failure has recorded its error already.
        let is_news = |error: &str| self.details.is_none() || error == REASON_EXPIRED;
        if last.last_error.as_deref().is_some_and(is_news) {
            self.error.clone_from(&last.last_error);
        }
    }

    /// `None` if the state is that of its message.
    pub(crate) fn known_state(&self) -> Option<JobState> {
        let is_held = self
            .member
            .is_some_and(|member| matches!(member.phase, Phase::Held(_)));
        self.end
            .map(|(_, end)| end.state())
            .or_else(|| is_held.then_some(JobState::Waiting))
    }

    /// Whether its workflow or its parent decides how long it keeps its row.
    pub(crate) fn is_held_by_others(&self) -> bool {
        self.member.is_some() || self.holder().is_some()
    }

    pub(crate) fn expires(&self) -> Option<WallTime> {
        let (ended, _) = self.end.filter(|_| !self.is_held_by_others())?;
        Some(ended.plus_seconds(self.keep_seconds.into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum JobEnd {
    Succeeded,
    DeadLettered,
    Expired,
    Purged,
    QueueDeleted,
    Cancelled,
    Skipped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JobState {
    Waiting,
    Ready,
    Running,
    Succeeded,
    Failed,
    Cancelled,
    Skipped,
}

impl JobEnd {
    pub fn state(self) -> JobState {
        match self {
            Self::Succeeded => JobState::Succeeded,
            Self::DeadLettered | Self::Expired | Self::Purged | Self::QueueDeleted => JobState::Failed,
            Self::Cancelled => JobState::Cancelled,
            Self::Skipped => JobState::Skipped,
        }
    }
}

/// A job as it is now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    pub id: JobId,
    pub state: JobState,
    /// Its `attempts` and `error` include the message's present stay in the queue.
    pub record: JobRecord,
    /// The name of its step.
    pub step: Option<String>,
    /// Travels beside the view, like the record's details.
    #[serde(skip)]
    pub wait: Option<JobWait>,
}

impl JobView {
    /// Its tenant.
    pub fn group(&self) -> Option<&str> {
        self.record.tenant()
    }

    pub fn reference(&self) -> JobRef {
        JobRef::new(self.id, self.record.spec().and_then(|spec| spec.chosen_id))
    }
}

/// Why a job is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobWait {
    Time(WallTime),
    Retry(WallTime),
    Step,
    UniqueKey,
    Sleep(WallTime),
}
