//! The indexes of workflows. They also hold the steps' counters, so an ack changes no workflow row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::started::{Pages, StartedJobs};
use crate::messages::jobs::{JobId, JobRecord};
use crate::messages::workflows::{Member, Phase, StepCounts, StepState, Workflow, WorkflowId, WorkflowState};
use crate::partition::messages::MessageTables;
use crate::partition::messages::index::{Index, set_member};
use crate::partition::messages::jobs::index::{adjust, set_entry};
use crate::time::WallTime;

/// How a job holds its step open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pending {
    Held,
    Parked,
    Started,
}

pub(super) const OPEN: RangeInclusive<Pending> = Pending::Held..=Pending::Started;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tally {
    pub(super) jobs: u32,
    /// Without the jobs whose state depends on their message.
    pub(super) counts: StepCounts,
    /// Jobs that fail the step.
    pub(super) failures: u32,
}

#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct StepIndex {
    /// By workflow, step and number.
    pub(super) members: BTreeMap<(WorkflowId, u8, u32), JobId>,
    pub(super) keys: BTreeMap<(WorkflowId, u8, u128), JobId>,
    pending: BTreeMap<(WorkflowId, u8, Pending, u32), JobId>,
    tallies: BTreeMap<(WorkflowId, u8), Tally>,
    pub(super) started: StartedJobs,
    pub(super) deadlines: BTreeSet<(WallTime, WorkflowId)>,
    /// By [`Workflow::warning_time`].
    pub(super) warnings: BTreeSet<(WallTime, WorkflowId)>,
    /// With the time of creation.
    pub(super) by_state: BTreeSet<(WorkflowState, WallTime, WorkflowId)>,
    /// Steps with jobs to start, skip or cancel.
    pub(super) unfinished: BTreeSet<(WorkflowId, u8)>,
    /// For each workflow, the jobs that can still change or are too large for a pack.
    unpackable_jobs: BTreeMap<WorkflowId, u64>,
    /// Without the workflows that have timed out, because the warning about those reads their rows.
    ends: BTreeMap<WorkflowId, WallTime>,
    /// Those of `ends` that have no unpackable job.
    pub(super) packable: BTreeSet<(WallTime, WorkflowId)>,
}

impl StepIndex {
    pub(crate) fn set_job(&mut self, id: JobId, record: &JobRecord, pages: &Pages, exists: bool) {
        self.started.set_job(record, pages, exists);
        let Some(Member {
            workflow,
            step,
            number,
            key,
            phase,
        }) = record.member
        else {
            return;
        };
        set_entry(&mut self.members, (workflow, step, number), id, exists);
        if let Some(key) = key {
            set_entry(&mut self.keys, (workflow, step, key), id, exists);
        }
        let pending = match phase {
            Phase::Held(_) => Some(Pending::Held),
            Phase::Parked => Some(Pending::Parked),
            Phase::Started => Some(Pending::Started),
            Phase::Succeeded | Phase::Failed => None,
        };
        if let Some(pending) = pending {
            set_entry(&mut self.pending, (workflow, step, pending, number), id, exists);
        }
        // Until its dead letter is gone, a job may be replayed.
        if pending.is_some() || record.end.is_none() || record.position.is_some() || record.has_large_result()
        {
            adjust(&mut self.unpackable_jobs, workflow, 1, exists);
            self.classify_packable(workflow);
        }
        let tally = self.tallies.entry((workflow, step)).or_default();
        let count = |total: &mut u32| *total = if exists { *total + 1 } else { *total - 1 };
        count(&mut tally.jobs);
        if let Some(state) = record.known_state() {
            count(&mut tally.counts[state as usize]);
        }
        if phase == Phase::Failed {
            count(&mut tally.failures);
        }
        if *tally == Tally::default() {
            self.tallies.remove(&(workflow, step));
        }
    }

    fn classify_packable(&mut self, id: WorkflowId) {
        match self.ends.get(&id) {
            Some(&ended) if self.unpackable_jobs.contains_key(&id) => _ = self.packable.remove(&(ended, id)),
            Some(&ended) => _ = self.packable.insert((ended, id)),
            None => {}
        }
    }

    /// By step and number.
    pub(super) fn members_of(&self, id: WorkflowId) -> impl Iterator<Item = JobId> + use<'_> {
        let members = self.members.range((id, 0, 0)..=(id, u8::MAX, u32::MAX));
        members.map(|(_, job)| *job)
    }

    pub(super) fn pending(
        &self,
        id: WorkflowId,
        step: u8,
        kinds: RangeInclusive<Pending>,
    ) -> impl Iterator<Item = JobId> + use<'_> {
        let keys = (id, step, *kinds.start(), 0)..=(id, step, *kinds.end(), u32::MAX);
        self.pending.range(keys).map(|(_, job)| *job)
    }

    pub(super) fn has(&self, id: WorkflowId, step: u8, kind: Pending) -> bool {
        self.pending(id, step, kind..=kind).next().is_some()
    }

    pub(crate) fn has_open(&self, id: WorkflowId, step: u8) -> bool {
        self.pending(id, step, OPEN).next().is_some()
    }

    pub(super) fn tally(&self, id: WorkflowId, step: u8) -> Tally {
        self.tallies.get(&(id, step)).copied().unwrap_or_default()
    }
}

impl Index {
    pub(crate) fn set_workflow(&mut self, id: WorkflowId, workflow: &Workflow, exists: bool) {
        self.jobs
            .count_stored(&workflow.plan.project, workflow.plan.stored_bytes(), exists);
        set_member(&mut self.steps.deadlines, (workflow.deadline(), id), exists);
        if let Some(time) = workflow.warning_time() {
            set_member(&mut self.steps.warnings, (time, id), exists);
        }
        set_member(
            &mut self.steps.by_state,
            (workflow.state, workflow.created, id),
            exists,
        );
        if let Some(ended) = workflow.ended.filter(|_| !workflow.has_timed_out()) {
            self.steps.packable.remove(&(ended, id));
            set_entry(&mut self.steps.ends, id, ended, exists);
            self.steps.classify_packable(id);
        }
    }
}

impl MessageTables {
    /// Updates whether the step has jobs to start, skip or cancel.
    pub(crate) fn classify_step(&mut self, id: WorkflowId, step: u8) {
        let (index, (state, _)) = (
            &mut self.index.steps,
            self.workflows[&id].steps[usize::from(step)],
        );
        let is_unfinished = match state {
            StepState::Waiting | StepState::Succeeded | StepState::Failed => false,
            StepState::Running | StepState::Skipped => index.has(id, step, Pending::Held),
            StepState::Cancelled => index.has_open(id, step),
        };
        set_member(&mut index.unfinished, (id, step), is_unfinished);
    }
}
