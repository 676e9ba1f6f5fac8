//! The records of jobs. Every rule that removes a message says how that ends its job.

use laneway_core::command::Block;
use laneway_core::ids::{MessageId, QueueId};
use laneway_core::messages::DeliveryState::{self, Delayed, Held, Visible};
use laneway_core::messages::controls::REASON_EXPIRED;
use laneway_core::messages::jobs::{
    Bond, DeleteRecords, EditedReplay, JobEnd, JobId, JobRecord, JobSpec, JobStart, JobState,
    KEEP_SECONDS_DEFAULT, NewLog, RecordKind, RestoredJob,
};
use laneway_core::messages::workflows::{Phase, WorkflowId, WorkflowRefusal, WorkflowReply};
use laneway_core::messages::{
    MessageReply, Position, Queue, ReceiptError, Rejection, Settle, SettleAction, uuid_v7,
};
use laneway_core::parking::MessageAction;
use laneway_core::time::WallTime;

use super::lists::Lists;
use super::sleep::Sleeper;
use super::waits::Waits;
use super::{Message, MessageModel};

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// Without the offsets of the values, which are the engine's choice.
    pub(super) row: JobRecord,
    pub(super) progress: Option<Block>,
    pub(super) result: Option<Block>,
    pub(super) log: Option<Block>,
    /// The purged or deleted queue that had its message. The job ends with the next trim.
    pub(super) unswept: Option<QueueId>,
    pub(super) spec: Option<JobSpec>,
    pub(super) is_packed: bool,
    /// It is in a record pack, where only the leader can see it.
    pub(super) is_on_disk: bool,
    /// That of its workflow, once it is packed.
    pub(super) expires: Option<WallTime>,
    pub(super) sleep: Sleeper,
    pub(super) lists: Lists,
    pub(super) waits: Waits,
}

impl Record {
    pub(super) fn new(queue: &Queue, position: Position, sent: WallTime, seed: u128) -> Self {
        Self {
            row: JobRecord {
                queue: queue.queue_id(),
                project: queue.project.as_str().into(),
                queue_name: queue.name.as_str().into(),
                message: MessageId(uuid_v7(sent, seed)),
                sent,
                keep_seconds: 0,
                position: Some(position),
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
            },
            progress: None,
            result: None,
            log: None,
            unswept: None,
            spec: None,
            is_packed: false,
            is_on_disk: false,
            expires: None,
            sleep: Sleeper::default(),
            lists: Lists::default(),
            waits: Waits::new(),
        }
    }

    pub(super) fn phase(&self) -> Option<Phase> {
        self.row.member.map(|member| member.phase)
    }

    pub(super) fn set_phase(&mut self, phase: Phase) {
        if let Some(member) = &mut self.row.member {
            member.phase = phase;
        }
    }

    /// The receives of a dead letter are no attempts.
    fn count_attempts(&mut self, message: &Message) {
        if self.row.end.is_none() {
            self.row.attempts += message.receives;
            let is_news = |error: &&str| self.spec.is_none() || *error == REASON_EXPIRED;
            let error = message.last_error.as_deref().filter(is_news).map(Box::from);
            self.row.error = error.or_else(|| self.row.error.take());
        }
    }
}

impl MessageModel {
    pub(super) fn keep_job(&mut self, mut record: Record, keep_seconds: u32) {
        let row = &mut record.row;
        row.keep_seconds = keep_seconds;
        let slot = row.position.expect("a new job has a message").lane.slot();
        let id = match record.spec.as_ref().and_then(|spec| spec.chosen_id) {
            Some(chosen) => JobId::of_chosen(&row.project, chosen).in_slot(slot),
            None => JobId::of(slot, row.queue, row.message),
        };
        record.replace(self.records.get(&id));
        self.records.insert(id, record);
    }

    /// Only a dead letter without a record gets one, and only under a free id of its slot.
    pub(super) fn restore_job(&mut self, holder: &Queue, job: RestoredJob) {
        let (Some(at), Some(queue)) = (self.find(holder, job.dead_letter), self.queues.get(&job.queue))
        else {
            return;
        };
        let old = self.job_at(job.dead_letter).unwrap_or(job.id);
        let lane = &self.messages[at].group;
        if lane.source.is_none()
            || lane.slot != job.id.slot()
            || self.job(old).is_some()
            || self.job(job.id).is_some()
        {
            return;
        }
        let mut record = Record::new(queue, job.dead_letter, job.sent, job.seed);
        record.row.keep_seconds = job.keep_seconds;
        record.row.end = Some((self.now.wall, JobEnd::DeadLettered));
        record.spec = Some(job.options.spec);
        self.records.remove(&old);
        self.records.insert(job.id, record);
    }

    pub(super) fn job_at(&self, position: Position) -> Option<JobId> {
        let mut records = self.records.iter();
        records.find_map(|(id, record)| (record.row.position == Some(position)).then_some(*id))
    }

    pub(super) fn record_mut(&mut self, id: JobId) -> &mut Record {
        self.records.get_mut(&id).expect("the caller has found the job")
    }

    pub(super) fn index_of(&self, position: Position) -> Option<usize> {
        self.messages.iter().position(|it| it.position == position)
    }

    /// Removes a message, and ends its job.
    pub(super) fn take(&mut self, at: usize, end: JobEnd) -> Message {
        let message = self.messages.remove(at);
        if let Some(id) = self.job_at(message.position) {
            self.record_mut(id).count_attempts(&message);
            self.end_job(id, end);
        }
        message
    }

    /// Only the first end counts, until a replay. A step counts a job once, but waits for one that is parked.
    fn end_job(&mut self, id: JobId, end: JobEnd) {
        let member = self.records[&id].row.member;
        let parks = member.is_some_and(|member| self.workflows[&member.workflow].plan.parks);
        let (now, is_first) = (self.now.wall, self.records[&id].row.end.is_none());
        self.ended.extend(is_first.then_some(id.0));
        let record = self.record_mut(id);
        (record.row.position, record.unswept) = (None, None);
        record.row.start = JobStart::default();
        record.sleep.receives = None;
        record.row.end.get_or_insert((now, end));
        let has_succeeded = is_first && end == JobEnd::Succeeded;
        record
            .row
            .error
            .take_if(|_| has_succeeded && record.spec.is_none());
        if !matches!(record.phase(), Some(Phase::Succeeded | Phase::Failed)) {
            record.set_phase(match end {
                _ if has_succeeded => Phase::Succeeded,
                JobEnd::DeadLettered if parks => Phase::Parked,
                _ => Phase::Failed,
            });
        }
    }

    /// A job goes on in the copy of its message if that is in its own queue and slot.
    pub(super) fn follow_copy(&mut self, from: Position, queue: QueueId, to: Position) {
        let stays = |record: &Record| record.row.queue == queue && from.lane.slot() == to.lane.slot();
        let Some(id) = self.job_at(from).filter(|id| self.job(*id).is_some_and(stays)) else {
            return;
        };
        let message = self.index_of(from).map(|at| self.messages[at].clone());
        let replayed = self.keeps_jobs.then_some(self.now.wall);
        let record = self.record_mut(id);
        record.row.start = JobStart::default();
        record.sleep.receives = None;
        message.inspect(|message| record.count_attempts(message));
        if record.row.end.is_some() {
            record.set_bond(Bond::Replayed);
            record.spec.iter_mut().for_each(|spec| spec.replayed = replayed);
        }
        (record.row.position, record.row.end, record.unswept) = (Some(to), None, None);
        if record.phase() == Some(Phase::Parked) {
            record.set_phase(Phase::Started);
        }
    }

    /// Removes all messages of a queue, and returns their number.
    pub(super) fn purge(&mut self, queue: QueueId) -> u64 {
        let purged: Vec<_> = self.messages.extract_if(.., |it| it.queue == queue).collect();
        for message in &purged {
            if let Some(id) = self.job_at(message.position) {
                let record = self.record_mut(id);
                record.count_attempts(message);
                record.unswept = Some(queue);
            }
        }
        purged.len() as u64
    }

    fn purged_end(&self, record: &Record) -> Option<JobEnd> {
        record
            .unswept
            .map(|queue| match self.queues.contains_key(&queue) {
                true => JobEnd::Purged,
                false => JobEnd::QueueDeleted,
            })
    }

    /// Ends the job if its message was purged, and returns whether it was.
    pub(super) fn sweep(&mut self, id: JobId) -> bool {
        let end = self.purged_end(&self.records[&id]);
        end.map(|end| self.end_job(id, end)).is_some()
    }

    /// Only a receipt that is live writes a value, and the first result stays.
    pub(super) fn report(
        &mut self,
        queue: &Queue,
        settle: &Settle,
        values: &[Option<Block>],
    ) -> MessageReply {
        let writers = settle.receipts.iter().map(|(receipt, _)| {
            self.check_receipt(queue, *receipt).ok()?;
            let id = self.job_at(receipt.position)?;
            self.records[&id].row.end.is_none().then_some(id)
        });
        let writers: Vec<_> = writers.collect();
        let reply = self.settle(queue, settle, JobEnd::Succeeded);
        let MessageReply::Settled { results, .. } = &reply else {
            return reply;
        };
        for (at, value) in values.iter().enumerate() {
            if let (Some(id), Some(_), Ok(())) = (writers[at], value, results[at]) {
                let record = self.record_mut(id);
                match settle.receipts[at].1 {
                    SettleAction::Ack => record.result = record.result.or(*value),
                    _ => record.progress = *value,
                }
            }
        }
        reply
    }

    /// Only a live receipt writes a log, and only over the frame that it has read.
    pub(super) fn store_logs(&mut self, queue: &Queue, logs: &[NewLog]) -> MessageReply {
        let results = logs.iter().map(|log| {
            self.check_receipt(queue, log.receipt)?;
            let id = self.job_at(log.receipt.position);
            let id = id.filter(|id| self.records[id].row.end.is_none());
            let id = id.filter(|id| self.choices.arguments.get(id) == Some(&log.replaces));
            let id = id.ok_or(ReceiptError::Superseded)?;
            self.choices.arguments.remove(&id);
            self.record_mut(id).log = Some(log.block);
            Ok(())
        });
        MessageReply::Settled {
            results: results.collect(),
            dead_letters_due: false,
        }
    }

    pub(super) fn cancel_job(&mut self, id: JobId) -> Result<WorkflowReply, Rejection> {
        let record = self.job(id).filter(|record| !record.is_on_disk);
        let Some(JobRecord { end, position, .. }) = record.map(|record| record.row.clone()) else {
            return Ok(WorkflowReply::Refused(WorkflowRefusal::NotFound));
        };
        if matches!(end, Some((_, JobEnd::Succeeded))) {
            return Ok(WorkflowReply::Refused(WorkflowRefusal::Succeeded));
        }
        self.sweep(id);
        if let Some(at) = position.and_then(|position| self.index_of(position)) {
            let message = &self.messages[at];
            if matches!(message.state, Held | DeliveryState::PREPARED) {
                return Err(Rejection::KeyPending);
            }
            let (queue, position) = (self.queues[&message.queue].clone(), message.position);
            self.intervene_at(&queue, position, MessageAction::Delete);
            self.record_mut(id).row.end = Some((self.now.wall, JobEnd::Cancelled));
        }
        Ok(WorkflowReply::Cancelled)
    }

    /// Deletes what a reader sees as having ended long enough ago. A workflow's jobs go only with it.
    pub(super) fn delete_records(&mut self, command: &DeleteRecords) {
        let now = self.now.wall;
        let is_old = |ended: WallTime| ended.plus_seconds(command.age_seconds.into()) <= now;
        for &id in &command.ids {
            let (job, workflow) = (JobId(id), WorkflowId(id));
            match command.kind {
                RecordKind::Job => {
                    let has_message = |it: &Record| it.row.position.is_some() && it.unswept.is_none();
                    let row = self
                        .view(job)
                        .filter(|_| self.records[&job].holder().is_none())
                        .filter(|_| !(self.keeps_jobs && has_message(&self.records[&job])))
                        .map(|(_, row)| row)
                        .filter(|row| row.member.is_none() && !self.records[&job].is_on_disk);
                    if row
                        .and_then(|row| row.end)
                        .is_some_and(|(ended, _)| is_old(ended))
                    {
                        self.records.remove(&job);
                    }
                }
                RecordKind::Workflow => {
                    // One that has just expired counts as deleted, because its members are not released yet.
                    let ended = self.workflows.get(&workflow).and_then(|it| it.ended);
                    if ended.is_some_and(is_old) {
                        self.release_members(workflow, KEEP_SECONDS_DEFAULT);
                        self.workflows.remove(&workflow);
                        self.records
                            .retain(|_, it| it.row.member.is_none_or(|member| member.workflow != workflow));
                    }
                }
            }
        }
    }

    /// The jobs that still have a message outlive their workflow.
    pub(super) fn release_members(&mut self, id: WorkflowId, keep_seconds: u32) {
        for Record { row, .. } in self.records.values_mut().filter(|_| self.keeps_jobs) {
            if row.position.is_some() && row.member.take_if(|it| it.workflow == id).is_some() {
                row.keep_seconds = keep_seconds;
            }
        }
    }

    /// A job that the replay continues starts afresh, with the new arguments.
    pub(super) fn replay_edited(
        &mut self,
        queue: &Queue,
        edit: &EditedReplay,
    ) -> Result<MessageReply, Rejection> {
        let dead_job = self
            .job_at(edit.position())
            .filter(|id| self.records[id].row.end.is_some());
        let reply = self.transfer(queue, std::slice::from_ref(&edit.transfer), edit.key.as_slice())?;
        if let Some(record) = dead_job
            .map(|id| self.record_mut(id))
            .filter(|it| it.row.end.is_none())
        {
            record.progress = None;
            record.forget_children();
            record.lists = Lists::default();
            record.waits.clear();
            if let Some(spec) = &mut record.spec {
                (spec.is_truncated, record.log) = (edit.is_truncated, Some(edit.arguments));
            }
        }
        Ok(reply)
    }

    /// The record, unless it has expired.
    pub(super) fn job(&self, id: JobId) -> Option<&Record> {
        self.records.get(&id).filter(
            |record @ Record { row, expires, .. }| match (row.member, row.end) {
                _ if record.holder().is_some() => true,
                _ if self.keeps_jobs && row.position.is_some() => true,
                _ if expires.is_some() => Some(self.now.wall) < *expires,
                (Some(member), _) => self.workflow(member.workflow).is_some(),
                (None, Some((ended, _))) => self.now.wall < ended.plus_seconds(row.keep_seconds.into()),
                (None, None) => true,
            },
        )
    }

    /// What a reader sees.
    pub(super) fn view(&self, id: JobId) -> Option<(JobState, JobRecord)> {
        let (mut record, now) = (self.job(id)?.clone(), self.now.wall);
        let purged = self.purged_end(&record).map(|end| (now, end));
        record.row.end = record.row.end.or(purged);
        if let Some((_, end)) = record.row.end {
            return Some((end.state(), record.row));
        }
        let message = &self.messages[self.index_of(record.row.position?)?];
        record.count_attempts(message);
        let state = match message.state {
            Visible => JobState::Ready,
            Delayed(_) if message.release_time().is_some_and(|due| due <= now) => JobState::Ready,
            Delayed(_) => JobState::Waiting,
            _ => JobState::Running,
        };
        Some((state, record.row))
    }
}
