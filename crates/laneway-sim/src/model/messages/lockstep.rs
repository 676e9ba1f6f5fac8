//! Runs the engine and the model side by side.

mod children;
mod packs;
mod waits;
mod workflows;

use std::collections::BTreeMap;
use std::fmt::Debug;

use laneway_core::command::{Block, Bundle, Command, DeleteQueue, FinishBundle, PrepareBundle, WithNacks};
use laneway_core::controls::ControlCommand;
use laneway_core::history::{HistoryCommand, HistoryKey};
use laneway_core::ids::{BundleId, Offset, PartitionId};
use laneway_core::messages::Rejection as MessageRejection;
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::{
    JobFilter, JobId, JobLists, Located, PackFrame, PackId, PastAttempts, Signal,
};
use laneway_core::messages::workflows::WorkflowState;
use laneway_core::messages::{DeliveryState, MessageCommand, MessageReply, Operation, Position, Queue};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::reply::{BundleEnd, Effect, Outcome, Pushed, Reply, StoreChange};
use laneway_core::slots::Split;
use laneway_core::state::{
    LaneWork, MessagePart, Rejection, StateCommand, StatePart, StateReply, Transaction, value_lane,
};
use laneway_core::time::Stamps;

use super::lists::ListStore;
use super::sleep::Sleeper;
use super::{Choices, MessageModel};
use crate::model::history::check_history;

/// The sends of each part of a transaction, and what they stored.
type Committed = (Vec<Option<Pushed>>, Vec<StoreChange>);

/// A partition whose message-queue commands are checked against the model. Errors describe a difference.
#[derive(Debug)]
pub struct Lockstep {
    /// The engine. A test may replace it with a copy restored from a checkpoint.
    pub machine: PartitionMachine,
    model: MessageModel,
    /// The frame that the engine has stored at each place of its value lanes.
    values: BTreeMap<Position, Block>,
    /// What a leader has last written to the frame of each dead job.
    attempts: BTreeMap<JobId, PastAttempts>,
    /// The record packs that [`Self::store_pack`] has written.
    frames: BTreeMap<PackId, PackFrame>,
    lists: ListStore,
}

impl Lockstep {
    pub fn new(partition: PartitionId) -> Self {
        let mut machine = PartitionMachine::new(partition, Limits::default());
        machine.apply(Command::Controls(ControlCommand::History(HistoryCommand::Enable)));
        Self {
            machine,
            model: MessageModel::default(),
            values: BTreeMap::new(),
            attempts: BTreeMap::new(),
            frames: BTreeMap::new(),
            lists: ListStore::default(),
        }
    }

    pub fn begin_entry(&mut self, stamps: Stamps) {
        let effects = self.machine.begin_entry(stamps);
        self.model.pass_time(self.machine.stamps());
        self.model
            .ended
            .retain(|id| !effects.contains(&Effect::Ended(*id)));
    }

    pub fn delete_queue(&mut self, delete: DeleteQueue) {
        self.model.delete_queue(delete.queue, delete.version);
        self.machine.apply(Command::DeleteQueue(delete));
    }

    /// Whether a redrive's batch keeps the partition from being split.
    pub fn holds_batch(&self) -> bool {
        self.model.holds_batch()
    }

    /// Splits both, before the split's entry begins, and returns the new partition.
    pub fn split(&mut self, split: Split) -> Result<Self, String> {
        let mut machine = PartitionMachine::new(split.child, Limits::default());
        for (key, row) in self.machine.child_rows(split) {
            machine.load_row(key, Some(row));
        }
        machine.finish_load().map_err(|error| error.to_string())?;
        self.machine.apply(Command::Split(split));
        let slots = split.table();
        let model = self.model.split_off(|slot| slots.owner(slot) == split.child);
        let lists = self.lists.split_off(|slot| slots.owner(slot) == split.child);
        Ok(Self {
            machine,
            model,
            lists,
            values: self.values.clone(),
            attempts: self.attempts.clone(),
            frames: self.frames.clone(),
        })
    }

    /// Applies the command to both, and returns the reply that they agree on.
    pub fn apply(&mut self, command: &MessageCommand) -> Result<MessageReply, String> {
        if let Some(reply) = self.reply_after_end(command)? {
            return Ok(reply);
        }
        if let MessageCommand::MakeJobsDormant(command) = command {
            command
                .attempts
                .iter()
                .for_each(|new| self.write_attempts(new.id));
        }
        let arguments = self.arguments_before(command);
        let deleted = self.deleted_by(command);
        let outcome = self
            .machine
            .apply(Command::Messages(self.planned(command.clone())));
        self.model.choices = self.choices(command, &outcome);
        self.model.choices.packed.extend(deleted);
        self.model.choices.arguments = arguments;
        let reply = self.model.apply(command.clone());
        self.model.release_successors();
        self.model.update_parking();
        self.observe(&outcome);
        if let Some(objection) = self.model.objections.drain(..).next() {
            return Err(objection);
        }
        same("extra messages stored", self.model.choices.stored.len(), 0)?;
        same("reply", outcome.reply, Reply::Messages(reply.clone()))?;
        Ok(reply)
    }

    fn arguments_before(&self, command: &MessageCommand) -> BTreeMap<JobId, Offset> {
        let MessageCommand::Queue { operation, .. } = command else {
            return BTreeMap::new();
        };
        let receipts: Vec<_> = match operation {
            Operation::Control(ControlOp::StoreLogs(logs)) => logs.iter().map(|log| log.receipt).collect(),
            other => other
                .settle_parts()
                .iter()
                .filter_map(|part| part.receipt())
                .collect(),
        };
        let tables = self.machine.messages();
        let jobs = receipts
            .iter()
            .filter_map(|receipt| tables.job_id(receipt.position));
        jobs.filter_map(|id| Some((id, tables.stored_job(id)?.details.as_ref()?.arguments)))
            .collect()
    }

    fn write_attempts(&mut self, id: JobId) {
        if let Some(mut record) = self.machine.messages().job_record(id).cloned() {
            record.join_attempts(self.attempts.remove(&id).unwrap_or_default());
            self.attempts.insert(id, record.take_attempts());
        }
    }

    /// Applies or prepares a transaction that has only these parts. Returns the rejection that both agree on,
    /// if any.
    pub fn apply_parts(
        &mut self,
        prepare: Option<BundleId>,
        parts: &[MessagePart],
    ) -> Result<Option<Rejection>, String> {
        let parts = &self.planned_parts(parts);
        let Err(rejection) = self.check_parts(parts) else {
            self.transact(prepare, parts);
            return self.take_objection().map_or(Ok(None), Err);
        };
        let reply = self.machine.apply(transaction_of(prepare, parts)).reply;
        same(
            "reply",
            reply,
            Reply::State(StateReply::Rejected(rejection.clone())),
        )?;
        Ok(Some(rejection))
    }

    /// Commits or aborts what [`Self::apply_parts`] has prepared.
    pub fn decide(&mut self, id: BundleId, commit: bool) -> Result<(), String> {
        self.finish(id, commit);
        self.take_objection().map_or(Ok(()), Err)
    }

    /// Whether the model allows a transaction's parts.
    pub(crate) fn check_parts(&self, parts: &[MessagePart]) -> Result<(), Rejection> {
        (0..).zip(parts).try_for_each(|(at, part)| {
            let checked = self.model.check_part(part);
            checked.map_err(|failure| Rejection::Messages(at, failure))
        })
    }

    /// Applies or prepares allowed parts. The engine gets them without the rest of their transaction.
    pub(crate) fn transact(&mut self, prepare: Option<BundleId>, parts: &[MessagePart]) -> Committed {
        self.step(transaction_of(prepare, parts), |model| match prepare {
            None => model.commit(parts.to_vec()),
            Some(id) => {
                model.prepare(id, parts.to_vec());
                Vec::new()
            }
        })
    }

    /// Commits or aborts the parts of a prepared transaction, if it has any here.
    pub(crate) fn finish(&mut self, id: BundleId, commit: bool) -> Committed {
        if !self.model.prepared.contains_key(&id) {
            return Committed::default();
        }
        let finish = FinishBundle {
            id,
            commit,
            others: Vec::new(),
            block: Block::default(),
        };
        self.step(Command::FinishBundle(finish), |model| model.finish(id, commit))
    }

    /// The first difference that a transaction has shown since the last call.
    pub(crate) fn take_objection(&mut self) -> Option<String> {
        self.model.objections.drain(..).next()
    }

    fn step(
        &mut self,
        command: Command,
        rule: impl FnOnce(&mut MessageModel) -> Vec<Option<Pushed>>,
    ) -> Committed {
        let outcome = self.machine.apply(command);
        self.model.choices = stored_by(&outcome);
        let sent = rule(&mut self.model);
        self.model.update_parking();
        self.observe(&outcome);
        let actual = match outcome.reply {
            Reply::State(StateReply::Evaluated { bundled, .. })
            | Reply::BundleFinished(BundleEnd::Committed(bundled)) => {
                Ok(bundled.map(|it| it.pushes).unwrap_or_default())
            }
            Reply::BundleFinished(BundleEnd::Aborted) => Ok(Vec::new()),
            other => Err(format!("the engine replied {other:?}")),
        };
        let compared = actual
            .and_then(|actual| same("sent", &actual, &sent))
            .and_then(|()| same("extra messages stored", self.model.choices.stored.len(), 0));
        self.model.objections.extend(compared.err());
        (sent, outcome.changes)
    }

    /// Notes the stored values, and checks that the waiters of all that has ended are woken.
    fn observe(&mut self, outcome: &Outcome) {
        for change in &outcome.changes {
            self.lists.observe(change);
            if let StoreChange::Stored {
                lane,
                offset_first: offset,
                block,
                ..
            } = *change
                && lane == value_lane(lane.slot())
            {
                self.values.insert(Position { lane, offset }, block);
            }
        }
        let ended = self.model.ended.drain(..);
        let missed = ended.filter(|id| !outcome.effects.contains(&Effect::Ended(*id)));
        self.model
            .objections
            .extend(missed.map(|id| format!("the end of {id:032x} wakes nobody")));
    }

    fn choices(&self, command: &MessageCommand, outcome: &Outcome) -> Choices {
        let mut choices = stored_by(outcome);
        if let MessageCommand::StorePacks(_) = command {
            choices.packed = self.newly_on_disk();
            choices.packed_workflows = self.parts_taken(command, &choices.packed);
        }
        if let MessageCommand::StoreLegacyPacks(packs) = command {
            let ids = packs.iter().flat_map(|pack| &pack.jobs).map(|(_, id)| *id);
            let is_packed = |id: &JobId| self.machine.messages().stored_job(*id).is_none();
            choices.packed.extend(
                ids.filter(|id| self.model.job(*id).is_some_and(|it| !it.is_on_disk))
                    .filter(is_packed),
            );
        }
        if let MessageCommand::Queue {
            queue,
            operation:
                Operation::Receive(_)
                | Operation::Control(
                    ControlOp::Receive(..)
                    | ControlOp::ReceiveBy(..)
                    | ControlOp::ReceiveFor(..)
                    | ControlOp::ReceiveOldest(..)
                    | ControlOp::ReceiveRetries(..)
                    | ControlOp::ReceiveFair(..),
                ),
            ..
        } = command
        {
            match &outcome.reply {
                Reply::Messages(MessageReply::Received(received)) => {
                    choices
                        .received
                        .extend(received.messages.iter().map(|leased| leased.receipt.position));
                }
                Reply::Messages(MessageReply::Rejected(MessageRejection::NeedsTokens(cost))) => {
                    choices.need = Some(*cost)
                }
                _ => return choices,
            }
            for message in self.model.messages.iter().filter(|it| it.queue == *queue) {
                if self.model.cost(message.position) > 1
                    && let Some(until) = self.machine.messages().key_blocked_until(message.position.lane)
                    && until > self.model.now.lease
                {
                    choices.saving.push((message.group.clone(), until));
                }
                let found = self.machine.messages().message_at(*queue, message.position);
                if message.state == DeliveryState::Visible
                    && found.is_none_or(|found| found.state() == DeliveryState::Exhausted)
                {
                    choices.skipped.push(message.position);
                }
            }
        }
        choices
    }

    /// Compares every queue, message and count.
    pub fn compare(&self) -> Result<(), String> {
        let queues: Vec<_> = self.model.queues.values().collect();
        same("queues", &self.machine.messages().queues().collect(), &queues)?;
        for message in &self.model.messages {
            let key = HistoryKey::of_message(message.position);
            check_history(&self.machine, key, message.history.iter())?;
        }
        queues
            .into_iter()
            .try_for_each(|queue| self.compare_queue(queue).and_then(|()| self.compare_jobs(queue)))?;
        for id in self.model.records.keys() {
            self.compare_record(*id)?;
            self.compare_children(*id)?;
        }
        self.lists.compare(&self.machine, &self.model)?;
        self.compare_listing()?;
        self.compare_packed_workflows()?;
        self.compare_workflows()
    }

    fn compare_listing(&self) -> Result<(), String> {
        let project = "default".to_owned();
        let (mut filter, mut listed) = (
            JobFilter {
                project,
                ..JobFilter::default()
            },
            Vec::new(),
        );
        if self.has_frames() {
            let expected = self.model.listing(&filter.project, true);
            same("listing of record packs", self.list_on_disk(&filter), expected)?;
        }
        loop {
            let (page, end) = self
                .machine
                .messages()
                .list_jobs(&filter, 16, self.model.now.wall);
            listed.extend(page.into_iter().map(|(key, _)| key));
            filter.before = end;
            if end.is_none() {
                return same("listing", listed, self.model.listing(&filter.project, false));
            }
        }
    }

    fn compare_record(&self, id: JobId) -> Result<(), String> {
        let (tables, expected) = (self.machine.messages(), &self.model.records[&id]);
        if expected.is_on_disk {
            return self.compare_on_disk(id);
        }
        if expected.is_packed {
            let is_found = matches!(
                tables.locate_job(id, self.model.now.wall),
                Some(Located::Legacy(..))
            );
            return same("a packed job is found", is_found, self.model.job(id).is_some());
        }
        let mut view = tables.job_view(id, self.model.now.wall);
        if let Some(view) = &mut view {
            view.record
                .join_attempts(self.attempts.get(&id).cloned().unwrap_or_default());
            let log = view.record.values()[2].filter(|_| expected.log.is_some());
            let mut spec = view.record.details.take().map(|details| details.spec);
            spec.iter_mut()
                .for_each(|spec| drop(std::mem::take(&mut spec.waits)));
            self.compare_waits(id)?;
            same("what the sender asked for", &spec, &expected.spec)?;
            let lane = value_lane(id.slot());
            let offsets = [view.record.progress.take(), view.record.result.take()];
            let sizes = [expected.progress, expected.result].map(|it| it.map_or(0, |block| block.bytes));
            same(
                "sizes of values",
                std::mem::take(&mut view.record.value_bytes),
                sizes,
            )?;
            let frames =
                offsets.map(|it| it.and_then(|offset| self.values.get(&Position { lane, offset }).copied()));
            same(
                "progress and result",
                frames,
                [expected.progress, expected.result],
            )?;
            let frame = log.and_then(|offset| self.values.get(&Position { lane, offset }).copied());
            same("log", frame, expected.log)?;
            let sleep = *view.record.sleep.take().unwrap_or_default();
            let block = |Signal { frame: offset, .. }| self.values.get(&Position { lane, offset }).copied();
            let sleeper = Sleeper {
                sleeps: sleep.sleeps,
                receives: sleep.saved_receives,
                signal: sleep.signal.and_then(block),
                unseen: sleep.unseen.and_then(block),
            };
            same("sleep", sleeper, expected.sleep)?;
            let signals = sleep.signal.into_iter().chain(sleep.unseen).map(|it| it.frame);
            for offset in offsets.into_iter().flatten().chain(signals).chain(log) {
                let is_kept = self
                    .machine
                    .payload_span(lane)
                    .is_some_and(|(head, _)| head <= offset)
                    || self.machine.pins().any(|pin| pin == (lane, offset));
                same("a value is kept", is_kept, true)?;
            }
        }
        same("job", view.map(|it| (it.state, it.record)), self.model.view(id))?;
        let row = &expected.row;
        let found = row
            .position
            .and_then(|position| tables.job_id_at(row.queue, position));
        same("job of a message", found, row.end.is_none().then_some(id))
    }

    fn compare_workflows(&self) -> Result<(), String> {
        let (tables, model, now) = (self.machine.messages(), &self.model, self.model.now.wall);
        same(
            "records",
            tables.record_count() + tables.dormant_jobs(),
            model.records.values().filter(|it| !it.is_packed).count() + model.workflows.len(),
        )?;
        same(
            "round needed",
            tables.needs_workflow_round(now),
            model.is_overdue(),
        )?;
        let parked = model
            .workflows
            .values()
            .filter(|it| it.state == WorkflowState::Parked);
        same("parked workflows", tables.parked_workflows(), parked.count())?;
        for &id in model.workflows.keys() {
            same("workflow", tables.workflow(id, now), model.workflow(id))?;
            for (step, _) in (0..).zip(model.workflow(id).into_iter().flat_map(|it| &it.steps)) {
                let jobs: Vec<_> = model.members(id, step).into_iter().map(|(job, _)| job).collect();
                let listed: Vec<_> = tables.step_jobs(id, step, 0, now).map(|job| job.id).collect();
                same("jobs of a step", &listed, &jobs)?;
                let mut counts = [0; 7];
                for (state, _) in jobs.iter().filter_map(|job| model.view(*job)) {
                    counts[state as usize] += 1;
                }
                // A purged job that waited for its step counts as waiting until the trim.
                if jobs.iter().all(|job| model.records[job].unswept.is_none()) {
                    same("counts of a step", tables.step_counts(id, step, now), counts)?;
                }
            }
        }
        Ok(())
    }

    fn compare_jobs(&self, queue: &Queue) -> Result<(), String> {
        let (id, tables, model) = (queue.queue_id(), self.machine.messages(), &self.model);
        same("job state", tables.control_state(id), model.control_state(queue))?;
        let top = model.top_priority(queue);
        same("receivable", tables.is_receivable(id), top.is_some())?;
        same("top priority", tables.top_priority(id), top)?;
        let times = model
            .of(queue)
            .filter_map(|it| it.release_time().or_else(|| it.expiry_time()));
        same("next due", tables.next_due_in(id), times.min())?;
        let (mut due, mut scheduled, mut by_priority) = (Vec::new(), 0, BTreeMap::new());
        for message in model.of(queue) {
            due.extend(message.release_time().map(|time| (time, message.position)));
            scheduled += u64::from(message.is_scheduled());
            *by_priority.entry(message.priority()).or_insert(0) += 1;
            if let Some(tag) = message.job.tag {
                // Messages with one unique key have one id if they are sent in the same millisecond.
                let found = tables.find_tag(id, tag).and_then(|at| model.find(queue, at));
                same("id", found.and_then(|at| model.messages[at].job.tag), Some(tag))?;
            }
        }
        due.sort_unstable();
        let first = due.iter().take(5).filter(|(time, _)| *time <= model.now.wall);
        same(
            "due",
            tables.messages_due(id, model.now.wall, 5),
            first.map(|it| it.1).collect(),
        )?;
        same("scheduled", tables.scheduled(id), scheduled)?;
        let counts = tables
            .priority_counts(id)
            .into_iter()
            .map(|(priority, counts)| (priority, counts.total()));
        same(
            "priorities",
            counts.filter(|it| it.1 > 0).collect(),
            by_priority.split_off(&1),
        )
    }

    fn compare_queue(&self, queue: &Queue) -> Result<(), String> {
        let (id, tables, model) = (queue.queue_id(), self.machine.messages(), &self.model);
        let mut actual: Vec<_> = tables
            .lanes_by_age(id, None)
            .flat_map(|(lane, _)| tables.messages_from(Position::start_of(lane)))
            .map(|it| {
                (
                    it.position,
                    it.state(),
                    it.receive_count(),
                    it.last_error(),
                    it.age(),
                )
            })
            .collect();
        let mut expected: Vec<_> = model
            .of(queue)
            .map(|it| {
                (
                    it.position,
                    it.state,
                    it.receives,
                    it.last_error.as_deref(),
                    it.age,
                )
            })
            .collect();
        actual.sort_by_key(|message| message.0);
        expected.sort_by_key(|message| message.0);
        for at in 0..actual.len().max(expected.len()) {
            same("message", actual.get(at), expected.get(at))?;
        }
        let mut by_state = [0; 4];
        for message in model.of(queue) {
            by_state[match message.state {
                DeliveryState::Visible => 0,
                DeliveryState::InFlight(_) => 1,
                DeliveryState::Delayed(_) => 2,
                _ => 3,
            }] += 1;
        }
        let counts = tables.counts(id);
        same(
            "counts",
            [counts.visible, counts.in_flight, counts.delayed, counts.moving],
            by_state,
        )?;
        if let Some(redrive) = model.redrives.get(&id) {
            let counts = tables
                .redrive(id, redrive.task.id)
                .map(|(_, progress)| progress.counts);
            same("redrive", counts, Some(redrive.counts))?;
        }
        for (lane, _) in tables.lanes_by_age(id, None) {
            let row = tables.parking(lane).map(|row| (&row.parked, &row.correction));
            same(
                "parking",
                row,
                model
                    .stops
                    .get(&lane)
                    .map(|stop| (&stop.parked, &stop.correction)),
            )?;
        }
        same(
            "dead letters due",
            tables.has_dead_letters_due(id),
            model.has_dead_letters_due(queue),
        )
    }
}

fn transaction_of(prepare: Option<BundleId>, parts: &[MessagePart]) -> Command {
    let (bundle, contexts) = (Bundle::default(), Vec::new());
    let lanes = match prepare {
        None => LaneWork::Whole(WithNacks {
            command: bundle,
            contexts,
        }),
        Some(id) => {
            let command = PrepareBundle {
                id,
                decider: PartitionId(0),
                bundle,
                payload: Default::default(),
                keys: Vec::new(),
            };
            LaneWork::Prepare(WithNacks { command, contexts })
        }
    };
    let transaction = Box::new(Transaction {
        lanes,
        state: StatePart::default(),
        frames: Block::default(),
    });
    Command::State(StateCommand::TransactMessages(transaction, parts.to_vec()))
}

/// Where the engine has put the new messages.
fn stored_by(outcome: &Outcome) -> Choices {
    let mut choices = Choices::default();
    for change in &outcome.changes {
        if let StoreChange::Stored {
            lane,
            offset_first,
            count,
            ..
        } = *change
            && lane != value_lane(lane.slot())
            && JobLists::base_of(lane).is_none()
        {
            let offsets = (0..count).map(|at| offset_first.plus(at.into()));
            choices
                .stored
                .extend(offsets.map(|offset| Position { lane, offset }));
        }
    }
    choices
}

pub(super) fn same<T: Debug + PartialEq>(what: &str, engine: T, model: T) -> Result<(), String> {
    if engine == model {
        return Ok(());
    }
    Err(format!("{what}: the engine has {engine:?}, the model {model:?}"))
}
