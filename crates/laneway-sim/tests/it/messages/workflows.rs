//! The generator's commands for job records and workflows.

use laneway_core::command::Block;
use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::controls::{ControlItem, ControlOp};
use laneway_core::messages::jobs::*;
use laneway_core::messages::workflows::*;
use laneway_core::messages::*;
use rand::Rng;
use rand::seq::{IteratorRandom, SliceRandom};

use super::generator::{DLQ, Generator};

/// Ids per slot. There are few, so that they are used again before and after they expire.
const WORKFLOW_IDS: u128 = 6;

impl Generator {
    /// Mostly does what workers and upkeep would, so that workflows get to their later steps.
    pub(super) fn draw_workflow(&mut self, row: &Queue) -> Option<MessageCommand> {
        let mut queue = row.queue_id();
        let operation = match self.rng.random_range(0..100) {
            0..3 => return Some(MessageCommand::DeleteRecords(self.delete_records())),
            3..8 => return Some(MessageCommand::StoreLegacyPacks(vec![self.pack()?])),
            8..30 => return self.workflow_command().map(MessageCommand::Workflow),
            30..50 => self.receive(),
            50..72 => Operation::Settle(self.finish_attempts(row)?),
            72..84 => Operation::Control(self.release_due(row)),
            84..94 => self.dead_letter(queue)?,
            94..98 => {
                queue = self.queues[DLQ];
                let receipt = self.any_message(queue)?;
                let lane = self.pair.machine.messages().lane(queue, receipt.position.lane)?;
                let to = Some((lane.name.source?, Block::default()));
                Operation::Transfer(vec![Transfer { receipt, to }])
            }
            _ => return Some(MessageCommand::Trim),
        };
        Some(MessageCommand::on(queue, self.add_controls(queue, operation)))
    }

    /// Also names records that are missing, open, too young or in a workflow.
    fn delete_records(&mut self) -> DeleteRecords {
        let kind = self.pick(&[RecordKind::Job, RecordKind::Workflow]);
        let ids = match kind {
            RecordKind::Job => self.jobs.iter().map(|id| id.0).choose_multiple(&mut self.rng, 12),
            RecordKind::Workflow => {
                let slot = self.pick(&self.slots.clone());
                (0..WORKFLOW_IDS).map(|n| n << 64 | u128::from(slot.0)).collect()
            }
        };
        let age_seconds = self.pick(&[0, 0, 2]);
        DeleteRecords {
            kind,
            age_seconds,
            ids,
        }
    }

    fn workflow_command(&mut self) -> Option<WorkflowCommand> {
        let slot = self.pick(&self.slots.clone());
        let id = WorkflowId(self.rng.random_range(0..WORKFLOW_IDS) << 64 | u128::from(slot.0));
        Some(match self.rng.random_range(0..20) {
            0..10 => {
                let plan = self.plan(slot);
                let jobs = self.new_jobs(plan.steps.len(), None);
                let options = jobs.jobs.iter().map(|_| self.options()).collect();
                let new = Box::new(NewWorkflow { id, plan, jobs });
                match self.rng.random() {
                    true => WorkflowCommand::CreateDetailed(new, options),
                    false => WorkflowCommand::Create(new),
                }
            }
            10..17 => self.add_jobs(id)?,
            17 => WorkflowCommand::Cancel(id),
            _ => WorkflowCommand::CancelJob(*self.jobs.iter().choose(&mut self.rng)?),
        })
    }

    /// The steps are in any order, and a few plans have a cycle or an unknown step.
    fn plan(&mut self, slot: Slot) -> Plan {
        let mut order: Vec<u8> = (0..self.pick(&[0, 1, 2, 2, 3, 3, 4, 4])).collect();
        order.shuffle(&mut self.rng);
        let mut steps = Vec::new();
        for own in 0..order.len() {
            let earlier = order.iter().take_while(|step| usize::from(**step) != own);
            let mut after: Vec<_> = earlier.copied().filter(|_| self.rng.random_ratio(2, 3)).collect();
            if self.rng.random_ratio(1, 30) {
                after.push(self.rng.random_range(0..5));
            }
            steps.push(StepPlan {
                name: own.to_string(),
                after,
                when: self.pick(&[When::Succeeded, When::Succeeded, When::Failed, When::Ended]),
            });
        }
        Plan {
            project: if self.rng.random_ratio(1, 30) {
                "other"
            } else {
                "default"
            }
            .to_owned(),
            key: None,
            keep_seconds: self.pick(&[1, 5, 20]),
            timeout_seconds: self.pick(&[10, 50, 3_600, 3_600]),
            parks: self.rng.random(),
            // A tenant that sends also use.
            group: self.rng.random_ratio(1, 2).then(|| slot.0.to_string().into()),
            owner: slot.0.is_multiple_of(2).then(Default::default),
            steps,
        }
    }

    /// Jobs for one step, or else for any of `steps`.
    fn new_jobs(&mut self, steps: usize, step: Option<u8>) -> NewJobs {
        let steps = u8::try_from(steps).expect("a small plan");
        let jobs = (0..self.rng.random_range(0..=2 * steps)).map(|_| NewJob {
            step: step.unwrap_or_else(|| self.rng.random_range(0..steps)),
            key: self.pick(&[None, None, Some(1), Some(2)]),
            queue: self.pick(&[self.queues[1], self.queues[1], self.queues[2]]),
            seed: self.rng.random(),
            priority: self.pick(&[0, 0, 9]),
            delay_seconds: self.pick(&[None, Some(0), Some(0), Some(2)]),
            block: Block::default(),
        });
        NewJobs {
            jobs: jobs.collect(),
            version: self.pair.machine.catalog_version(),
        }
    }

    /// Mostly with a recent receipt of a job, for that job's workflow and step.
    fn add_jobs(&mut self, other: WorkflowId) -> Option<WorkflowCommand> {
        let (tables, now) = (self.pair.machine.messages(), self.pair.machine.stamps().wall);
        let recent = self.receipts.iter().rev().take(20).map(|(queue, receipt)| {
            let job = tables.job_id_at(*queue, receipt.position);
            (
                *receipt,
                job.and_then(|id| tables.job_view(id, now)?.record.member),
            )
        });
        let takes_any = self.rng.random_ratio(1, 5);
        let (receipt, member) = recent
            .filter(|it| takes_any || it.1.is_some())
            .choose(&mut self.rng)?;
        let member = member.filter(|_| self.rng.random_ratio(9, 10));
        let step = member.map(|it| it.step).filter(|_| self.rng.random());
        let step = step.unwrap_or_else(|| self.rng.random_range(0..4));
        let id = member.map_or(other, |it| it.workflow);
        Some(WorkflowCommand::Add(id, receipt, self.new_jobs(1, Some(step))))
    }

    /// Ends some of the attempts that are under way.
    fn finish_attempts(&mut self, queue: &Queue) -> Option<Settle> {
        let messages = self
            .pair
            .machine
            .messages()
            .queue_messages_from(queue.queue_id(), Position::MIN);
        let running = messages.filter(|it| matches!(it.state(), DeliveryState::InFlight(_)));
        let receipts = running.map(|it| it.receipt()).choose_multiple(&mut self.rng, 12);
        let nack = SettleAction::Nack {
            delay_seconds: None,
            error: Some("failed".to_owned()),
        };
        let actions = [SettleAction::Ack, SettleAction::Ack, nack];
        let receipts: Vec<_> = receipts.into_iter().map(|it| (it, self.pick(&actions))).collect();
        (!receipts.is_empty()).then_some(Settle {
            receipts,
            lenient: false,
        })
    }

    pub(super) fn confirms(&mut self) -> Confirms {
        let limit = DeclaredLimit::new(self.pick(&["", "other"]), self.pick(&[1, 2]));
        self.pick(&[Confirms::Last, Confirms::Declared(vec![limit])])
    }

    /// For any messages, under their own job's id, another job's, or a new one.
    pub(super) fn restore(&mut self, holder: QueueId) -> Option<ControlOp> {
        let jobs = (0..4).map(|_| {
            let dead_letter = self.any_message(holder)?.position;
            let own = self.pair.machine.messages().job_id(dead_letter);
            let other = self.jobs.iter().copied().choose(&mut self.rng);
            let new = JobId(self.rng.random()).in_slot(dead_letter.lane.slot());
            Some(RestoredJob {
                dead_letter,
                id: self.pick(&[own, own, other]).unwrap_or(new),
                queue: self.pick(&self.queues.clone()),
                sent: self.pair.machine.stamps().wall,
                seed: self.rng.random(),
                keep_seconds: 20,
                options: self.options(),
            })
        });
        jobs.collect::<Option<_>>().map(ControlOp::RestoreJobs)
    }

    /// The place of a frame tells it from all others.
    pub(super) fn report(&mut self, mut settle: Settle) -> ControlOp {
        if self.rng.random_ratio(1, 3) {
            return self.with_parts(settle);
        }
        if self.rng.random_ratio(1, 6) {
            for (_, action) in &mut settle.receipts {
                if let SettleAction::Nack { error, .. } = action
                    && self.rng.random_ratio(3, 4)
                {
                    *error = Some("unknown job \"a\"".to_owned());
                }
            }
            return ControlOp::GiveBack(settle, self.pick(&[GiveBack::All, GiveBack::UnknownJobs]));
        }
        if self.rng.random_ratio(1, 15) {
            return ControlOp::SettleExpired(settle);
        }
        if self.rng.random_ratio(1, 8) {
            return ControlOp::Start(settle.receipts.iter().map(|(receipt, _)| *receipt).collect());
        }
        let values = settle.receipts.iter().map(|_| {
            let at = self.rng.random_range(0..1 << 30);
            self.rng.random_ratio(3, 4).then_some(Block { at, bytes: 1 })
        });
        let values = values.collect();
        ControlOp::Report(settle, values)
    }

    /// One for each item of the send.
    pub(super) fn keeps(&mut self, send: &SendBatch, items: &[ControlItem]) -> Vec<Keep> {
        if !self.has_workflows || items.len() > 10 {
            return vec![Keep::No; items.len()];
        }
        let sizes = send
            .lanes
            .iter()
            .flat_map(|lane| vec![lane.items.len(); lane.items.len()]);
        let keeps = sizes
            .zip(items)
            .map(|(size, item)| match self.pick(&[0, 1, 5, 20]) {
                0 => Keep::No,
                seconds if self.rng.random_ratio(1, 3) => Keep::Seconds(seconds),
                seconds => {
                    let mut options = self.options();
                    options.spec.retry.attempts_max = self.pick(&[None, Some(1), Some(2), Some(5)]);
                    options.spec.retry.is_binding =
                        options.spec.retry.attempts_max.is_some() && self.rng.random();
                    let chosen_id = self.pick(&[None, Some(1), Some(2), Some(3)]);
                    options.spec.chosen_id = chosen_id.filter(|_| size == 1 && item.unique.is_none());
                    Keep::Detailed(seconds, Box::new(options))
                }
            });
        keeps.collect()
    }

    pub(super) fn options(&mut self) -> JobOptions {
        let mut spec = JobSpec {
            group: self.pick(&[None, Some("a"), Some("b")]).map(Into::into),
            ..JobSpec::default()
        };
        spec.retry.backoff = self.pick(&[None, Some(RetryPolicy::default())]);
        spec.owner = spec.retry.backoff.map(|_| Default::default());
        JobOptions {
            spec,
            arguments: Block::default(),
        }
    }

    /// Mostly the oldest jobs that ended like some job, which is what the engine accepts.
    fn pack(&mut self) -> Option<NewLegacyPack> {
        let tables = self.pair.machine.messages();
        let ended = self.jobs.iter().filter_map(|id| {
            let record = tables.job_record(*id)?;
            let (at, end) = record.end?;
            Some(((record.queue, id.slot(), record.keep_seconds, end), (at, *id)))
        });
        let (kind, _) = ended.clone().choose(&mut self.rng)?;
        let mut jobs: Vec<_> = ended.filter(|it| it.0 == kind).map(|it| it.1).collect();
        jobs.sort_unstable();
        jobs.drain(..usize::from(self.rng.random_ratio(1, 8)));
        Some(NewLegacyPack {
            jobs,
            block: Block::default(),
        })
    }

    /// No workflow here is too large for one pack, so this cuts some parts short. Returns the cases covered.
    pub(super) fn shorten_parts(&mut self, plan: &mut PackPlan) -> Vec<&'static str> {
        let parts = plan.sources.iter_mut().filter_map(|source| match source {
            PackSource::Workflow(part) => Some(part),
            _ => None,
        });
        let cases = parts.map(|part| {
            if part.jobs > 1 && self.rng.random() {
                part.jobs /= 2;
            }
            if part.skipped == 0 {
                "packed"
            } else {
                "packed in parts"
            }
        });
        cases.collect()
    }

    fn any_packed_workflow(&mut self) -> Option<(WorkflowId, PackedEntries)> {
        let ids = self
            .slots
            .iter()
            .flat_map(|slot| (0..WORKFLOW_IDS).map(|n| n << 64 | u128::from(slot.0)));
        let packed = ids.filter_map(|id| Some((WorkflowId(id), self.pair.find_packed(JobId(id))?)));
        packed.choose(&mut self.rng)
    }

    pub(super) fn delete_packed_workflow(&mut self) -> Result<Option<&'static str>, String> {
        let Some((_, entries)) = self.any_packed_workflow().filter(|_| self.rng.random_ratio(1, 5)) else {
            return Ok(None);
        };
        self.pair.apply(&MessageCommand::DeletePacked(entries))?;
        Ok(Some("deleted from a pack"))
    }

    pub(super) fn repeat_packed_workflow(&mut self) -> Result<Option<&'static str>, String> {
        let Some((id, _)) = self.any_packed_workflow() else {
            return Ok(None);
        };
        let (plan, jobs) = (self.plan(id.slot()), self.new_jobs(0, None));
        let create = WorkflowCommand::Create(Box::new(NewWorkflow { id, plan, jobs }));
        let command = self.pick(&[create, WorkflowCommand::Cancel(id)]);
        self.pair.apply(&MessageCommand::Workflow(command))?;
        Ok(Some("found in a pack"))
    }

    /// Makes every job dormant that can be.
    pub(super) fn make_jobs_dormant(&mut self) -> Result<(), String> {
        let policy = DormantPolicy {
            awake_max: 0,
            attempt_bytes_max: u64::MAX,
            is_eager: true,
        };
        let machine = &self.pair.machine;
        let due = machine.messages().dormant_due(policy, machine.stamps().wall);
        let attempts = due.dead.iter().filter_map(|(id, record)| {
            Some(NewAttempts {
                id: *id,
                ended: record.idle_from()?,
                receives: record.attempts,
                block: Block::default(),
            })
        });
        let command = MakeJobsDormant {
            attempts: attempts.collect(),
            spans: due.spans,
        };
        self.pair
            .apply(&MessageCommand::MakeJobsDormant(command))
            .map(drop)
    }

    /// Notes the jobs that exist, and returns the cases that they and their workflows show to be covered.
    pub(super) fn observe_workflows(&mut self) -> Vec<String> {
        let (tables, now) = (self.pair.machine.messages(), self.pair.machine.stamps().wall);
        let mut seen = Vec::new();
        for queue in self.queues.into_iter().filter(|_| tables.has_records()) {
            let messages = tables.queue_messages_from(queue, Position::MIN);
            for position in messages.map(|it| it.position) {
                let Some(id) = tables.job_id_at(queue, position) else {
                    continue;
                };
                self.jobs.insert(id);
                if tables.job_record(id).is_some_and(|it| it.member.is_some()) {
                    let is_paused = tables.is_held_by_pause(queue, position.lane);
                    let is_limited = tables.held_by_key(queue, Some(position.lane)).contains(&true);
                    seen.extend(is_paused.then(|| "workflow tenant paused".to_owned()));
                    seen.extend(is_limited.then(|| "workflow tenant limited".to_owned()));
                }
            }
        }
        self.jobs.retain(|id| {
            let Some(JobView { record, .. }) = tables.job_view(*id, now) else {
                let is_packed = tables.locate_job(*id, now).is_some();
                seen.extend(is_packed.then(|| "job packed".to_owned()));
                return is_packed || self.pair.find_packed(*id).is_some();
            };
            seen.extend(record.end.map(|(_, end)| format!("job {end:?}")));
            if tables.job_record(*id).is_none() {
                seen.push(format!("job dormant {:?}", record.end.map(|(_, end)| end)));
            }
            if record.stored_attempts.is_some() && record.end.is_none() {
                seen.push("job replayed from disk".to_owned());
            }
            seen.extend((record.start.returns > 0).then(|| "job given back".to_owned()));
            seen.extend(super::sleep::cases(&record, tables.job_record(*id).is_none()));
            seen.extend(super::waits::cases(
                &tables.stored_job(*id).expect("it is listed"),
                tables.job_record(*id).is_none(),
            ));
            seen.extend(super::children::cases(&record, tables.job_record(*id).is_none()));
            seen.extend(record.result.map(|_| "job result".to_owned()));
            seen.extend(record.progress.map(|_| "job progress".to_owned()));
            if let Some(member) = record.member
                && let Some(workflow) = tables.workflow(member.workflow, now)
            {
                let is_replayed = member.phase == Phase::Failed && record.end.is_none();
                seen.extend(is_replayed.then(|| "job replayed".to_owned()));
                seen.push(format!("step {:?}", workflow.steps[usize::from(member.step)].0));
                seen.push(format!("workflow {:?}", workflow.state));
            }
            true
        });
        seen
    }
}
