//! The generator's use of record packs.

use laneway_core::messages::controls::{ControlItem, ControlOp};
use laneway_core::messages::jobs::*;
use laneway_core::messages::*;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    /// Sometimes packs records or deletes a packed one. Returns the cases that this has covered.
    pub(super) fn use_record_packs(&mut self) -> Result<Vec<String>, String> {
        let mut cases = Vec::new();
        if !self.rng.random_ratio(1, 6) {
            return Ok(Vec::new());
        }
        let machine = &self.pair.machine;
        let due = machine
            .messages()
            .record_packs_due(machine.stamps().wall, PackPolicy::SMALLEST);
        // Like a client's request, this may come between a plan and its command.
        if let Some(entries) = self.any_packed_job().filter(|_| self.rng.random_ratio(1, 4)) {
            let lists = self
                .pair
                .machine
                .messages()
                .job_lists(JobId(entries.entries[0].1));
            cases.extend(lists.map(|_| ", deleted with its lists"));
            self.pair.apply(&MessageCommand::DeletePacked(entries))?;
            cases.push(", deleted");
        }
        let mut of_workflows = Vec::from_iter(self.delete_packed_workflow()?);
        for (mut plan, _) in due {
            let parts = self.shorten_parts(&mut plan);
            let source = plan.sources.last().copied();
            let with_lists = self.add_lists(&mut plan);
            let is_outdated = self.forget_planned_memos(&plan)?;
            let is_stored = self.pair.store_pack(plan)?;
            cases.extend((is_stored && with_lists).then_some(" with its lists"));
            cases.extend(is_outdated.then_some(", after its memos were forgotten"));
            of_workflows.extend(parts.into_iter().filter(|_| is_stored));
            cases.push(match (is_stored, source) {
                (false, _) => ", refused",
                (true, Some(PackSource::LegacyPack { .. })) => ", converted",
                (true, Some(PackSource::Pack { .. })) => ", merged",
                (true, _) => "",
            });
        }
        cases.extend(self.repeat_packed_id()?.then_some(", repeated"));
        of_workflows.extend(self.repeat_packed_workflow()?);
        Ok(cases
            .into_iter()
            .map(|case| format!("job on disk{case}"))
            .chain(of_workflows.into_iter().map(|case| format!("workflow {case}")))
            .collect())
    }

    /// Adds the lists that fit, unless it plays a leader below feature level 10. Returns whether it did.
    fn add_lists(&mut self, plan: &mut PackPlan) -> bool {
        let (tables, now) = (self.pair.machine.messages(), self.pair.machine.stamps().wall);
        let jobs = plan.sources.iter().flat_map(|source| match *source {
            PackSource::Record((_, id)) => vec![id],
            PackSource::Workflow(part) => {
                let jobs = tables.part_records(part, now).into_iter().flat_map(|it| it.jobs);
                jobs.map(|job| job.id).collect()
            }
            _ => Vec::new(),
        });
        let mut sources = Vec::from_iter(jobs.filter_map(|id| {
            let lists = tables.job_lists(id)?;
            lists.packed_bytes().map(|_| lists.pack_source(id))
        }));
        if sources.is_empty() || self.rng.random_ratio(1, 3) {
            return false;
        }
        sources.sort_unstable();
        plan.sources.extend(sources);
        true
    }

    /// Sometimes forgets memos that the leader has read for its pack.
    fn forget_planned_memos(&mut self, plan: &PackPlan) -> Result<bool, String> {
        match plan.sources.last() {
            Some(&PackSource::Lists { job, memos: 1.., .. }) if self.rng.random() => {
                let forget = Operation::Control(ControlOp::ForgetMemos(job));
                self.pair.apply(&MessageCommand::on(self.queues[1], forget))?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn any_packed_job(&mut self) -> Option<PackedEntries> {
        let packed = self.jobs.iter().filter_map(|id| self.pair.find_packed(*id));
        packed.choose(&mut self.rng)
    }

    /// Sends a job under a chosen id that a record pack holds, if there is one.
    fn repeat_packed_id(&mut self) -> Result<bool, String> {
        let ids = self
            .slots
            .iter()
            .flat_map(|slot| [1, 2, 3].map(|chosen| (*slot, chosen)));
        let is_packed = |&(slot, chosen): &(_, u128)| {
            let id = JobId::of_chosen("default", chosen).in_slot(slot);
            self.pair.find_packed(id).is_some()
        };
        let queue = self.pair.machine.messages().queue(self.queues[0]);
        let Some(((slot, chosen), queue)) = ids.filter(is_packed).choose(&mut self.rng).zip(queue) else {
            return Ok(false);
        };
        let spec = JobSpec {
            chosen_id: Some(chosen),
            ..JobSpec::default()
        };
        let arguments = Default::default();
        let keep = Keep::Detailed(5, Box::new(JobOptions { spec, arguments }));
        let lane = SendLane {
            slot,
            group: String::new(),
            items: vec![SendItem::default()],
            block: arguments,
        };
        let send = SendBatch {
            version: queue.version,
            idempotency: None,
            lanes: vec![lane],
        };
        let operation = Operation::Control(ControlOp::SendKept(
            send,
            vec![ControlItem::default()],
            vec![keep],
        ));
        let reply = self
            .pair
            .apply(&MessageCommand::on(queue.queue_id(), operation))?;
        Ok(matches!(reply, MessageReply::Sent(sent) if sent[0].duplicate))
    }
}
