//! Job controls in a partition: due times, unique keys, expiry and per-key limits.
//!
//! **Invariants.** Every message of a scheduled lane has a record in the state `SCHEDULED`, and no other
//! message has. A [`Job`] row exists only as long as its message. At most two messages have one unique key,
//! and then exactly one `follows`.

mod expiry;
pub(super) mod index;
pub(super) mod keys;
pub(super) mod query;
mod requeue;
mod send;
mod supersede;

use std::ops::{Range, RangeInclusive};

use super::{Engine, MessageTables};
use crate::ids::{Offset, QueueId, Slot};
use crate::messages::jobs::{Grant, Job, JobOperation, JobQueue, NOT_DUE, SCHEDULED, SlotKey};
use crate::messages::{MessageKey, MessageReply, Position, Queue, Rejection};

impl Engine<'_> {
    pub(super) fn run_job(
        &mut self,
        queue: QueueId,
        operation: JobOperation,
    ) -> Result<MessageReply, Rejection> {
        match operation {
            JobOperation::Send(send, items) => {
                return self.send_jobs(queue, send, &items, &[]).map(MessageReply::Sent);
            }
            JobOperation::SendKept(send, items, keeps) => {
                return self
                    .send_jobs(queue, send, &items, &keeps)
                    .map(MessageReply::Sent);
            }
            JobOperation::Report(settle, values) => return Ok(self.report(queue, &settle, &values)),
            JobOperation::SettleExpired(settle) => return Ok(self.settle(queue, &settle)),
            JobOperation::Receive(receive, grant) => {
                return self
                    .receive(queue, receive, Some(grant))
                    .map(MessageReply::Received);
            }
            JobOperation::Requeue(copies) => {
                let results = copies.into_iter().map(|copy| self.requeue(queue, copy));
                return Ok(MessageReply::Changed(results.collect()));
            }
            JobOperation::Cancel(position) => {
                return Ok(MessageReply::Changed(vec![self.cancel(queue, position)]));
            }
            JobOperation::Import(import, reject_expired, keys) => {
                return self
                    .import(queue, import, reject_expired, &keys)
                    .map(MessageReply::Imported);
            }
            JobOperation::Transfer(transfers, keys) => return self.transfer(queue, &transfers, &keys),
            JobOperation::Fence(token) => {
                let state = self.job_queue_mut(queue);
                state.fence = state.fence.max(token);
            }
            JobOperation::Expire => self.expire_jobs(queue),
            JobOperation::Supersede => self.supersede(queue),
            JobOperation::Retention(prefixes) => self.expire_counted(queue, &prefixes),
            JobOperation::ForgetSource(source) => {
                let hash = send::source_hash(source);
                self.remove_sources(keys_of(queue, hash..=hash));
            }
        }
        Ok(MessageReply::Done)
    }

    pub(super) fn job_queue_mut(&mut self, queue: QueueId) -> &mut JobQueue {
        self.touch(MessageKey::JobQueue(queue));
        self.tables.job_queues.entry(queue).or_default()
    }

    /// Gives the messages from `first` on their job controls. `is_moved`: their ids cannot lead to them.
    pub(super) fn add_jobs(&mut self, first: Position, jobs: &[Job], is_moved: bool) {
        let lane = &self.tables.lanes[&first.lane];
        let (queue, is_scheduled) = (lane.queue, lane.name.is_scheduled());
        let positions: Vec<_> = std::iter::successors(Some(first), |at| Some(at.successor()))
            .take(jobs.len())
            .collect();
        if is_scheduled {
            let mut each = jobs.iter();
            self.edit_messages(&positions, |_, record| {
                let job = each.next().expect("one per position");
                (record.state, record.nonce) = (SCHEDULED, job.tag);
                record.first_received = if job.follows { NOT_DUE } else { job.due };
            });
        }
        for (position, job) in positions.into_iter().zip(jobs) {
            if job.unique.is_some() || job.ttl_ms.is_some() || is_moved && !is_scheduled {
                let check = job.expires().filter(|_| !is_scheduled);
                self.put_job(position, Job { check, ..*job });
            } else if is_scheduled {
                self.tables
                    .index
                    .queue_mut(queue)
                    .jobs
                    .ids
                    .insert((job.tag, position));
            }
        }
    }

    fn put_job(&mut self, position: Position, job: Job) {
        self.touch(MessageKey::Job(position));
        let queue = self.tables.lanes[&position.lane].queue;
        if let Some(old) = self.tables.jobs.insert(position, job) {
            self.tables.index.set_job(queue, position, &old, false);
        }
        self.tables.index.set_job(queue, position, &job, true);
        if let Some(key) = job.unique {
            self.tables.classify_successor(queue, key);
        }
    }

    /// Removes a row without freeing its unique key, which the caller passes on.
    fn take_job(&mut self, position: Position) -> Option<Job> {
        let job = *self.tables.jobs.get(&position)?;
        let queue = self.tables.lanes[&position.lane].queue;
        self.tables.index.set_job(queue, position, &job, false);
        self.remove_row(MessageKey::Job(position));
        if let Some(key) = job.unique {
            self.tables.classify_successor(queue, key);
        }
        Some(job)
    }

    /// Removes the rows of messages that are gone, and ends their jobs.
    pub(super) fn forget_jobs(&mut self, first: Position, end: Offset) {
        let range: Range<Position> = first..Position { offset: end, ..first };
        while let Some((_, &id)) = self.tables.index.records.by_position.range(range.clone()).next() {
            self.end_job(id, self.job_end, None);
        }
        while let Some((&position, _)) = self.tables.jobs.range(range.clone()).next() {
            let key = self.take_job(position).and_then(|job| job.unique);
            let queue = self.tables.lanes[&position.lane].queue;
            self.freed_keys.extend(key.map(|key| (queue, key)));
        }
    }

    /// Lets the successors of the messages that this command removed become due.
    pub(super) fn release_successors(&mut self) {
        for (queue, key) in std::mem::take(&mut self.freed_keys) {
            if let [(position, job)] = self.tables.holders(queue, key)[..]
                && job.follows
            {
                let due = job.due.max(self.now.wall);
                self.put_job(
                    position,
                    Job {
                        due,
                        follows: false,
                        ..job
                    },
                );
                self.edit_messages(&[position], |_, record| record.first_received = due);
            }
        }
    }

    /// Removes the rows of a deleted queue that belong to no lane.
    pub(super) fn delete_job_rows(&mut self, queue: QueueId) {
        self.clear_key_rates(queue);
        self.remove_sources(keys_of(queue, 0..=u64::MAX));
        if self.tables.job_queues.contains_key(&queue) {
            self.remove_row(MessageKey::JobQueue(queue));
        }
    }

    fn remove_sources(&mut self, keys: RangeInclusive<SlotKey>) {
        while let Some((&key, _)) = self.tables.sources.range(keys.clone()).next() {
            self.remove_row(MessageKey::Source(key));
        }
    }
}

impl MessageTables {
    /// Rejects a receive that the queue's current limits and dispatcher did not allow.
    pub(super) fn check_grant(&self, queue: &Queue, grant: Option<Grant>) -> Result<(), Rejection> {
        let is_valid = grant.map_or_else(
            || !queue.needs_grants(),
            |grant| {
                let fence = self.job_queue(queue.queue_id()).fence;
                grant.version >= queue.version && grant.token.is_none_or(|token| token >= fence)
            },
        );
        is_valid.then_some(()).ok_or(Rejection::Outdated)
    }

    /// The messages that have a unique key.
    pub(super) fn holders(&self, queue: QueueId, key: u128) -> Vec<(Position, Job)> {
        let unique = self.index.queues[&queue]
            .jobs
            .unique
            .range((key, Position::MIN)..);
        let holders = unique.take_while(|(other, _)| *other == key);
        holders.map(|(_, at)| (*at, self.jobs[at])).collect()
    }
}

fn keys_of(queue: QueueId, hashes: RangeInclusive<u64>) -> RangeInclusive<SlotKey> {
    let key = |hash, slot| SlotKey {
        queue,
        hash,
        slot: Slot(slot),
    };
    key(*hashes.start(), 0)..=key(*hashes.end(), u16::MAX)
}
