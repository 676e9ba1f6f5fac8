//! An ended workflow in record packs: one entry for itself, and one for each job.

use serde::{Deserialize, Serialize};

use super::{StepCounts, Workflow, WorkflowId, WorkflowState};
use crate::messages::jobs::{EntryKind, JobId, JobRecord, JobView, Label, PackEntry};
use crate::time::WallTime;

/// So many consecutive job numbers form a *block* and share a label, so that a page of a large step reads few
/// packs. It never changes.
pub const BLOCK_JOBS: u32 = 256;

/// The body of a workflow's entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedWorkflow {
    pub workflow: Workflow,
    /// One for each step.
    pub counts: Vec<StepCounts>,
    /// For each step, the blocks in which it has jobs, ascending.
    pub blocks: Vec<Vec<u32>>,
}

/// The next jobs of a workflow, by step and number. The first part also stores the workflow's entry, and the
/// last one removes its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkflowPart {
    pub id: WorkflowId,
    /// Tells the workflow from a later one with the same key.
    pub ended: WallTime,
    /// The jobs that earlier parts have taken.
    pub skipped: u32,
    pub jobs: u32,
}

/// What a [`WorkflowPart`] adds to its pack.
#[derive(Clone, Debug)]
pub struct PartRecords {
    pub id: WorkflowId,
    /// Only in the first part.
    pub workflow: Option<PackedWorkflow>,
    pub jobs: Vec<JobView>,
    pub expires: WallTime,
}

impl Label {
    /// Of the workflows in this state, or else of all.
    pub fn workflows(state: Option<WorkflowState>) -> Self {
        Self::new(4, state.map(|state| state as u8).as_slice())
    }

    /// Of a workflow's jobs in one block.
    pub fn block(id: WorkflowId, block: u32) -> Self {
        Self::new(5, &[&id.0.to_le_bytes()[..], &block.to_le_bytes()].concat())
    }
}

impl<'a> PackEntry<'a> {
    /// The entry of an ended workflow. It overwrites `labels`.
    pub fn of_workflow(
        id: WorkflowId,
        workflow: &Workflow,
        body: &'a [u8],
        labels: &'a mut Vec<[u8; 4]>,
    ) -> Self {
        labels.clear();
        labels.extend([None, Some(workflow.state)].map(|state| Label::workflows(state).to_bytes()));
        Self {
            kind: EntryKind::Workflow,
            is_chosen: false,
            id: id.0,
            time: workflow.created,
            sent: workflow.created,
            expires: workflow.deadline(),
            labels,
            body,
            lists: &[],
        }
    }

    /// The entry of a workflow's job, without its body. It overwrites `labels`.
    pub fn of_member(id: JobId, record: &JobRecord, expires: WallTime, labels: &'a mut Vec<[u8; 4]>) -> Self {
        let PackEntry { time, sent, .. } = PackEntry::of_job(id, record, &[], labels);
        let block = record
            .member
            .map(|it| Label::block(it.workflow, it.number / BLOCK_JOBS));
        labels.extend(block.map(Label::to_bytes));
        Self {
            kind: EntryKind::Member,
            is_chosen: false,
            id: id.0,
            time,
            sent,
            expires,
            labels,
            body: &[],
            lists: &[],
        }
    }

    pub fn is_workflow(&self, id: WorkflowId) -> bool {
        self.kind == EntryKind::Workflow && self.id == id.0
    }
}
