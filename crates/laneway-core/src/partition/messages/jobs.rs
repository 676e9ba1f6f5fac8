//! The records of jobs in a partition.
//!
//! **Invariants.** A record shares its slot with its message. A job that has not ended has a message.
//! [`Engine::edit_record`] is the only way to change what an index sees. A live id is in the records or
//! in one pack, never in both. A job that has ended has the default start.

pub(super) mod attempts;
mod charge;
mod counts;
mod damage;
mod delete;
mod dormant;
mod edit;
pub(super) mod index;
mod legacy_packs;
mod lifecycle;
mod list;
pub(super) mod lists;
mod log;
mod query;
mod record_packs;
mod restore;
mod sleep;
mod start;
mod tags;
mod waits;

use super::Engine;
use crate::messages::MessageKey;
use crate::messages::jobs::{JobId, JobRecord};
use crate::messages::workflows::Phase;
use crate::rows::RowKey;

impl Engine<'_> {
    pub(super) fn insert_record(&mut self, id: JobId, record: JobRecord) {
        self.touch(MessageKey::JobRecord(id));
        self.tables.index.set_job(id, &record, &self.tables.pages, true);
        let (member, has_family) = (record.member, record.family().is_some());
        self.tables.records.insert(id, Box::new(record));
        if let Some(member) = member {
            self.tables.classify_step(member.workflow, member.step);
        }
        if has_family {
            self.tables.classify_family(id);
        }
    }

    /// Also decides the steps that the change affects.
    pub(super) fn edit_record(&mut self, id: JobId, edit: impl FnOnce(&mut JobRecord)) {
        self.wake_job(id);
        self.touch(MessageKey::JobRecord(id));
        let (record, index) = (self.tables.records.get_mut(&id), &mut self.tables.index);
        let record = record.expect("the caller checked the record");
        let old = record.member;
        index.set_job(id, record, &self.tables.pages, false);
        edit(record);
        index.set_job(id, record, &self.tables.pages, true);
        let has_family = record.family().is_some();
        if let Some((old, new)) = old.zip(record.member).filter(|(old, new)| old != new) {
            let may_decide = [old.phase, new.phase].contains(&Phase::Parked)
                || !index.steps.has_open(new.workflow, new.step);
            self.tables.classify_step(new.workflow, new.step);
            if may_decide {
                self.decide(new.workflow);
            }
        }
        if has_family {
            self.tables.classify_family(id);
        }
    }

    /// For starting or undoing an attempt, which changes only whether the job may become dormant.
    fn edit_attempts(&mut self, id: JobId, edit: impl FnOnce(&mut JobRecord)) {
        self.wake_job(id);
        if self.tables.records[&id].details.is_none() {
            return;
        }
        self.touch(MessageKey::JobRecord(id));
        let record = self.tables.records.get_mut(&id).expect("it was found above");
        let index = &mut self.tables.index.jobs.dormant;
        index.count_packable(record.packable_span(), false);
        edit(record);
        index.count_packable(record.packable_span(), true);
    }

    /// Its message, if it still has one, stays as a plain message.
    pub(super) fn remove_record(&mut self, id: JobId) {
        self.wake_job(id);
        let record = self.take_record(id);
        self.outlive_record(id, &record);
        if record.family().is_some() {
            self.tables.classify_family(id);
        }
        for offset in record.frames() {
            self.values().release(id.slot(), offset);
        }
    }

    /// Removes a row, and leaves its values to the caller.
    fn take_record(&mut self, id: JobId) -> Box<JobRecord> {
        let key = MessageKey::JobRecord(id);
        self.touch(key);
        let record = self
            .tables
            .records
            .remove(&id)
            .expect("the caller checked the record");
        self.tracker.removed(RowKey::Messages(key));
        self.tables.index.set_job(id, &record, &self.tables.pages, false);
        record
    }
}
