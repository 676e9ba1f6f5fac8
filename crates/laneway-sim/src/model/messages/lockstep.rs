//! Runs the engine and the model side by side.

use std::collections::BTreeMap;
use std::fmt::Debug;

use laneway_core::command::{Command, DeleteQueue};
use laneway_core::ids::PartitionId;
use laneway_core::internal::jobs::JobOperation;
use laneway_core::messages::{DeliveryState, MessageCommand, MessageReply, Operation, Position, Queue};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::reply::{Outcome, Reply, StoreChange};
use laneway_core::slots::Split;
use laneway_core::time::Stamps;

use super::{Choices, MessageModel};

/// A partition whose message-queue commands are checked against the model. Errors describe a difference.
#[derive(Debug)]
pub struct Lockstep {
    /// The engine. A test may replace it with a copy restored from a checkpoint.
    pub machine: PartitionMachine,
    model: MessageModel,
}

impl Lockstep {
    pub fn new(partition: PartitionId) -> Self {
        Self {
            machine: PartitionMachine::new(partition, Limits::default()),
            model: MessageModel::default(),
        }
    }

    pub fn begin_entry(&mut self, stamps: Stamps) {
        self.machine.begin_entry(stamps);
        self.model.pass_time(self.machine.stamps());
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
        Ok(Self { machine, model })
    }

    /// Applies the command to both, and returns the reply that they agree on.
    pub fn apply(&mut self, command: &MessageCommand) -> Result<MessageReply, String> {
        let outcome = self.machine.apply(Command::Messages(command.clone()));
        self.model.choices = self.choices(command, &outcome);
        let reply = self.model.apply(command.clone());
        self.model.release_successors();
        self.model.update_parking();
        if let Some(objection) = self.model.objections.drain(..).next() {
            return Err(objection);
        }
        same("extra messages stored", self.model.choices.stored.len(), 0)?;
        same("reply", outcome.reply, Reply::Messages(reply.clone()))?;
        Ok(reply)
    }

    fn choices(&self, command: &MessageCommand, outcome: &Outcome) -> Choices {
        let mut choices = Choices::default();
        for change in &outcome.changes {
            if let StoreChange::Stored {
                lane,
                offset_first,
                count,
                ..
            } = *change
            {
                let offsets = (0..count).map(|at| offset_first.plus(at.into()));
                choices
                    .stored
                    .extend(offsets.map(|offset| Position { lane, offset }));
            }
        }
        if let MessageCommand::Queue {
            queue,
            operation: Operation::Receive(_) | Operation::Job(JobOperation::Receive(..)),
            ..
        } = command
            && let Reply::Messages(MessageReply::Received(received)) = &outcome.reply
        {
            choices
                .received
                .extend(received.messages.iter().map(|leased| leased.receipt.position));
            for message in self.model.messages.iter().filter(|it| it.queue == *queue) {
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
        queues
            .into_iter()
            .try_for_each(|queue| self.compare_queue(queue).and_then(|()| self.compare_jobs(queue)))
    }

    fn compare_jobs(&self, queue: &Queue) -> Result<(), String> {
        let (id, tables, model) = (queue.queue_id(), self.machine.messages(), &self.model);
        same("job state", tables.job_queue(id), model.job_queue(queue))?;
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

fn same<T: Debug + PartialEq>(what: &str, engine: T, model: T) -> Result<(), String> {
    if engine == model {
        return Ok(());
    }
    Err(format!("{what}: the engine has {engine:?}, the model {model:?}"))
}
