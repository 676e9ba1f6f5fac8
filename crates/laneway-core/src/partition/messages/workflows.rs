//! Job records and workflows in a partition.
//!
//! **Invariants.** A record shares its slot with its message and its workflow. A job that has not ended has a
//! message. [`Engine::edit_record`] and [`Engine::edit_workflow`] are the only ways to change those rows.
//! Steps are decided by the command that ends their last job, and what that means for their messages is done
//! in bounded rounds.

mod commands;
mod delete;
pub(super) mod index;
mod query;
mod records;
mod rounds;
mod started;
mod steps;

use super::Engine;
use crate::messages::MessageKey;
use crate::messages::workflows::{JobId, JobRecord, Phase, Workflow, WorkflowId};

impl Engine<'_> {
    fn insert_record(&mut self, id: JobId, record: JobRecord) {
        self.touch(MessageKey::JobRecord(id));
        self.tables
            .index
            .records
            .set_job(id, &record, &self.tables.pages, true);
        let member = record.member;
        self.tables.records.insert(id, Box::new(record));
        if let Some(member) = member {
            self.tables.classify_step(member.workflow, member.step);
        }
    }

    /// Also decides the steps that the change affects.
    fn edit_record(&mut self, id: JobId, edit: impl FnOnce(&mut JobRecord)) {
        self.touch(MessageKey::JobRecord(id));
        let (record, index) = (self.tables.records.get_mut(&id), &mut self.tables.index.records);
        let record = record.expect("the caller checked the record");
        let old = record.member;
        index.set_job(id, record, &self.tables.pages, false);
        edit(record);
        index.set_job(id, record, &self.tables.pages, true);
        if let Some((old, new)) = old.zip(record.member).filter(|(old, new)| old != new) {
            let may_decide =
                [old.phase, new.phase].contains(&Phase::Parked) || !index.has_open(new.workflow, new.step);
            self.tables.classify_step(new.workflow, new.step);
            if may_decide {
                self.decide(new.workflow);
            }
        }
    }

    /// Its message, if it still has one, stays as a plain message.
    fn remove_record(&mut self, id: JobId) {
        let record = &self.tables.records[&id];
        self.tables
            .index
            .records
            .set_job(id, record, &self.tables.pages, false);
        for offset in [record.progress, record.result].into_iter().flatten() {
            self.values().release(id.slot(), offset);
        }
        self.remove_row(MessageKey::JobRecord(id));
    }

    fn insert_workflow(&mut self, id: WorkflowId, workflow: Workflow) {
        self.touch(MessageKey::Workflow(id));
        self.tables.index.records.set_workflow(id, &workflow, true);
        self.tables.workflows.insert(id, workflow);
    }

    fn edit_workflow(&mut self, id: WorkflowId, edit: impl FnOnce(&mut Workflow)) {
        self.touch(MessageKey::Workflow(id));
        let (workflow, index) = (self.tables.workflows.get_mut(&id), &mut self.tables.index.records);
        let workflow = workflow.expect("the caller checked the workflow");
        index.set_workflow(id, workflow, false);
        edit(workflow);
        index.set_workflow(id, workflow, true);
        for (step, _) in (0..).zip(0..workflow.steps.len()) {
            self.tables.classify_step(id, step);
        }
    }
}
