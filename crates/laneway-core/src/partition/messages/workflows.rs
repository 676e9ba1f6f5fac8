//! Workflows in a partition.
//!
//! **Invariants.** A workflow shares its slot with its jobs, and only [`Engine::edit_workflow`] changes its
//! row. Steps are decided by the command that ends their last job. Bounded rounds then change their messages.

pub(super) mod commands;
pub(super) mod index;
mod packing;
mod query;
mod rounds;
pub(super) mod started;
mod steps;

use super::Engine;
use crate::messages::MessageKey;
use crate::messages::workflows::{Workflow, WorkflowId};

impl Engine<'_> {
    fn insert_workflow(&mut self, id: WorkflowId, workflow: Workflow) {
        self.touch(MessageKey::Workflow(id));
        self.tables.index.set_workflow(id, &workflow, true);
        self.tables.workflows.insert(id, workflow);
    }

    /// The caller has removed its jobs.
    fn remove_workflow(&mut self, id: WorkflowId) {
        if let Some(workflow) = self.tables.workflows.get(&id) {
            self.tables.index.set_workflow(id, workflow, false);
            self.remove_row(MessageKey::Workflow(id));
        }
    }

    pub(super) fn edit_workflow(&mut self, id: WorkflowId, edit: impl FnOnce(&mut Workflow)) {
        self.touch(MessageKey::Workflow(id));
        let (workflow, index) = (self.tables.workflows.get_mut(&id), &mut self.tables.index);
        let workflow = workflow.expect("the caller checked the workflow");
        index.set_workflow(id, workflow, false);
        edit(workflow);
        index.set_workflow(id, workflow, true);
        for (step, _) in (0..).zip(0..workflow.steps.len()) {
            self.tables.classify_step(id, step);
        }
    }
}
