//! The records of jobs in a partition.
//!
//! **Invariants.** A record shares its slot with its message. A job that has not ended has a message.
//! [`Engine::edit_record`] is the only way to change what an index sees. An id is in the records or in a
//! pack, never in both. A job that has ended has the default start.

pub(super) mod attempts;
mod delete;
pub(super) mod index;
mod lifecycle;
mod list;
mod packs;
mod query;
mod start;

use super::Engine;
use crate::messages::MessageKey;
use crate::messages::jobs::{JobDetails, JobId, JobRecord};
use crate::messages::workflows::Phase;

impl Engine<'_> {
    pub(super) fn insert_record(&mut self, id: JobId, record: JobRecord) {
        self.touch(MessageKey::JobRecord(id));
        self.tables.index.set_job(id, &record, &self.tables.pages, true);
        let member = record.member;
        self.tables.records.insert(id, Box::new(record));
        if let Some(member) = member {
            self.tables.classify_step(member.workflow, member.step);
        }
    }

    /// Also decides the steps that the change affects.
    pub(super) fn edit_record(&mut self, id: JobId, edit: impl FnOnce(&mut JobRecord)) {
        self.touch(MessageKey::JobRecord(id));
        let (record, index) = (self.tables.records.get_mut(&id), &mut self.tables.index);
        let record = record.expect("the caller checked the record");
        let old = record.member;
        index.set_job(id, record, &self.tables.pages, false);
        edit(record);
        index.set_job(id, record, &self.tables.pages, true);
        if let Some((old, new)) = old.zip(record.member).filter(|(old, new)| old != new) {
            let may_decide = [old.phase, new.phase].contains(&Phase::Parked)
                || !index.steps.has_open(new.workflow, new.step);
            self.tables.classify_step(new.workflow, new.step);
            if may_decide {
                self.decide(new.workflow);
            }
        }
    }

    /// For a change of a running job's attempts, which no index sees.
    fn edit_details(&mut self, id: JobId, edit: impl FnOnce(&mut JobDetails)) {
        if self.tables.records[&id].details.is_some() {
            self.touch(MessageKey::JobRecord(id));
            if let Some(details) = self
                .tables
                .records
                .get_mut(&id)
                .and_then(|it| it.details.as_mut())
            {
                edit(details);
            }
        }
    }

    /// Its message, if it still has one, stays as a plain message.
    pub(super) fn remove_record(&mut self, id: JobId) {
        let record = &self.tables.records[&id];
        self.tables.index.set_job(id, record, &self.tables.pages, false);
        for offset in record.values().into_iter().flatten() {
            self.values().release(id.slot(), offset);
        }
        self.remove_row(MessageKey::JobRecord(id));
    }
}
