//! Keeping a job's record in step with its message.

use crate::command::Block;
use crate::ids::{MessageId, QueueId, Slot};
use crate::messages::controls::{ControlOp, Controls};
use crate::messages::forms::{receive_op, settle_op};
use crate::messages::jobs::{
    Bond, JobDetails, JobEnd, JobId, JobOptions, JobRecord, JobStart, Keep, RECORDS_MAX,
};
use crate::messages::workflows::Phase;
use crate::messages::{Delivery, Operation, Position, Rejection, uuid_v7};
use crate::partition::messages::{Engine, MessageTables};
use crate::reply::Effect;
use crate::time::WallTime;

impl JobEnd {
    /// How a job ends whose message the operation deletes.
    pub(crate) fn of(operation: &Operation) -> Self {
        if matches!(operation, Operation::Control(ControlOp::SettleExpired(_))) {
            return Self::Expired;
        }
        match operation {
            Operation::Control(ControlOp::PurgeWaiting(_) | ControlOp::PurgeGroup(..)) => Self::Purged,
            Operation::Receive(_)
            | Operation::Expire(_)
            | Operation::Control(receive_op!() | ControlOp::Expire | ControlOp::Retention(_)) => {
                Self::Expired
            }
            Operation::Settle(_) | Operation::Control(settle_op!(_)) => Self::Succeeded,
            Operation::Send(_)
            | Operation::Purge
            | Operation::DeadLetter { .. }
            | Operation::Hold { .. }
            | Operation::HoldV2 { .. }
            | Operation::HoldDeadLetters { .. }
            | Operation::Import(_)
            | Operation::ImportUnexpired(_)
            | Operation::FinishBatch(_)
            | Operation::Transfer(_)
            | Operation::Intervene(_)
            | Operation::Control(_) => Self::Cancelled,
        }
    }
}

impl MessageTables {
    pub(super) fn chosen_id(&self, queue: QueueId, slot: Slot, keep: &Keep) -> Option<JobId> {
        let chosen = keep.options()?.spec.chosen_id?;
        Some(JobId::of_chosen(&self.queues.get(&queue)?.queue.project, chosen).in_slot(slot))
    }
}

impl Engine<'_> {
    pub(crate) fn check_record_room(&self, added: usize) -> Result<(), Rejection> {
        if added > 0 && self.tables.record_count() + added > RECORDS_MAX * self.tables.limit_factor() {
            return Err(Rejection::RecordsFull);
        }
        Ok(())
    }

    /// The record of a message that is being sent, without its place.
    pub(crate) fn new_record(&self, queue: QueueId, sent: WallTime, seed: u128) -> JobRecord {
        let row = &self.tables.queues[&queue].queue;
        JobRecord {
            queue,
            project: row.project.as_str().into(),
            queue_name: row.name.as_str().into(),
            message: MessageId(uuid_v7(sent, seed)),
            sent,
            keep_seconds: 0,
            position: None,
            end: None,
            attempts: 0,
            error: None,
            progress: None,
            result: None,
            value_bytes: [0; 2],
            member: None,
            details: None,
            start: JobStart::default(),
            stored_attempts: None,
            sleep: None,
        }
    }

    /// Stores the arguments of a new job, which is ready at `ready`.
    pub(crate) fn new_details(
        &mut self,
        slot: Slot,
        options: &JobOptions,
        ready: WallTime,
    ) -> Box<JobDetails> {
        Box::new(JobDetails {
            spec: options.spec.clone(),
            arguments: self.values().store(slot, options.arguments),
            argument_bytes: options.arguments.bytes,
            ready,
            waited_us: 0,
            attempts: Vec::new(),
        })
    }

    /// When the job with this chosen id was sent, if it still has its record.
    pub(crate) fn sent_before(&self, queue: QueueId, slot: Slot, keep: &Keep) -> Option<WallTime> {
        if let Keep::Repeated(sent) = keep {
            return Some(*sent);
        }
        let (id, now) = (self.tables.chosen_id(queue, slot, keep)?, self.now.wall);
        let packed = || {
            self.tables
                .live_legacy_job(id, now)
                .map(|packed| packed.job.sent())
        };
        self.tables
            .live_record(id, now)
            .map(|record| record.sent)
            .or_else(packed)
    }

    /// Makes a new message a job, if `keep` says so. A replacement has the id of the message that it
    /// replaces, so it starts that job again.
    pub(crate) fn keep_job(&mut self, position: Position, row: &Controls, seed: u128, keep: &Keep) {
        let Some(keep_seconds) = keep.seconds() else {
            return;
        };
        let (queue, slot) = (self.tables.lanes[&position.lane].queue, position.lane.slot());
        let mut record = JobRecord {
            keep_seconds,
            position: Some(position),
            ..self.new_record(queue, row.sent, seed)
        };
        let chosen = self.tables.chosen_id(queue, slot, keep);
        let id = chosen.unwrap_or_else(|| JobId::of(slot, queue, record.message));
        let old = self.tables.stored_job(id);
        let family = old.as_ref().and_then(|old| old.family_of_replacement(&record));
        match old.map(|old| old.member) {
            Some(Some(_)) => return,
            Some(None) => self.remove_record(id),
            None => self.remove_legacy_job(id),
        }
        self.remove_lists(id);
        record.details = keep
            .options()
            .map(|options| self.new_details(slot, options, row.due));
        if let Some(details) = &mut record.details {
            details.spec.family = family;
        }
        self.insert_record(id, record);
    }

    /// Records that a job's message has left its queue, or that its dead letter has.
    pub(crate) fn end_job(&mut self, id: JobId, end: JobEnd, last: Option<Delivery>) {
        let record = self.tables.stored_job(id).expect("the caller checked the record");
        let now = self.now.wall;
        let workflow = record
            .member
            .map(|member| &self.tables.workflows[&member.workflow]);
        let parks = end == JobEnd::DeadLettered && workflow.is_some_and(|workflow| workflow.plan.parks);
        let ends_child = record.end.is_none() && record.holder().is_some();
        if record.end.is_none() {
            self.effects.push(Effect::Ended(id.0));
        }
        self.edit_ending(id, |record| {
            record.position = None;
            record.start = JobStart::default();
            record.end_sleep();
            if record.end.is_none() {
                record.end = Some((now, end));
                record.add_attempts(last.as_ref());
                match &mut record.details {
                    Some(details) => details.end_with_job(now, end),
                    None => drop(record.error.take_if(|_| end == JobEnd::Succeeded)),
                }
            }
            if let Some(member) = &mut record.member {
                member.phase = match member.phase {
                    counted @ (Phase::Succeeded | Phase::Failed) => counted,
                    Phase::Started if end == JobEnd::Succeeded => Phase::Succeeded,
                    Phase::Started | Phase::Parked if parks => Phase::Parked,
                    Phase::Held(_) | Phase::Started | Phase::Parked => Phase::Failed,
                };
            }
        });
        if ends_child {
            self.note_child_end(id);
        }
    }

    /// Ends a job whose message is in a purged or deleted queue.
    pub(crate) fn end_retired_job(&mut self, id: JobId, position: Position) {
        let (end, last) = (self.tables.retired_end(position), self.tables.record(position));
        self.end_job(id, end, last.cloned());
    }

    /// Lets a job outlive its message, which the caller replaces with a copy before it calls
    /// [`Self::resume_job`].
    pub(crate) fn detach_job(&mut self, position: Position, to: QueueId) -> Option<JobId> {
        let id = self.tables.job_id(position)?;
        if self.tables.live_record(id, self.now.wall)?.queue != to {
            return None;
        }
        let last = self.tables.record(position).cloned();
        self.edit_record(id, |record| {
            record.position = None;
            record.start = JobStart::default();
            record.end_sleep();
            record.add_attempts(last.as_ref().filter(|_| record.end.is_none()));
        });
        Some(id)
    }

    /// Gives a job a message in its own queue again.
    pub(crate) fn resume_job(&mut self, id: Option<JobId>, position: Position) {
        let Some(id) = id else { return };
        let (now, notes_replays) = (self.now.wall, self.tables.keeps_jobs);
        self.edit_record(id, |record| {
            if record.end.is_some() {
                record.set_bond(Bond::Replayed);
                if let Some(details) = record.details.as_mut().filter(|_| notes_replays) {
                    details.spec.replayed = Some(now);
                }
            }
            (record.position, record.end) = (Some(position), None);
            if let Some(details) = &mut record.details {
                details.ready = now;
            }
            if let Some(member) = record.member.as_mut().filter(|it| it.phase == Phase::Parked) {
                member.phase = Phase::Started;
            }
        });
    }

    pub(crate) fn link_dead_letter(&mut self, id: Option<JobId>, position: Position) {
        if let Some(id) = id {
            self.edit_record(id, |record| record.position = Some(position));
        }
    }

    pub(crate) fn store_value(&mut self, id: JobId, block: Block, is_result: bool) {
        // A request may name a receipt twice.
        if is_result && self.tables.job_record(id).is_some_and(|it| it.result.is_some()) {
            return;
        }
        let (offset, mut old) = (self.values().store(id.slot(), block), None);
        self.edit_record(id, |record| {
            let value = if is_result {
                &mut record.result
            } else {
                &mut record.progress
            };
            old = value.replace(offset);
            record.value_bytes[usize::from(is_result)] = block.bytes;
        });
        if !is_result {
            self.effects.push(Effect::JobChanged(id.0));
        }
        if let Some(old) = old {
            self.values().release(id.slot(), old);
        }
    }
}
