//! The indexes of job records and workflows. They also hold the steps' counters, so an ack changes no
//! workflow row.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::started::{Pages, StartedJobs};
use crate::messages::workflows::{
    JobId, JobRecord, Member, Phase, StepCounts, StepState, Workflow, WorkflowId, WorkflowState,
};
use crate::messages::{MessageKey, Position};
use crate::partition::LoadError;
use crate::partition::messages::MessageTables;
use crate::partition::messages::index::set_member;
use crate::rows::RowKey;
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
    /// Without the jobs whose state depends on their message.
    pub(super) counts: StepCounts,
    /// Jobs that fail the step.
    pub(super) failures: u32,
}

#[derive(Debug, Default, PartialEq)]
pub(in crate::partition::messages) struct RecordIndex {
    pub(in crate::partition::messages) by_position: BTreeMap<Position, JobId>,
    /// Ended jobs outside workflows.
    pub(super) expiring: BTreeSet<(WallTime, JobId)>,
    /// The size of all results and progress.
    pub(super) value_bytes: u64,
    /// What the records and their values count towards each project's quota.
    pub(super) stored_bytes: BTreeMap<Box<str>, u64>,
    /// By workflow, step and number.
    pub(super) members: BTreeMap<(WorkflowId, u8, u32), JobId>,
    pub(super) keys: BTreeMap<(WorkflowId, u8, u128), JobId>,
    pending: BTreeMap<(WorkflowId, u8, Pending, u32), JobId>,
    tallies: BTreeMap<(WorkflowId, u8), Tally>,
    pub(super) started: StartedJobs,
    pub(super) deadlines: BTreeSet<(WallTime, WorkflowId)>,
    /// With the time of creation.
    pub(super) by_state: BTreeSet<(WorkflowState, WallTime, WorkflowId)>,
    /// Steps with jobs to start, skip or cancel.
    pub(super) unfinished: BTreeSet<(WorkflowId, u8)>,
}

fn set_entry<K: Ord>(map: &mut BTreeMap<K, JobId>, key: K, id: JobId, exists: bool) {
    if exists {
        map.insert(key, id);
    } else {
        map.remove(&key);
    }
}

/// Adds to a counter or subtracts from it. A counter of 0 has no entry.
pub(super) fn adjust<K: Ord>(counters: &mut BTreeMap<K, u64>, key: K, amount: u64, adds: bool) {
    match counters.entry(key) {
        entry if adds => *entry.or_default() += amount,
        Entry::Occupied(mut entry) if *entry.get() > amount => *entry.get_mut() -= amount,
        Entry::Occupied(entry) => assert_eq!(entry.remove(), amount, "a counter fell below 0"),
        Entry::Vacant(_) => panic!("a counter fell below 0"),
    }
}

impl RecordIndex {
    pub(super) fn set_job(&mut self, id: JobId, record: &JobRecord, pages: &Pages, exists: bool) {
        if let Some(position) = record.position {
            set_entry(&mut self.by_position, position, id, exists);
        }
        if let Some(expires) = record.expires() {
            set_member(&mut self.expiring, (expires, id), exists);
        }
        if exists {
            self.value_bytes += record.values_size();
        } else {
            self.value_bytes -= record.values_size();
        }
        self.count_stored(&record.project, record.stored_bytes(), exists);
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
        let tally = self.tallies.entry((workflow, step)).or_default();
        let count = |total: &mut u32| *total = if exists { *total + 1 } else { *total - 1 };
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

    fn count_stored(&mut self, project: &str, bytes: u64, exists: bool) {
        match self.stored_bytes.get_mut(project) {
            // The usual case needs no copy of the name.
            Some(total) if exists => *total += bytes,
            Some(total) if *total > bytes => *total -= bytes,
            Some(_) | None => adjust(&mut self.stored_bytes, project.into(), bytes, exists),
        }
    }

    pub(super) fn set_workflow(&mut self, id: WorkflowId, workflow: &Workflow, exists: bool) {
        self.count_stored(&workflow.plan.project, workflow.plan.stored_bytes(), exists);
        set_member(&mut self.deadlines, (workflow.deadline(), id), exists);
        set_member(&mut self.by_state, (workflow.state, workflow.created, id), exists);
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

    pub(super) fn has_open(&self, id: WorkflowId, step: u8) -> bool {
        self.pending(id, step, OPEN).next().is_some()
    }

    pub(super) fn tally(&self, id: WorkflowId, step: u8) -> Tally {
        self.tallies.get(&(id, step)).copied().unwrap_or_default()
    }
}

impl MessageTables {
    /// Updates whether the step has jobs to start, skip or cancel.
    pub(super) fn classify_step(&mut self, id: WorkflowId, step: u8) {
        let (index, (state, _)) = (
            &mut self.index.records,
            self.workflows[&id].steps[usize::from(step)],
        );
        let is_unfinished = match state {
            StepState::Waiting | StepState::Succeeded | StepState::Failed => false,
            StepState::Running | StepState::Skipped => index.has(id, step, Pending::Held),
            StepState::Cancelled => index.has_open(id, step),
        };
        set_member(&mut index.unfinished, (id, step), is_unfinished);
    }

    /// Checks and indexes the rows that were loaded, once the lanes are.
    pub(in crate::partition::messages) fn index_records(&mut self) -> Result<(), LoadError> {
        for (id, record) in &self.records {
            if !self.is_sound(*id, record) {
                let key = RowKey::Messages(MessageKey::JobRecord(*id));
                return Err(LoadError::Misfit { key });
            }
            self.index.records.set_job(*id, record, &self.pages, true);
        }
        let mut steps = Vec::new();
        for (id, workflow) in &self.workflows {
            self.index.records.set_workflow(*id, workflow, true);
            steps.extend((0..).zip(&workflow.steps).map(|(step, _)| (*id, step)));
        }
        for (id, step) in steps {
            self.classify_step(id, step);
        }
        Ok(())
    }

    fn is_sound(&self, id: JobId, record: &JobRecord) -> bool {
        let has_message = |at: Position| {
            let is_there = match self.live_lane(at.lane) {
                Some(lane) => self.message_at(lane.queue, at).is_some(),
                None => self.lanes.contains_key(&at.lane),
            };
            is_there && at.lane.slot() == id.slot() && !self.index.records.by_position.contains_key(&at)
        };
        let has_step = |member: Member| {
            let steps = self
                .workflows
                .get(&member.workflow)
                .map_or(0, |it| it.steps.len());
            let is_running = matches!(member.phase, Phase::Held(_) | Phase::Started);
            usize::from(member.step) < steps
                && member.workflow.slot() == id.slot()
                && (!is_running || record.end.is_none())
        };
        record.position.map_or_else(|| record.end.is_some(), has_message)
            && record.member.is_none_or(has_step)
    }
}
