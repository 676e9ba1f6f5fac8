//! Workflows in record packs. A packed job leaves its workflow in the model, and keeps only its expiry.

use laneway_core::messages::ReceiptError;
use laneway_core::messages::workflows::{
    Phase, Workflow, WorkflowCommand, WorkflowId, WorkflowRefusal, WorkflowReply, WorkflowState,
};
use laneway_core::time::WallTime;

use super::MessageModel;

fn expiry(workflow: &Workflow) -> Option<WallTime> {
    Some(workflow.ended?.plus_seconds(workflow.plan.keep_seconds.into()))
}

impl MessageModel {
    /// Unless it has expired.
    pub(super) fn packed_workflow(&self, id: WorkflowId) -> Option<&Workflow> {
        let workflow = self.packed_workflows.get(&id);
        workflow.filter(|it| Some(self.now.wall) < expiry(it))
    }

    /// What a leader says at once, whether or not the workflow is packed.
    pub(super) fn reply_after_end(&self, command: &WorkflowCommand) -> Option<WorkflowReply> {
        let ended = |id| {
            let workflow = self.workflow(id).or_else(|| self.packed_workflow(id))?;
            workflow.ended.map(|_| workflow.state)
        };
        match command {
            WorkflowCommand::Create(new) | WorkflowCommand::CreateDetailed(new, _) => {
                ended(new.id).map(|_| WorkflowReply::Created { duplicate: true })
            }
            WorkflowCommand::Add(id, ..) | WorkflowCommand::AddDetailed(id, ..) => {
                ended(*id).map(|_| WorkflowReply::Refused(WorkflowRefusal::Receipt(ReceiptError::Gone)))
            }
            WorkflowCommand::Cancel(id) => ended(*id).map(|state| match state {
                WorkflowState::Succeeded => WorkflowReply::Refused(WorkflowRefusal::Succeeded),
                _ => WorkflowReply::Cancelled,
            }),
            WorkflowCommand::CancelJob(_) | WorkflowCommand::SendChildren(_) => None,
        }
    }

    /// Only a workflow in which nothing can change may be packed. Its row goes with its last job.
    pub(super) fn pack_workflows(&mut self) {
        for (id, is_first) in std::mem::take(&mut self.choices.packed_workflows) {
            let workflow = self.workflows[&id].clone();
            let (mut is_final, mut has_jobs) = (workflow.ended.is_some() && !workflow.has_timed_out(), false);
            for (job, record) in &mut self.records {
                let Some(member) = record.row.member.filter(|it| it.workflow == id) else {
                    continue;
                };
                is_final &=
                    record.row.position.is_none() && matches!(member.phase, Phase::Succeeded | Phase::Failed);
                if self.choices.packed.extract_if(.., |it| it == job).count() == 0 {
                    has_jobs = true;
                    continue;
                }
                (record.is_packed, record.is_on_disk) = (true, true);
                record.row.member = None;
                record.expires = expiry(&workflow);
            }
            if !is_final {
                self.objections
                    .push(format!("workflow {id} was packed and may still change"));
            }
            if !has_jobs {
                self.workflows.remove(&id);
            }
            if is_first {
                self.packed_workflows.insert(id, workflow);
            }
        }
    }
}
