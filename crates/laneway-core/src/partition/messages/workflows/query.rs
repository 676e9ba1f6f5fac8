//! Reading job records and workflows. An expired one counts as missing, whether or not a round has removed
//! it.

use std::ops::Bound;

use super::started::Activity;
use crate::ids::{Offset, QueueId, Slot};
use crate::messages::Position;
use crate::messages::workflows::{
    JobEnd, JobId, JobRecord, JobState, JobView, Phase, StepCounts, Workflow, WorkflowId, WorkflowState,
};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

#[doc(hidden)]
impl MessageTables {
    /// The job of a message in this queue. A dead letter is none.
    pub fn job_id_at(&self, queue: QueueId, position: Position) -> Option<JobId> {
        let is_running_here = |record: &JobRecord| record.queue == queue && record.end.is_none();
        self.job_id(position)
            .filter(|id| is_running_here(&self.records[id]))
    }

    pub fn job_view(&self, id: JobId, now: WallTime) -> Option<JobView> {
        let mut record = self.live_record(id, now)?.clone();
        let state = self.job_state(&record, now);
        if let Some(position) = record.position.filter(|_| record.end.is_none()) {
            record.add_attempts(self.record(position));
            if self.live_lane(position.lane).is_none() {
                record.end = Some((now, self.retired_end(position)));
            }
        }
        let step = record.member.map(|member| {
            let plan = &self.workflows[&member.workflow].plan;
            plan.steps[usize::from(member.step)].name.clone()
        });
        Some(JobView {
            id,
            state,
            record,
            step,
        })
    }

    pub fn workflow(&self, id: WorkflowId, now: WallTime) -> Option<&Workflow> {
        let workflow = self.workflows.get(&id)?;
        (workflow.ended.is_none() || now < workflow.deadline()).then_some(workflow)
    }

    /// Reads counters, and none of the jobs.
    pub fn step_counts(&self, id: WorkflowId, step: u8, now: WallTime) -> StepCounts {
        let mut counts = self.index.records.tally(id, step).counts;
        self.count_started(id, step, now, &mut counts);
        counts
    }

    /// A step's jobs from a [`crate::messages::workflows::Member::number`] on, in the order added.
    pub fn step_jobs(
        &self,
        id: WorkflowId,
        step: u8,
        from_number: u32,
        now: WallTime,
    ) -> impl Iterator<Item = JobView> {
        let members = &self.index.records.members;
        let members = members.range((id, step, from_number)..=(id, step, u32::MAX));
        members.map_while(move |(_, job)| self.job_view(*job, now))
    }

    /// The workflows of all projects in this state, newest first.
    pub fn workflows_in(
        &self,
        state: WorkflowState,
        before: Option<(WallTime, WorkflowId)>,
        now: WallTime,
    ) -> impl Iterator<Item = (WorkflowId, &Workflow)> {
        let (created, id) = before.unwrap_or((WallTime(u64::MAX), WorkflowId(0)));
        let first = Bound::Included((state, WallTime(0), WorkflowId(0)));
        let keys = self
            .index
            .records
            .by_state
            .range((first, Bound::Excluded((state, created, id))));
        keys.rev()
            .filter_map(move |(_, _, id)| Some((*id, self.workflow(*id, now)?)))
    }

    pub fn parked_workflows(&self) -> usize {
        self.workflows_in(WorkflowState::Parked, None, WallTime(0))
            .count()
    }

    /// The size of the results and progress of all jobs.
    pub fn job_value_bytes(&self) -> u64 {
        self.index.records.value_bytes
    }

    /// What a project's jobs and workflows count towards its quota, with their results and progress.
    pub fn record_bytes(&self, project: &str) -> u64 {
        self.index.records.stored_bytes.get(project).copied().unwrap_or(0)
    }

    pub fn record_count(&self) -> usize {
        self.records.len() + self.workflows.len()
    }

    pub fn has_records(&self) -> bool {
        self.record_count() > 0
    }

    /// Whether a `Trim` would start, skip or cancel jobs, time a workflow out, or remove expired records.
    pub fn needs_workflow_round(&self, now: WallTime) -> bool {
        let index = &self.index.records;
        !index.unfinished.is_empty()
            || index.deadlines.first().is_some_and(|first| first.0 <= now)
            || index.expiring.first().is_some_and(|first| first.0 <= now)
    }
}

impl MessageTables {
    /// The results and progress in the value lanes.
    pub(in crate::partition) fn values(&self) -> impl Iterator<Item = (Slot, Offset)> {
        self.records.iter().flat_map(|(id, record)| {
            let offsets = [record.progress, record.result].into_iter().flatten();
            offsets.map(|offset| (id.slot(), offset))
        })
    }

    /// The job of a message, also of a dead letter.
    pub(in crate::partition::messages) fn job_id(&self, position: Position) -> Option<JobId> {
        self.index.records.by_position.get(&position).copied()
    }

    /// Whether the message waits for the start of its step.
    pub(in crate::partition::messages) fn waits_for_step(&self, position: Position) -> bool {
        let member = self.job_id(position).and_then(|id| self.records[&id].member);
        member.is_some_and(|member| matches!(member.phase, Phase::Held(_)))
    }

    pub(super) fn live_record(&self, id: JobId, now: WallTime) -> Option<&JobRecord> {
        let record = self.records.get(&id)?;
        let is_live = match record.member {
            Some(member) => self.workflow(member.workflow, now).is_some(),
            None => record.expires().is_none_or(|expires| now < expires),
        };
        is_live.then_some(&**record)
    }

    /// How the job of a message in a lane that awaits its sweep has ended.
    pub(super) fn retired_end(&self, position: Position) -> JobEnd {
        if self.queues.contains_key(&self.lanes[&position.lane].queue) {
            JobEnd::Purged
        } else {
            JobEnd::QueueDeleted
        }
    }

    fn job_state(&self, record: &JobRecord, now: WallTime) -> JobState {
        if let Some((_, end)) = record.end {
            return end.state();
        }
        let Some(message) = record.position.and_then(|at| self.message_at(record.queue, at)) else {
            return JobState::Failed;
        };
        Activity::of(message.record).state(now)
    }
}
