//! Sending messages that have job controls.

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{MessageId, Offset, QueueId};
use crate::messages::jobs::{
    JOBS_MAX, Job, JobItem, MovedKey, OnDuplicate, Once, SCHEDULED_GROUP, SlotKey, id_tag,
};
use crate::messages::{
    DEDUP_WINDOW_SECONDS, DeliveryState, MessageKey, Position, Rejection, SendBatch, SendItem, SendLane,
    Sent, uuid_v7,
};
use crate::partition::messages::Engine;
use crate::time::WallTime;

pub(super) fn source_hash(source: u128) -> u64 {
    xxh3_64(&source.to_le_bytes())
}

fn tag(sent: WallTime, seed: u128) -> u64 {
    id_tag(MessageId(uuid_v7(sent, seed)))
}

impl Engine<'_> {
    pub(super) fn send_jobs(
        &mut self,
        queue: QueueId,
        send: SendBatch,
        items: &[JobItem],
        keeps: &[Option<u32>],
    ) -> Result<Vec<Sent>, Rejection> {
        self.check_send(queue, &send)?;
        self.check_job_room(queue)?;
        self.check_record_room(keeps.iter().flatten().count())?;
        Ok(self.store_jobs(queue, send, items, keeps))
    }

    pub(in crate::partition::messages) fn check_job_room(&self, queue: QueueId) -> Result<(), Rejection> {
        let index = &self.tables.index.queues[&queue];
        if index.counts.tracked + index.jobs.rows >= JOBS_MAX {
            return Err(Rejection::JobsFull);
        }
        Ok(())
    }

    /// Stores a send that was checked. `keeps` may be empty if no item is a job.
    pub(in crate::partition::messages) fn store_jobs(
        &mut self,
        queue: QueueId,
        mut send: SendBatch,
        mut items: &[JobItem],
        keeps: &[Option<u32>],
    ) -> Vec<Sent> {
        let count: usize = send.lanes.iter().map(|lane| lane.items.len()).sum();
        assert_eq!(count, items.len(), "one job item for each item of a send");
        self.bind_key(queue, &send);
        let mut results = Vec::with_capacity(count);
        for lane in &mut send.lanes {
            let jobs = items.split_off(..lane.items.len()).expect("counted above");
            let keeps = keeps.get(results.len()..).unwrap_or_default();
            if let ([item], [job]) = (&lane.items[..], jobs)
                && item.known.is_none()
            {
                let item = *item;
                let sent = self.send_one(queue, lane, job, keeps.first().copied().flatten());
                // The row has the time of the original, which must be recent enough for it to outlast the
                // retries.
                if sent.wall.plus_seconds(DEDUP_WINDOW_SECONDS) > self.now.wall {
                    self.remember(queue, &item, sent);
                }
                results.push(sent);
            } else if let Some(first) = self.send_lane(queue, lane, &mut results) {
                let new = lane
                    .items
                    .iter()
                    .zip(jobs)
                    .filter(|(item, _)| item.known.is_none());
                let rows: Vec<_> = new.map(|(item, job)| self.new_job(queue, item, job)).collect();
                self.add_jobs(first, &rows, false);
                self.keep_jobs(first, &lane.items, jobs, keeps);
            }
        }
        results
    }

    /// Makes jobs of those new items that ask for it. The first new one is at `position`.
    fn keep_jobs(
        &mut self,
        mut position: Position,
        items: &[SendItem],
        jobs: &[JobItem],
        keeps: &[Option<u32>],
    ) {
        let all = items.iter().zip(jobs).zip(keeps);
        for ((_, job), keep) in all.filter(|((item, _), _)| item.known.is_none()) {
            if let Some(seconds) = keep {
                self.keep_job(position, (self.now.wall, job.seed), *seconds);
            }
            position = position.successor();
        }
    }

    fn new_job(&self, queue: QueueId, item: &SendItem, job: &JobItem) -> Job {
        let now = self.now.wall;
        let default_delay = self.tables.queues[&queue].queue.settings.delay_seconds;
        let after_delay = now.plus_seconds(item.delay_seconds.unwrap_or(default_delay).into());
        Job {
            tag: tag(now, job.seed),
            sent: now,
            due: job.due.map_or(after_delay, |due| due.resolve(now)),
            unique: job.unique.map(|_| job.seed),
            ttl_ms: job.ttl_ms,
            ..Job::default()
        }
    }

    /// Stores the only item of a lane, unless its source or unique key makes it a duplicate.
    fn send_one(&mut self, queue: QueueId, lane: &mut SendLane, item: &JobItem, keep: Option<u32>) -> Sent {
        let mut job = self.new_job(queue, &lane.items[0], item);
        let sent = |offset, wall, duplicate| Sent {
            offset,
            wall,
            duplicate,
        };
        if item
            .once
            .is_some_and(|once| !self.advance_source(queue, lane, once))
        {
            return sent(Offset(0), self.now.wall, true);
        }
        let holders = job
            .unique
            .map_or_else(Vec::new, |key| self.tables.holders(queue, key));
        assert!(holders.len() <= 2, "{holders:?} have one unique key");
        let mut is_replacement = false;
        if let Some(&(position, last)) = holders.iter().max_by_key(|(_, job)| job.follows) {
            if item.unique != Some(OnDuplicate::Replace) {
                return sent(position.offset, last.sent, true);
            }
            is_replacement = self.tables.idle_message(queue, position).is_ok();
            if is_replacement {
                self.take_job(position);
                self.edit_messages(&[position], |_, record| record.state = DeliveryState::Done);
                (job.tag, job.sent) = (last.tag, last.sent);
            }
            job.follows = holders.len() > usize::from(is_replacement);
        }
        if job.follows {
            SCHEDULED_GROUP.clone_into(&mut lane.group);
            lane.items[0].delay_seconds = Some(0);
        }
        let position = self.store(queue, lane).expect("the item is new");
        self.add_jobs(position, &[job], false);
        if let Some(seconds) = keep {
            self.keep_job(position, (job.sent, item.seed), seconds);
        }
        sent(position.offset, job.sent, is_replacement)
    }

    /// Returns whether the sequence number is new.
    fn advance_source(&mut self, queue: QueueId, lane: &SendLane, once: Once) -> bool {
        let key = SlotKey {
            queue,
            hash: source_hash(once.source),
            slot: lane.slot,
        };
        let is_new = self
            .tables
            .sources
            .get(&key)
            .is_none_or(|last| *last < once.sequence);
        if is_new {
            self.touch(MessageKey::Source(key));
            self.tables.sources.insert(key, once.sequence);
        }
        is_new
    }

    /// The unique key of a message that is to move into `queue`, or `Err` if another message has it there.
    pub(in crate::partition::messages) fn moved_key(
        &self,
        queue: QueueId,
        keys: &[MovedKey],
        from: Position,
    ) -> Result<Option<MovedKey>, ()> {
        let moved = keys.iter().find(|moved| moved.from == from);
        match moved {
            Some(moved) if !self.tables.holders(queue, moved.key).is_empty() => Err(()),
            moved => Ok(moved.copied()),
        }
    }

    pub(in crate::partition::messages) fn hold_key(&mut self, position: Position, moved: Option<MovedKey>) {
        let Some(MovedKey { key, sent, .. }) = moved else {
            return;
        };
        let sent = sent.unwrap_or(self.now.wall);
        let job = Job {
            tag: tag(sent, key),
            sent,
            due: self.now.wall,
            unique: Some(key),
            ..Job::default()
        };
        self.put_job(position, job);
    }
}
