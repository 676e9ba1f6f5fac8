//! Sending messages that have job controls.

use xxhash_rust::xxh3::xxh3_64;

use crate::ids::{MessageId, Offset, QueueId};
use crate::messages::controls::{
    CONTROLLED_MAX, ControlItem, Controls, MovedKey, OnDuplicate, Once, SCHEDULED_GROUP, SlotKey, id_tag,
};
use crate::messages::jobs::Keep;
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

impl ControlItem {
    /// The end of its longest wait, if the first message with its unique key was sent at `first`.
    fn latest_due(&self, first: WallTime) -> Option<WallTime> {
        let Some(OnDuplicate::ReplaceWithin(seconds)) = self.unique else {
            return None;
        };
        Some(first.plus_seconds(seconds.into()))
    }
}

impl Engine<'_> {
    pub(super) fn send_controlled(
        &mut self,
        queue: QueueId,
        send: SendBatch,
        items: &[ControlItem],
        keeps: &[Keep],
    ) -> Result<Vec<Sent>, Rejection> {
        self.check_send(queue, &send)?;
        self.check_control_room(queue)?;
        self.check_record_room(keeps.iter().filter(|keep| keep.is_job()).count())?;
        Ok(self.store_controlled(queue, send, items, keeps))
    }

    pub(in crate::partition::messages) fn check_control_room(&self, queue: QueueId) -> Result<(), Rejection> {
        let index = &self.tables.index.queues[&queue];
        if self.tables.limited_records(queue) + index.controls.rows >= CONTROLLED_MAX {
            return Err(Rejection::ControlsFull);
        }
        Ok(())
    }

    /// Stores a send that was checked. `keeps` may be empty if no item is a job.
    pub(in crate::partition::messages) fn store_controlled(
        &mut self,
        queue: QueueId,
        mut send: SendBatch,
        mut items: &[ControlItem],
        keeps: &[Keep],
    ) -> Vec<Sent> {
        let count: usize = send.lanes.iter().map(|lane| lane.items.len()).sum();
        assert_eq!(count, items.len(), "one control item for each item of a send");
        self.bind_key(queue, &send);
        let mut results = Vec::with_capacity(count);
        for lane in &mut send.lanes {
            let asked = items.split_off(..lane.items.len()).expect("counted above");
            let keeps = keeps.get(results.len()..).unwrap_or_default();
            if let ([item], [row]) = (&lane.items[..], asked)
                && item.known.is_none()
            {
                let item = *item;
                let sent = self.send_one(queue, lane, row, keeps.first().unwrap_or(&Keep::No));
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
                    .zip(asked)
                    .filter(|(item, _)| item.known.is_none());
                let rows: Vec<_> = new
                    .map(|(item, row)| self.new_controls(queue, item, row))
                    .collect();
                self.add_controls(first, &rows, false);
                self.keep_jobs(first, &lane.items, asked, keeps);
            }
        }
        results
    }

    /// Makes jobs of those new items that ask for it. The first new one is at `position`.
    fn keep_jobs(
        &mut self,
        mut position: Position,
        items: &[SendItem],
        rows: &[ControlItem],
        keeps: &[Keep],
    ) {
        let (queue, all) = (
            self.tables.lanes[&position.lane].queue,
            items.iter().zip(rows).zip(keeps),
        );
        for ((item, row), keep) in all.filter(|((item, _), _)| item.known.is_none()) {
            self.keep_job(position, &self.new_controls(queue, item, row), row.seed, keep);
            position = position.successor();
        }
    }

    fn new_controls(&self, queue: QueueId, item: &SendItem, row: &ControlItem) -> Controls {
        let now = self.now.wall;
        let default_delay = self.tables.queues[&queue].queue.settings.delay_seconds;
        let after_delay = now.plus_seconds(item.delay_seconds.unwrap_or(default_delay).into());
        Controls {
            tag: tag(now, row.seed),
            sent: now,
            due: row.due.map_or(after_delay, |due| due.resolve(now)),
            unique: row.unique.map(|_| row.seed),
            ttl_ms: row.ttl_ms,
            ..Controls::default()
        }
    }

    /// Stores the only item of a lane, unless its source, unique key or job's id makes it a duplicate.
    fn send_one(&mut self, queue: QueueId, lane: &mut SendLane, item: &ControlItem, keep: &Keep) -> Sent {
        let mut row = self.new_controls(queue, &lane.items[0], item);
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
        if let Some(first_sent) = self.sent_before(queue, lane.slot, keep) {
            return sent(Offset(0), first_sent, true);
        }
        let holders = row
            .unique
            .map_or_else(Vec::new, |key| self.tables.holders(queue, key));
        assert!(holders.len() <= 2, "{holders:?} have one unique key");
        let mut is_replacement = false;
        if let Some(&(position, last)) = holders.iter().max_by_key(|(_, row)| row.follows) {
            if item.unique == Some(OnDuplicate::Ignore) {
                return sent(position.offset, last.sent, true);
            }
            // After its longest wait a message keeps its place, or a backlog would still postpone it for
            // ever.
            let is_overdue =
                !last.follows && item.latest_due(last.sent).is_some_and(|due| due <= self.now.wall);
            is_replacement = !is_overdue && self.tables.idle_message(queue, position).is_ok();
            if is_replacement {
                self.take_controls(position);
                self.edit_messages(&[position], |_, record| record.state = DeliveryState::Done);
                (row.tag, row.sent) = (last.tag, last.sent);
            }
            row.follows = holders.len() > usize::from(is_replacement);
        }
        if let Some(latest) = item.latest_due(row.sent).filter(|_| item.due.is_some()) {
            row.due = row.due.min(latest).max(self.now.wall);
        }
        if row.follows {
            SCHEDULED_GROUP.clone_into(&mut lane.group);
            lane.items[0].delay_seconds = Some(0);
        }
        let position = self.store(queue, lane).expect("the item is new");
        self.add_controls(position, &[row], false);
        self.keep_job(position, &row, item.seed, keep);
        sent(position.offset, row.sent, is_replacement)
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
        let row = Controls {
            tag: tag(sent, key),
            sent,
            due: self.now.wall,
            unique: Some(key),
            ..Controls::default()
        };
        self.put_controls(position, row);
    }
}
