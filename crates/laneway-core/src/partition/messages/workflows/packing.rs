//! Moving an ended workflow to record packs, in one part or several.
//!
//! **Invariant.** Nothing in a packable workflow can change. Once its first part is stored, its entry
//! describes it, and its row only keeps the remaining jobs alive.

use crate::ids::QueueId;
use crate::messages::ReceiptError;
use crate::messages::jobs::{JobId, JobRecord, Label, PackKey, PackPlan, ReadPack, find_entry};
use crate::messages::workflows::{
    BLOCK_JOBS, PackedWorkflow, PartRecords, Workflow, WorkflowCommand, WorkflowId, WorkflowPart,
    WorkflowRefusal, WorkflowReply, WorkflowState,
};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

impl MessageTables {
    /// Whether some of its jobs are in a pack. The caller has checked that it has not expired.
    pub fn is_partly_packed(&self, id: WorkflowId, workflow: &Workflow) -> bool {
        workflow.ended.is_some() && self.packed_members(id, workflow) > 0
    }

    /// `None` if the workflow is gone or has changed. Earlier parts need not be stored yet.
    pub fn part_records(&self, part: WorkflowPart, now: WallTime) -> Option<PartRecords> {
        let (id, workflow) = (part.id, self.workflow_of(part, now)?);
        let pending = part.skipped.checked_sub(self.packed_members(id, workflow))?;
        let jobs = self.index.steps.members_of(id).skip(pending as usize);
        let jobs = jobs.take(part.jobs as usize).map(|job| self.job_view(job, now));
        Some(PartRecords {
            id,
            workflow: (part.skipped == 0).then(|| self.packed_form(id, workflow, now)),
            jobs: jobs.collect::<Option<_>>()?,
            expires: workflow.deadline(),
        })
    }

    /// The reply to a command for a workflow that has ended, which the leader gives because `apply` cannot
    /// see into packs. It also covers one that is still in memory, since an entry in flight may pack that.
    pub fn reply_after_end<E>(
        &self,
        command: &WorkflowCommand,
        now: WallTime,
        read: ReadPack<'_, E>,
    ) -> Result<Option<WorkflowReply>, E> {
        let (id, after_success, after_failure) = match command {
            WorkflowCommand::Create(new) | WorkflowCommand::CreateDetailed(new, _) => {
                let reply = WorkflowReply::Created { duplicate: true };
                (new.id, reply.clone(), reply)
            }
            WorkflowCommand::Add(id, ..) | WorkflowCommand::AddDetailed(id, ..) => {
                let reply = WorkflowReply::Refused(WorkflowRefusal::Receipt(ReceiptError::Gone));
                (*id, reply.clone(), reply)
            }
            WorkflowCommand::Cancel(id) => {
                let refusal = WorkflowReply::Refused(WorkflowRefusal::Succeeded);
                (*id, refusal, WorkflowReply::Cancelled)
            }
            WorkflowCommand::CancelJob(_) | WorkflowCommand::SendChildren(_) => return Ok(None),
        };
        let success = WorkflowState::Succeeded;
        let has_succeeded = match self.workflow(id, now) {
            Some(workflow) => workflow.ended.map(|_| workflow.state == success),
            None => {
                let views = self.packs_with(id.slot(), PackKey::id(id.0), now);
                find_entry(&views, read, |_, _, entry| {
                    entry
                        .is_workflow(id)
                        .then(|| entry.has(Label::workflows(Some(success))))
                })?
            }
        };
        Ok(has_succeeded.map(|it| if it { after_success } else { after_failure }))
    }
}

impl MessageTables {
    /// In the order of their ends, each with the number of its jobs that are packed.
    pub(crate) fn packable_workflows(&self) -> impl Iterator<Item = (WallTime, WorkflowId, &Workflow, u32)> {
        self.index.steps.packable.iter().map(|&(ended, id)| {
            let workflow = &self.workflows[&id];
            (ended, id, workflow, self.packed_members(id, workflow))
        })
    }

    /// By step and number.
    pub(crate) fn members_in_memory(&self, id: WorkflowId) -> impl Iterator<Item = JobId> {
        self.index.steps.members_of(id)
    }

    pub(crate) fn member_records(&self, id: WorkflowId) -> impl Iterator<Item = &JobRecord> {
        self.members_in_memory(id).map(|job| &*self.records[&job])
    }

    /// The queue of its first job and its number of entries, if the part may move to this pack now.
    pub(crate) fn part_weight(
        &self,
        part: WorkflowPart,
        plan: &PackPlan,
        now: WallTime,
    ) -> Option<(QueueId, usize)> {
        let workflow = self.workflow_of(part, now)?;
        let fits = part.skipped == self.packed_members(part.id, workflow)
            && (part.jobs > 0 || workflow.jobs == 0)
            && (part.id.slot(), workflow.plan.keep_seconds) == (plan.slot, plan.keep_seconds)
            && *workflow.plan.project == *plan.project;
        let first = self.member_records(part.id).next();
        fits.then(|| (first.map_or(QueueId(0), |job| job.queue), part.jobs as usize))
    }

    fn workflow_of(&self, part: WorkflowPart, now: WallTime) -> Option<&Workflow> {
        let is_packable = self.index.steps.packable.contains(&(part.ended, part.id));
        self.workflow(part.id, now).filter(|_| is_packable)
    }

    fn packed_members(&self, id: WorkflowId, workflow: &Workflow) -> u32 {
        let steps = (0..=u8::MAX).take(workflow.steps.len());
        let in_memory = steps.map(|step| self.index.steps.tally(id, step).jobs);
        workflow.jobs.saturating_sub(in_memory.sum())
    }

    fn packed_form(&self, id: WorkflowId, workflow: &Workflow, now: WallTime) -> PackedWorkflow {
        let blocks = |step| {
            let first_from = |number: u32| {
                let mut members = self
                    .index
                    .steps
                    .members
                    .range((id, step, number)..=(id, step, u32::MAX));
                members.next().map(|((_, _, number), _)| number / BLOCK_JOBS)
            };
            std::iter::successors(first_from(0), |block| first_from((block + 1) * BLOCK_JOBS)).collect()
        };
        let steps = (0..=u8::MAX).take(workflow.steps.len());
        PackedWorkflow {
            workflow: workflow.clone(),
            counts: steps
                .clone()
                .map(|step| self.step_counts(id, step, now))
                .collect(),
            blocks: steps.map(blocks).collect(),
        }
    }
}

impl Engine<'_> {
    pub(crate) fn remove_part(&mut self, WorkflowPart { id, jobs, .. }: WorkflowPart) {
        let members = self.tables.index.steps.members_of(id);
        for job in members.take(jobs as usize).collect::<Vec<JobId>>() {
            self.remove_record(job);
        }
        if self.tables.index.steps.members_of(id).next().is_none() {
            self.remove_workflow(id);
        }
    }
}
