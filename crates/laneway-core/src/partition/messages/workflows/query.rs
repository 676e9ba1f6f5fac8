//! Reading workflows. An expired one counts as missing, whether or not a round has removed it.

use std::ops::Bound;

use crate::messages::jobs::JobView;
use crate::messages::workflows::{StepCounts, Workflow, WorkflowId, WorkflowState};
use crate::partition::messages::MessageTables;
use crate::time::WallTime;

impl MessageTables {
    pub fn workflow(&self, id: WorkflowId, now: WallTime) -> Option<&Workflow> {
        let workflow = self.workflows.get(&id)?;
        (workflow.ended.is_none() || now < workflow.deadline()).then_some(workflow)
    }

    /// Reads counters, and none of the jobs.
    pub fn step_counts(&self, id: WorkflowId, step: u8, now: WallTime) -> StepCounts {
        let mut counts = self.index.steps.tally(id, step).counts;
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
        let members = &self.index.steps.members;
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
            .steps
            .by_state
            .range((first, Bound::Excluded((state, created, id))));
        keys.rev()
            .filter_map(move |(_, _, id)| Some((*id, self.workflow(*id, now)?)))
    }

    /// The workflows that are near their timeout or have timed out, the latest to do either first.
    pub fn late_workflows(&self, now: WallTime) -> impl Iterator<Item = (WorkflowId, &Workflow)> {
        let due = self.index.steps.warnings.range(..=(now, WorkflowId(u128::MAX)));
        due.rev().map(|(_, id)| (*id, &self.workflows[id]))
    }

    pub fn parked_workflows(&self) -> usize {
        self.workflows_in(WorkflowState::Parked, None, WallTime(0))
            .count()
    }

    /// Whether a `Trim` would start, skip or cancel jobs, time a workflow out, or remove expired records.
    pub fn needs_workflow_round(&self, now: WallTime) -> bool {
        let index = &self.index.steps;
        !index.unfinished.is_empty()
            || !self.index.children.unsettled.is_empty()
            || index.deadlines.first().is_some_and(|first| first.0 <= now)
            || self.expired_job(now).is_some()
    }
}
