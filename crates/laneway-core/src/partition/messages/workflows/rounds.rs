//! The work on many jobs at once, a bounded number per command. It follows from the rows, so any leader
//! continues it.

use std::collections::BTreeMap;

use super::index::{OPEN, Pending};
use crate::messages::jobs::{JobEnd, JobId, KEEP_SECONDS_DEFAULT, LEGACY_PACK_JOBS_MAX};
use crate::messages::workflows::{Phase, StepState, WorkflowId};
use crate::messages::{DeliveryState, Position};
use crate::partition::messages::Engine;

impl Engine<'_> {
    /// Starts, skips or cancels jobs, times workflows out, removes expired records, and wakes parents.
    pub(in crate::partition::messages) fn run_round(&mut self, mut budget: usize) {
        let now = self.now.wall;
        while budget > 0 {
            let index = &self.tables.index.steps;
            let done = if let Some(&(id, step)) = index.unfinished.first() {
                self.finish_step(id, step, budget)
            } else if let Some(&id) = self.tables.index.children.unsettled.first() {
                self.release_orphans(id, budget)
            } else if let Some(&(_, id)) = index.deadlines.first().filter(|first| first.0 <= now) {
                self.pass_workflow_deadline(id);
                1
            } else if let Some(id) = self.tables.expired_job(now) {
                self.remove_record(id);
                1
            } else if let Some(id) = self.tables.expired_lists(now) {
                self.remove_lists(id);
                1
            } else if let Some(number) = self.tables.expired_legacy_pack(now) {
                self.remove_legacy_pack(number);
                budget.min(LEGACY_PACK_JOBS_MAX / 4)
            } else if let Some(id) = self.tables.expired_record_pack(now) {
                self.remove_record_pack(id);
                1
            } else {
                break;
            };
            budget -= done;
        }
        self.wake_parents();
    }

    /// Returns how many jobs it handled.
    fn finish_step(&mut self, id: WorkflowId, step: u8, budget: usize) -> usize {
        let (state, since) = self.tables.workflows[&id].steps[usize::from(step)];
        let (kinds, end) = match state {
            StepState::Cancelled => (OPEN, Some(JobEnd::Cancelled)),
            StepState::Skipped => (Pending::Held..=Pending::Held, Some(JobEnd::Skipped)),
            StepState::Waiting | StepState::Running | StepState::Succeeded | StepState::Failed => {
                (Pending::Held..=Pending::Held, None)
            }
        };
        let jobs: Vec<_> = self
            .tables
            .index
            .steps
            .pending(id, step, kinds)
            .take(budget)
            .collect();
        assert!(!jobs.is_empty(), "step {step} of {id} has no job to finish");
        let delays: BTreeMap<_, _> = jobs
            .iter()
            .filter_map(|job| self.take_pending(*job, end))
            .collect();
        let positions: Vec<_> = delays.keys().copied().collect();
        self.job_end = end.unwrap_or(JobEnd::Cancelled);
        self.edit_messages(&positions, |position, record| match end {
            Some(_) => record.state = DeliveryState::Done,
            None => record.first_received = since.plus_seconds(delays[&position].into()),
        });
        jobs.len()
    }

    /// Returns the job's message and its delay, unless there is nothing to do to the message.
    fn take_pending(&mut self, id: JobId, end: Option<JobEnd>) -> Option<(Position, u32)> {
        let record = &self.tables.records[&id];
        let (position, phase) = (record.position, record.member?.phase);
        let Some(position) = position.filter(|_| phase != Phase::Parked) else {
            // The dead letter stays.
            self.set_phase(id, Phase::Failed);
            return None;
        };
        if self.tables.live_lane(position.lane).is_none() {
            self.end_retired_job(id, position);
            return None;
        }
        let (Phase::Held(delay_seconds), None) = (phase, end) else {
            return Some((position, 0));
        };
        self.set_phase(id, Phase::Started);
        Some((position, delay_seconds))
    }

    fn set_phase(&mut self, id: JobId, phase: Phase) {
        self.edit_record(id, |record| {
            if let Some(member) = &mut record.member {
                member.phase = phase;
            }
        });
    }

    /// Times a workflow out, or removes one row of an expired one.
    fn pass_workflow_deadline(&mut self, id: WorkflowId) {
        let first_job = self.tables.index.steps.members_of(id).next();
        if self.tables.workflows[&id].ended.is_none() {
            self.cancel_workflow(id);
        } else if let Some(job) = first_job {
            self.remove_member(id, job);
        } else {
            self.remove_workflow(id);
        }
    }

    /// A job that still has a message, such as a dead letter, goes on outside the workflow.
    fn remove_member(&mut self, id: WorkflowId, job: JobId) {
        if !self.tables.is_kept_for_message(&self.tables.records[&job]) {
            return self.remove_record(job);
        }
        let keep_seconds = match self.tables.workflows[&id].plan.keep_seconds {
            0 => KEEP_SECONDS_DEFAULT,
            seconds => seconds,
        };
        self.edit_record(job, |record| {
            (record.member, record.keep_seconds) = (None, keep_seconds)
        });
    }
}
