//! Commands and rows of workflows.

mod packed;

use serde::{Deserialize, Serialize};

pub use self::packed::*;
pub use super::jobs::WorkflowId;
use super::jobs::{JobId, JobOptions, NewChildren, RecordFilter};
use super::stored_group::StoredPlan;
use super::{Receipt, ReceiptError};
use crate::command::Block;
use crate::ids::{CatalogVersion, QueueId, Slot};
use crate::time::WallTime;

pub const STEPS_MAX: usize = 100;
pub const WORKFLOW_JOBS_MAX: u32 = 100_000;
pub const WORKFLOW_QUEUES_MAX: usize = 100;

const WORKFLOW_RECORD_BYTES: u64 = 1_024;
const STEP_RECORD_BYTES: u64 = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkflowCommand {
    /// Creates a workflow with its jobs, wholly or not at all. If it exists, nothing changes.
    Create(Box<NewWorkflow>),
    /// Adds those jobs whose key their step lacks. The receipt is of a running job of the workflow.
    Add(WorkflowId, Receipt, NewJobs),
    Cancel(WorkflowId),
    CancelJob(JobId),
    /// Like `Create`, with the options of each job.
    CreateDetailed(Box<NewWorkflow>, Vec<JobOptions>),
    /// Like `Add`, with the options of each job.
    AddDetailed(WorkflowId, Receipt, NewJobs, Vec<JobOptions>),
    /// Needs feature level 10.
    SendChildren(Box<NewChildren>),
}

impl WorkflowCommand {
    pub fn slot(&self) -> Slot {
        match self {
            Self::Create(new) | Self::CreateDetailed(new, _) => new.id.slot(),
            Self::Add(id, ..) | Self::AddDetailed(id, ..) | Self::Cancel(id) => id.slot(),
            Self::CancelJob(id) => id.slot(),
            Self::SendChildren(new) => new.receipt.position.lane.slot(),
        }
    }

    pub fn blocks_mut(&mut self) -> Vec<&mut Block> {
        let (new, options): (_, &mut [JobOptions]) = match self {
            Self::Create(new) => (&mut new.jobs, &mut []),
            Self::Add(_, _, new) => (new, &mut []),
            Self::CreateDetailed(new, options) => (&mut new.jobs, options),
            Self::AddDetailed(_, _, new, options) => (new, options),
            Self::SendChildren(new) => (&mut new.jobs, &mut new.options),
            Self::Cancel(_) | Self::CancelJob(_) => return Vec::new(),
        };
        let arguments = options.iter_mut().map(|job| &mut job.arguments);
        new.jobs
            .iter_mut()
            .map(|job| &mut job.block)
            .chain(arguments)
            .collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewWorkflow {
    pub id: WorkflowId,
    pub plan: Plan,
    pub jobs: NewJobs,
}

/// What a workflow's creator decides once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPlan", into = "StoredPlan")]
pub struct Plan {
    pub project: String,
    pub key: Option<String>,
    pub keep_seconds: u32,
    pub timeout_seconds: u32,
    /// A dead-lettered job holds its step open.
    pub parks: bool,
    pub steps: Vec<StepPlan>,
    /// The tenant of all its jobs.
    pub group: Option<Box<str>>,
    /// Its sender, if a key or an idempotency key names it. Needs feature level 10.
    pub owner: Option<super::jobs::SenderId>,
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
    /// The receipt for children is not that of a job in a standard queue.
    NoParent,
    /// The key already has this other number of children.
    CountChanged(u32),
    TooDeep,
    TooManyChildren,
    TooManyKeys,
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
            None => self.timeout_at(),
        }
    }

    /// Whether it has ended, and a deletion with this filter selects it.
    pub fn matches(&self, filter: &RecordFilter, now: WallTime) -> bool {
        let is_old = |ended: WallTime| ended.plus_seconds(filter.age_seconds.into()) <= now;
        self.plan.project == filter.project
            && filter
                .queue
                .as_ref()
                .is_none_or(|queue| self.queues.contains(queue))
            && self.ended.is_some_and(is_old)
            && now < self.deadline()
    }

    pub fn timeout_at(&self) -> WallTime {
        self.created.plus_seconds(self.plan.timeout_seconds.into())
    }

    pub fn has_timed_out(&self) -> bool {
        self.state == WorkflowState::Cancelled && self.ended >= Some(self.timeout_at())
    }

    /// When the last quarter of its timeout begins, or when it timed out. `None` after any other end.
    pub(crate) fn warning_time(&self) -> Option<WallTime> {
        match self.ended {
            Some(ended) => self.has_timed_out().then_some(ended),
            None => Some(
                self.created
                    .plus_seconds(u64::from(self.plan.timeout_seconds) * 3 / 4),
            ),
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

/// The jobs of a step, by [`super::jobs::JobState`] in the order of its variants.
pub type StepCounts = [u32; 7];
