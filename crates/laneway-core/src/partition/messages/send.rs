//! Appending messages and creating lanes.

use super::{Engine, plus_seconds};
use crate::command::Block;
use crate::ids::{LANE_SEQUENCE_BITS, LaneId, Offset, QueueId, SLOTS, Slot};
use crate::messages::{
    Age, DEDUP_WINDOW_SECONDS, DeliveryState, IDEMPOTENCY_WINDOW_SECONDS, LaneName, MessageKey, MessageLane,
    Position, Rejection, SendBatch, SendItem, SendLane, Sent, TRACKED_MESSAGES_MAX,
};
use crate::reply::StoreChange;
use crate::time::WallTime;

impl Engine<'_> {
    pub(super) fn send(&mut self, queue: QueueId, send: SendBatch) -> Result<Vec<Sent>, Rejection> {
        self.check_send(queue, &send)?;
        self.bind_key(queue, &send);
        let mut results = Vec::new();
        for lane in &send.lanes {
            self.send_lane(queue, lane, &mut results);
        }
        Ok(results)
    }

    pub(super) fn bind_key(&mut self, queue: QueueId, send: &SendBatch) {
        if let Some(idempotency) = send.idempotency {
            self.changes.push(StoreChange::DedupRow {
                queue,
                key: idempotency.key,
                offset: idempotency.fingerprint(),
                wall: self.now.wall,
                window_seconds: IDEMPOTENCY_WINDOW_SECONDS,
            });
        }
    }

    /// Returns the position of the first new item, if there is any.
    pub(super) fn send_lane(
        &mut self,
        queue: QueueId,
        lane: &SendLane,
        results: &mut Vec<Sent>,
    ) -> Option<Position> {
        let first = self.store(queue, lane);
        let mut next = first.map_or(Offset(0), |first| first.offset);
        for item in &lane.items {
            let sent = item.known.unwrap_or(Sent {
                offset: next,
                wall: self.now.wall,
                duplicate: false,
            });
            next = next.plus(u64::from(item.known.is_none()));
            self.remember(queue, item, sent);
            results.push(sent);
        }
        first
    }

    pub(super) fn check_send(&self, queue: QueueId, send: &SendBatch) -> Result<(), Rejection> {
        let row = &self.tables.queues[&queue].queue;
        if row.version > send.version && !send.lanes.is_empty() {
            return Err(Rejection::Outdated);
        }
        let index = &self.tables.index.queues[&queue];
        let is_new =
            |lane: &&SendLane| new_items(lane).next().is_some() && !index.names.contains_key(&lane.name());
        let room = (self.limits.lanes_max as usize).saturating_sub(self.tables.lanes.len());
        if send.lanes.len() > room && send.lanes.iter().filter(is_new).count() > room {
            return Err(Rejection::LanesFull);
        }
        let is_delayed = |item: &SendItem| item.delay_seconds.unwrap_or(row.settings.delay_seconds) > 0;
        if self.tables.limited_records(row.queue_id()) >= TRACKED_MESSAGES_MAX
            && send.lanes.iter().flat_map(new_items).any(is_delayed)
        {
            return Err(Rejection::TrackedFull);
        }
        Ok(())
    }

    /// Appends the lane's new items, if any, and returns the position of the first.
    pub(super) fn store(&mut self, queue: QueueId, lane: &SendLane) -> Option<Position> {
        let count = u32::try_from(new_items(lane).count()).expect("a batch is small");
        if count == 0 {
            return None;
        }
        let first = self.append(queue, lane.name(), count, lane.block);
        self.lane_mut(first.lane).newest = self.now.wall;
        let default_delay = self.tables.queues[&queue].queue.settings.delay_seconds;
        let (mut delayed, mut deadlines) = (Vec::new(), Vec::new());
        for (item, offset) in new_items(lane).zip(first.offset.0..) {
            let seconds = item.delay_seconds.unwrap_or(default_delay);
            if seconds > 0 {
                delayed.push(Position {
                    offset: Offset(offset),
                    ..first
                });
                deadlines.push(plus_seconds(self.now.lease, seconds));
            }
        }
        let mut deadlines = deadlines.into_iter();
        self.edit_messages(&delayed, |_, record| {
            record.state = DeliveryState::Delayed(deadlines.next().expect("one per position"));
        });
        self.refresh(first.lane);
        Some(first)
    }

    pub(super) fn remember(&mut self, queue: QueueId, item: &SendItem, sent: Sent) {
        let row = |key, window_seconds| StoreChange::DedupRow {
            queue,
            key,
            offset: sent.offset,
            wall: sent.wall,
            window_seconds,
        };
        if let Some(key) = item.dedup_key.filter(|_| item.known.is_none()) {
            self.changes.push(row(key, DEDUP_WINDOW_SECONDS));
        }
        if let Some(key) = item.result_key(sent.duplicate) {
            self.changes
                .push(row(key, SendItem::result_window_seconds(sent.duplicate)));
        }
    }

    /// Appends a message from another queue. Moves ignore `lanes_max`: they are how the source's lanes get
    /// freed.
    pub(super) fn append_moved(
        &mut self,
        queue: QueueId,
        name: LaneName,
        age: Option<Age>,
        block: Block,
    ) -> Position {
        let position = self.append(queue, name, 1, block);
        if age.is_some() {
            self.edit_messages(&[position], |_, record| record.age = age);
        } else {
            self.lane_mut(position.lane).newest = self.now.wall;
            self.refresh(position.lane);
        }
        position
    }

    fn append(&mut self, queue: QueueId, name: LaneName, count: u32, block: Block) -> Position {
        let existing = self.tables.index.queues[&queue].names.get(&name).copied();
        let id = existing.unwrap_or_else(|| self.create_lane(queue, name));
        let redrive = self.tables.queues[&queue].queue.redrive;
        let lane = self.lane_mut(id);
        lane.redrive_end = redrive.map(|redrive| (redrive.id, lane.end_for(redrive.id)));
        let offset_first = lane.tail;
        let tail = offset_first.plus(u64::from(count));
        lane.tail = tail;
        self.adjust_unread(id, u64::from(count), 0);
        let state = self.queue_mut(queue);
        state.tail_max = state.tail_max.max(tail);
        self.changes.push(StoreChange::Stored {
            queue,
            lane: id,
            offset_first,
            count,
            block,
            dedup: false,
        });
        Position {
            lane: id,
            offset: offset_first,
        }
    }

    fn create_lane(&mut self, queue: QueueId, name: LaneName) -> LaneId {
        self.touch(MessageKey::LaneCounter);
        let id = lane_id(name.slot, self.tables.lanes_created);
        self.tables.lanes_created += 1;
        let state = &self.tables.queues[&queue];
        let lane = MessageLane {
            queue,
            generation: state.generation,
            name,
            head: state.tail_max,
            next: state.tail_max,
            tail: state.tail_max,
            unread: 0,
            garbage: 0,
            oldest: self.now.wall,
            newest: WallTime(0),
            turn: None,
            redrive_end: None,
        };
        self.touch(MessageKey::Lane(id));
        // The queue's first lane brings its index, which the queue's row weighs.
        self.touch(MessageKey::Queue(queue));
        let tables = &mut *self.tables;
        tables.index.add_lane(id, &lane, &tables.queues[&queue].queue);
        self.tables.lanes.insert(id, lane);
        id
    }
}

/// Keeps the slot where [`LaneId::slot`] reads it and continues the number above it, where lane queues have
/// zeros.
pub(super) fn lane_id(slot: Slot, number: u64) -> LaneId {
    let (high, low) = (number >> LANE_SEQUENCE_BITS, number % (1 << LANE_SEQUENCE_BITS));
    LaneId(((high + 1) * u64::from(SLOTS) + u64::from(slot.0)) << LANE_SEQUENCE_BITS | low)
}

fn new_items(lane: &SendLane) -> impl Iterator<Item = &SendItem> {
    lane.items.iter().filter(|item| item.known.is_none())
}
