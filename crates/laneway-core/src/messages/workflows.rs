//! Commands and rows of jobs that keep a record, and of workflows. They need feature level 4 unless noted.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{Delivery, Position, Receipt, ReceiptError};
use crate::command::Block;
use crate::ids::{CatalogVersion, MessageId, Offset, ParseIdError, QueueId, SLOTS, Slot};
use crate::time::WallTime;

pub const STEPS_MAX: usize = 100;
pub const WORKFLOW_JOBS_MAX: u32 = 100_000;
pub const WORKFLOW_QUEUES_MAX: usize = 100;

/// Records of jobs and workflows per partition at which new ones are rejected.
pub const RECORDS_MAX: usize = 2_000_000;

/// What a job's record counts towards its project's stored bytes, beside its error and values. It is about
/// its memory.
pub const JOB_RECORD_BYTES: u64 = 512;

/// The same for a job of a workflow, which has more index entries.
pub const MEMBER_RECORD_BYTES: u64 = 768;

const WORKFLOW_RECORD_BYTES: u64 = 1_024;
const STEP_RECORD_BYTES: u64 = 512;

/// Declares an id whose lowest bits are its slot. Its text form is 32 hexadecimal digits.
macro_rules! slot_id {
    ($name:ident) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u128);

        impl $name {
            pub fn slot(self) -> Slot {
                Slot(u16::try_from(self.0 % u128::from(SLOTS)).expect("a remainder of 1024 fits u16"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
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
        Self(hash - hash % u128::from(SLOTS) + u128::from(slot.0))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkflowCommand {
    /// Creates a workflow with its jobs, wholly or not at all. If it exists, nothing changes.
    Create(Box<NewWorkflow>),
    /// Adds those jobs whose key their step lacks. The receipt is of a running job of the workflow.
    Add(WorkflowId, Receipt, NewJobs),
    Cancel(WorkflowId),
    CancelJob(JobId),
}

impl WorkflowCommand {
    pub fn slot(&self) -> Slot {
        match self {
            Self::Create(new) => new.id.slot(),
            Self::Add(id, ..) | Self::Cancel(id) => id.slot(),
            Self::CancelJob(id) => id.slot(),
        }
    }

    pub fn jobs_mut(&mut self) -> &mut [NewJob] {
        match self {
            Self::Create(new) => &mut new.jobs.jobs,
            Self::Add(_, _, new) => &mut new.jobs,
            Self::Cancel(_) | Self::CancelJob(_) => &mut [],
        }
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
/// Needs feature level 5.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewWorkflow {
    pub id: WorkflowId,
    pub plan: Plan,
    pub jobs: NewJobs,
}

/// What a workflow's creator decides once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Plan {
    pub project: String,
    pub key: Option<String>,
    pub keep_seconds: u32,
    pub timeout_seconds: u32,
    /// A dead-lettered job holds its step open.
    pub parks: bool,
    pub steps: Vec<StepPlan>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StepPlan {
    pub name: String,
    /// Indexes of the steps that it waits for. They may come later in the plan.
    pub after: Vec<u8>,
    pub when: When,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum When {
    Succeeded,
    Failed,
    Ended,
}

impl Plan {
    /// What its workflow counts towards the project's stored bytes, without the jobs.
    pub fn stored_bytes(&self) -> u64 {
        WORKFLOW_RECORD_BYTES + STEP_RECORD_BYTES * self.steps.len() as u64
    }

    /// Whether `step` waits for `other`, directly or through further steps. A step in a cycle waits for
    /// itself.
    pub fn waits_for(&self, step: u8, other: u8) -> bool {
        let (mut seen, mut pending) = ([false; 256], vec![step]);
        while let Some(next) = pending.pop() {
            let after = self.steps.get(usize::from(next)).map(|step| &step.after);
            for &earlier in after.into_iter().flatten() {
                if !std::mem::replace(&mut seen[usize::from(earlier)], true) {
                    pending.push(earlier);
                }
            }
        }
        seen[usize::from(other)]
    }

    /// Whether it is within the limit, names only its own steps, and has no cycle.
    pub fn is_sound(&self) -> bool {
        let is_known = |at: &u8| usize::from(*at) < self.steps.len();
        self.steps.len() <= STEPS_MAX
            && (0..)
                .zip(&self.steps)
                .all(|(at, step)| step.after.iter().all(is_known) && !self.waits_for(at, at))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJobs {
    /// The latest version among the queue rows that the jobs were validated against.
    pub version: CatalogVersion,
    pub jobs: Vec<NewJob>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJob {
    pub step: u8,
    /// The hash of its key within the step.
    pub key: Option<u128>,
    /// A standard queue.
    pub queue: QueueId,
    /// The random seed of the message's id.
    pub seed: u128,
    pub priority: u8,
    /// Counted from the start of its step. `None` uses the queue's delay.
    pub delay_seconds: Option<u32>,
    /// One frame.
    pub block: Block,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WorkflowReply {
    Created {
        duplicate: bool,
    },
    /// For each job its id, and whether it is a duplicate.
    Added(Vec<(JobId, bool)>),
    /// The job or workflow is cancelled, or had ended without success.
    Cancelled,
    Refused(WorkflowRefusal),
}

/// Why a [`WorkflowCommand`] changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WorkflowRefusal {
    NotFound,
    /// The job or workflow to cancel has succeeded.
    Succeeded,
    /// An unsound plan, an unknown step, or a queue that is FIFO, has a single slot or is of another project.
    Invalid,
    Receipt(ReceiptError),
    /// The receipt's job belongs neither to the step nor to one that the step waits for.
    WrongStep,
    TooManyJobs,
    TooManyQueues,
}

/// The record of a job. While its message is in its own queue, the message's state is the job's.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
}

impl JobRecord {
    /// The size of its result and progress.
    pub(crate) fn values_size(&self) -> u64 {
        self.value_bytes.into_iter().map(u64::from).sum()
    }

    /// What it counts towards its project's stored bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let fixed = self.member.map_or(JOB_RECORD_BYTES, |_| MEMBER_RECORD_BYTES);
        fixed + self.error.as_deref().map_or(0, str::len) as u64 + self.values_size()
    }

    /// Counts the receives of a message that is in the job's own queue.
    pub(crate) fn add_attempts(&mut self, last: Option<&Delivery>) {
        let Some(last) = last else { return };
        self.attempts = self.attempts.saturating_add(last.receive_count);
        if last.last_error.is_some() {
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

    pub(crate) fn expires(&self) -> Option<WallTime> {
        let (ended, _) = self.end.filter(|_| self.member.is_none())?;
        Some(ended.plus_seconds(self.keep_seconds.into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

/// A job's part in a workflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    pub workflow: WorkflowId,
    pub step: u8,
    /// Rises in the order in which the workflow's jobs were added.
    pub number: u32,
    pub key: Option<u128>,
    pub phase: Phase,
}

/// What a job means for its step. A replay does not change the last two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// Its message is not due until the step starts, and this many seconds more.
    Held(u32),
    Started,
    /// Its dead letter holds the step open.
    Parked,
    Succeeded,
    /// It failed, or was cancelled or skipped.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Workflow {
    pub plan: Plan,
    pub created: WallTime,
    pub state: WorkflowState,
    pub ended: Option<WallTime>,
    /// One for each step of the plan, with the time of its last change.
    pub steps: Vec<(StepState, WallTime)>,
    /// The names of all queues that it has had jobs in.
    pub queues: Vec<String>,
    /// Jobs ever added.
    pub jobs: u32,
}

impl Workflow {
    /// When it times out or, after its end, when its records expire.
    pub(crate) fn deadline(&self) -> WallTime {
        match self.ended {
            Some(ended) => ended.plus_seconds(self.plan.keep_seconds.into()),
            None => self.created.plus_seconds(self.plan.timeout_seconds.into()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WorkflowState {
    Running,
    Parked,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StepState {
    Waiting,
    Running,
    Succeeded,
    Failed,
    Cancelled,
    Skipped,
}

impl StepState {
    pub fn has_ended(self) -> bool {
        !matches!(self, Self::Waiting | Self::Running)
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
}

/// The jobs of a step, by [`JobState`] in the order of its variants.
pub type StepCounts = [u32; 7];
