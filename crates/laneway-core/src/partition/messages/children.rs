//! The children of jobs. See `docs/internals/children.md`.
//!
//! **Invariants.** A child shares its slot with its parent. A held child has a row of its own. Either all
//! children that a job holds count for it or none does, because it sends no more until rounds have released
//! the others.

pub(super) mod index;
mod query;
mod send;

use super::{Engine, MessageTables};
use crate::messages::jobs::{Bond, Family, JobEnd, JobId, JobRecord, WaitKind};
use crate::messages::{DeliveryState, Position};
use crate::partition::messages::index::set_member;

impl MessageTables {
    /// Follows every change of a record that has a family.
    pub(super) fn classify_family(&mut self, id: JobId) {
        let parent = self.job_record(id).and_then(JobRecord::parent).map(|it| it.id);
        for id in parent.into_iter().chain([id]) {
            let has_orphans = self.orphans(id).next().is_some();
            set_member(&mut self.index.children.unsettled, id, has_orphans);
        }
    }

    /// Whether the running job of this delivery holds children.
    pub(super) fn holds_children(&self, position: Position) -> bool {
        self.job_id(position).is_some_and(|id| self.child_keys(id) > 0)
    }

    /// The children to cancel and release. A parent that can be replayed keeps those that have ended.
    fn orphans(&self, id: JobId) -> impl Iterator<Item = JobId> {
        let index = &self.index.children;
        let (all, running) = match self.parent_of_held(id) {
            Some(parent) if parent.position.is_some() => (false, parent.end.is_some()),
            Some(_) | None => (true, false),
        };
        let all = all.then(|| index.held(id, (0, 0))).into_iter().flatten();
        all.chain(running.then(|| index.running(id)).into_iter().flatten())
    }
}

impl Engine<'_> {
    /// Cancels and releases some of the orphans of a job, and returns their number.
    pub(super) fn release_orphans(&mut self, parent: JobId, budget: usize) -> usize {
        let children: Vec<_> = self.tables.orphans(parent).take(budget).collect();
        assert!(!children.is_empty(), "job {parent} has no child to release");
        let mut open: Vec<Position> = Vec::new();
        for &id in &children {
            self.edit_record(id, |record| record.set_bond(Bond::Released));
            let record = &self.tables.records[&id];
            match record.position.filter(|_| record.end.is_none()) {
                Some(at) if self.tables.live_lane(at.lane).is_none() => self.end_retired_job(id, at),
                position => open.extend(position),
            }
        }
        open.sort_unstable();
        self.job_end = JobEnd::Cancelled;
        self.edit_messages(&open, |_, message| message.state = DeliveryState::Done);
        children.len()
    }

    /// Call it when a job has just ended. Its page is still being edited, so the parent is woken later.
    pub(super) fn note_child_end(&mut self, id: JobId) {
        let holder = self.tables.job_record(id).and_then(JobRecord::holder);
        if let Some(parent) = holder
            && self.tables.children_have_ended(parent.id, &parent.key) == Some(true)
            && let Some(job) = self.tables.stored_job(parent.id)
            && job
                .waits()
                .iter()
                .any(|it| it.kind == WaitKind::Children && it.key == parent.key)
        {
            self.may_wake.push(parent.id);
        }
    }

    pub(super) fn wake_parents(&mut self) {
        while let Some(id) = self.may_wake.pop() {
            let position = self.tables.stored_job(id).and_then(|job| job.position);
            if let Some(position) = position.filter(|at| self.tables.live_lane(at.lane).is_some()) {
                self.end_sleep_now(id, position);
            }
        }
    }

    /// The job's next run sends its children anew.
    pub(super) fn forget_children(&mut self, id: JobId) {
        if self
            .tables
            .stored_job(id)
            .is_some_and(|job| job.children_sent() > 0)
        {
            self.edit_record(id, |record| {
                if let Some(family) = record.family_mut() {
                    family.forgotten = family.sent;
                }
            });
        }
    }
}

impl JobRecord {
    /// The family of a job that replaces this one. It goes on counting, or its children would get the ids of
    /// the earlier ones.
    pub(super) fn family_of_replacement(&self, new: &Self) -> Option<Box<Family>> {
        let sent = self.children_sent();
        let family = Family {
            parent: None,
            sent,
            forgotten: sent,
        };
        (sent > 0 && self.sent == new.sent).then(|| Box::new(family))
    }
}
