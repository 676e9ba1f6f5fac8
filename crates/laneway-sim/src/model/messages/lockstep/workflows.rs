//! What a leader writes and finds of the workflows in record packs.

use laneway_core::messages::jobs::{JobId, Label, PackEntry, PackKey, PackQuery, PackSource, PackWriter};
use laneway_core::messages::workflows::{WorkflowId, WorkflowPart, WorkflowState};
use laneway_core::messages::{MessageCommand, MessageReply};
use laneway_core::time::WallTime;

use super::{Lockstep, same};

impl Lockstep {
    /// The counts in a workflow's entry are its last, so they are checked here.
    pub(super) fn write_part(&self, part: WorkflowPart, writer: &mut PackWriter) -> Result<(), String> {
        let Some(records) = self.machine.messages().part_records(part, self.model.now.wall) else {
            return Ok(());
        };
        let mut labels = Vec::new();
        if let Some(packed) = &records.workflow {
            same(
                "packed workflow",
                Some(&packed.workflow),
                self.model.workflow(part.id),
            )?;
            for (step, counts) in (0..).zip(&packed.counts) {
                let (mut expected, members) = ([0; 7], self.model.members(part.id, step));
                for (state, _) in members.iter().filter_map(|(job, _)| self.model.view(*job)) {
                    expected[state as usize] += 1;
                }
                same("packed counts", counts, &expected)?;
            }
            writer.push(&PackEntry::of_workflow(
                part.id,
                &packed.workflow,
                &[],
                &mut labels,
            ));
        }
        for job in &records.jobs {
            writer.push(&PackEntry::of_member(
                job.id,
                &job.record,
                records.expires,
                &mut labels,
            ));
        }
        Ok(())
    }

    /// The reply that a leader would give without proposing the command.
    pub(super) fn reply_after_end(&self, command: &MessageCommand) -> Result<Option<MessageReply>, String> {
        let (MessageCommand::Workflow(command), true) = (command, self.has_frames()) else {
            return Ok(None);
        };
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let Ok(reply) = tables.reply_after_end(command, now, &mut |id| self.read(id));
        same(
            "reply after the end",
            &reply,
            &self.model.reply_after_end(command),
        )?;
        Ok(reply.map(MessageReply::Workflow))
    }

    /// The workflows of which the engine has just taken a part, and whether that was their first.
    pub(super) fn parts_taken(&self, command: &MessageCommand, jobs: &[JobId]) -> Vec<(WorkflowId, bool)> {
        let MessageCommand::StorePacks(packs) = command else {
            return Vec::new();
        };
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let mut taken: Vec<(WorkflowId, bool)> = Vec::new();
        for source in packs.iter().flat_map(|pack| &pack.plan.sources) {
            let PackSource::Workflow(WorkflowPart { id, .. }) = *source else {
                continue;
            };
            let Some(workflow) = self.model.workflow(id) else {
                continue;
            };
            let steps = (0..=u8::MAX).take(workflow.steps.len());
            let members: Vec<_> = steps.flat_map(|step| self.model.members(id, step)).collect();
            let has_moved =
                tables.workflow(id, now).is_none() || members.iter().any(|it| jobs.contains(&it.0));
            if has_moved && taken.iter().all(|it| it.0 != id) {
                taken.push((id, members.len() == workflow.jobs as usize));
            }
        }
        taken
    }

    pub(super) fn compare_packed_workflows(&self) -> Result<(), String> {
        let (tables, now) = (self.machine.messages(), self.model.now.wall);
        let mut failed = Vec::new();
        for &id in self.model.packed_workflows.keys() {
            let expected = self.model.packed_workflow(id);
            if self.has_frames() {
                same(
                    "a packed workflow is found",
                    self.find_packed(JobId(id.0)).is_some(),
                    expected.is_some(),
                )?;
            }
            let is_lost = tables.packs_with(id.slot(), PackKey::id(id.0), now).is_empty();
            same("a packed workflow is lost", is_lost && expected.is_some(), false)?;
            let expected =
                expected.filter(|it| it.state == WorkflowState::Failed && it.plan.project == "default");
            failed.extend(expected.map(|it| (it.created, JobId(id.0))));
        }
        if !self.has_frames() {
            return Ok(());
        }
        failed.sort_unstable_by(|a, b| b.cmp(a));
        let query = PackQuery {
            project: "default".to_owned(),
            labels: vec![Label::workflows(Some(WorkflowState::Failed))],
            since: WallTime(0),
            before: (WallTime(u64::MAX), JobId(0)),
        };
        let scan = tables.packs_to_list(query, 1_000, now);
        let Ok((listed, _)) = scan.list(&mut |id| self.read(id), |_| Ok(Some(())));
        same(
            "failed workflows in packs",
            listed.into_iter().map(|(key, ())| key).collect(),
            failed,
        )
    }
}
