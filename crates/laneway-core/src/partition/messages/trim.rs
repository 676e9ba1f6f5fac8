//! Frees the payloads and rows of settled messages, and deletes the messages that pass their retention.
//!
//! A lane frees payloads by advancing its *head*, the offset below which the payload store drops them.
//! Messages are settled in any order, so one unsettled message could hold back all later ones, which the lane
//! counts as `garbage`. The head therefore passes such a message and *pins* it: the store keeps that one
//! payload.

use super::index::rekey;
use super::{Engine, MessageTables};
use crate::ids::{LaneId, QueueId};
use crate::messages::{DeliveryState, ExpiredPrefix, MessageKey, MessageLane, Position};
use crate::reply::StoreChange;
use crate::time::WallTime;

/// The most lanes, pages and records that one command visits. A later command does the rest.
const STEPS_MAX: usize = 8_192;

/// A lane pins up to this many unsettled messages even if that frees only one settled message.
const CHEAP_PINS_MAX: u64 = 64;

impl MessageTables {
    /// Whether a `Trim` would free something.
    pub fn needs_trim(&self) -> bool {
        !self.index.dead.is_empty()
            || self
                .index
                .queues
                .values()
                .any(|index| !index.trimmable.is_empty())
    }

    /// Whether the queue may hold messages older than `cutoff`.
    pub fn needs_expiry(&self, queue: QueueId, cutoff: WallTime) -> bool {
        self.index.queues.get(&queue).is_some_and(|index| {
            index
                .expiring_lanes
                .first()
                .is_some_and(|(oldest, _)| *oldest < cutoff)
                || index
                    .expiring_pages
                    .first()
                    .is_some_and(|(age, _)| age.since < cutoff)
        })
    }

    /// The lanes that retention applies to, oldest first.
    pub fn expiring_lanes(&self, queue: QueueId) -> impl Iterator<Item = (LaneId, &MessageLane)> {
        let index = self.index.queues.get(&queue).into_iter();
        let keys = index.flat_map(|index| &index.expiring_lanes);
        keys.map(|(_, id)| (*id, &self.lanes[id]))
    }

    /// Whether the expired messages that the leader chose may still be deleted. Between that choice and this
    /// command, the queue's retention may have been raised, or the lane may have been parked.
    pub(super) fn may_expire(&self, queue: QueueId, prefix: &ExpiredPrefix, cutoff: WallTime) -> bool {
        let lane = self.lane(queue, prefix.lane);
        lane.is_some_and(|lane| !lane.name.is_scheduled())
            && prefix.cutoff <= cutoff
            && !self.parking.contains_key(&prefix.lane)
    }

    pub(super) fn can_advance_head(&self, id: LaneId, lane: &MessageLane) -> bool {
        lane.garbage > 0
            && (is_worth_pinning(lane)
                || self
                    .record(Position {
                        lane: id,
                        offset: lane.head,
                    })
                    .is_none())
    }
}

/// Whether the head should pass the lane's unsettled messages. Each pin takes more memory than a message's
/// record, so many pins are only worth it if they free at least as many settled messages.
fn is_worth_pinning(lane: &MessageLane) -> bool {
    let unsettled = lane.next.0 - lane.head.0 - lane.garbage;
    lane.garbage > 0 && unsettled <= lane.garbage.max(CHEAP_PINS_MAX)
}

impl Engine<'_> {
    pub(super) fn trim(&mut self) {
        let mut steps = STEPS_MAX;
        while steps > 0 && self.sweep_one() {
            steps -= 1;
        }
        self.run_round(STEPS_MAX);
        let trimmable = self
            .tables
            .index
            .queues
            .values()
            .flat_map(|index| &index.trimmable);
        for id in trimmable.take(steps).copied().collect::<Vec<_>>() {
            if self.tables.messages_from(Position::start_of(id)).next().is_none() {
                self.drop_empty_lane(id);
            } else {
                self.advance_head(id, &mut steps);
            }
        }
    }

    /// Removes one row that a purged or deleted queue has left behind. Returns false if there is none.
    fn sweep_one(&mut self) -> bool {
        let Some((&generation, dead)) = self.tables.index.dead.first_key_value() else {
            return false;
        };
        let lane = *dead.first().expect("empty sets are removed");
        let positions = Position::start_of(lane)..Position::end_of(lane);
        if let Some((position, id)) = self.tables.any_job_in(positions.clone()) {
            self.end_retired_job(id, position);
            return true;
        }
        let page = self
            .tables
            .pages
            .range(positions.clone())
            .next()
            .map(|(page, _)| MessageKey::Page(*page));
        let job = || {
            self.tables
                .controls
                .range(positions)
                .next()
                .map(|(job, _)| MessageKey::Controls(*job))
        };
        if let Some(key) = page.or_else(job) {
            self.remove_row(key);
            return true;
        }
        let dead = self.tables.index.dead.entry(generation).or_default();
        dead.remove(&lane);
        if dead.is_empty() {
            self.tables.index.dead.remove(&generation);
        }
        self.drop_lane(lane);
        true
    }

    fn drop_empty_lane(&mut self, id: LaneId) {
        let lane = &self.tables.lanes[&id];
        let index = self.tables.index.queue_mut(lane.queue);
        index.lanes.remove(&id);
        index.names.remove(&lane.name);
        index.lanes_by_age.remove(&(lane.oldest, id));
        index.expiring_lanes.remove(&(lane.oldest, id));
        index.trimmable.remove(&id);
        if let Some(keys) = &mut index.keys {
            keys.set_lane(id, lane, false);
        }
        if index.lanes.is_empty() {
            let queue = lane.queue;
            self.touch(MessageKey::Queue(queue));
            self.tables.index.queues.remove(&queue);
        }
        self.drop_lane(id);
    }

    fn drop_lane(&mut self, lane: LaneId) {
        if self.tables.parking.contains_key(&lane) {
            self.remove_row(MessageKey::Parking(lane));
        }
        self.histories().forget_lane(lane);
        self.remove_row(MessageKey::Lane(lane));
        self.changes.push(StoreChange::LaneDropped { lane });
    }

    fn advance_head(&mut self, id: LaneId, steps: &mut usize) {
        loop {
            let lane = &self.tables.lanes[&id];
            let first = self
                .tables
                .entries_from(Position {
                    lane: id,
                    offset: lane.head,
                })
                .next();
            let offset = first.map_or(lane.next, |(offset, _)| offset.min(lane.next));
            let lane = self.lane_mut(id);
            lane.garbage -= offset.0 - lane.head.0;
            lane.head = offset;
            if *steps == 0 || !is_worth_pinning(lane) {
                self.changes.push(StoreChange::HeadMoved {
                    lane: id,
                    head: offset,
                });
                return self.refresh(id);
            }
            lane.head = offset.plus(1);
            self.changes.push(StoreChange::Pinned { lane: id, offset });
            *steps -= 1;
        }
    }

    pub(super) fn expire(&mut self, queue: QueueId, prefixes: &[ExpiredPrefix]) {
        let cutoff = self.tables.queues[&queue]
            .queue
            .settings
            .retention_cutoff(self.now.wall);
        let steps = self.expire_prefixes(queue, prefixes, cutoff);
        for _ in 0..steps {
            let oldest = self.tables.index.queues[&queue].expiring_pages.first();
            let Some(&(_, page)) = oldest.filter(|(age, _)| age.since < cutoff) else {
                break;
            };
            self.edit_page(page, |records| {
                for record in records
                    .iter_mut()
                    .filter(|record| record.age.is_some_and(|age| age.since < cutoff))
                {
                    record.state = DeliveryState::Done;
                }
            });
            self.refresh(page.lane);
        }
    }

    /// Deletes the expired messages at the start of each lane, and returns what is left of `STEPS_MAX`.
    pub(super) fn expire_prefixes(
        &mut self,
        queue: QueueId,
        prefixes: &[ExpiredPrefix],
        cutoff: WallTime,
    ) -> usize {
        let mut steps = STEPS_MAX;
        for prefix in prefixes {
            if self.tables.may_expire(queue, prefix, cutoff) {
                self.expire_prefix(queue, prefix, &mut steps);
                self.refresh(prefix.lane);
            }
        }
        steps
    }

    fn expire_prefix(&mut self, queue: QueueId, prefix: &ExpiredPrefix, steps: &mut usize) {
        let id = prefix.lane;
        let end = prefix.end.min(self.tables.lanes[&id].tail);
        while *steps > 0 {
            *steps -= 1;
            let next = self.tables.lanes[&id].next;
            let first_record = self.tables.entries_from(Position::start_of(id)).next();
            let stop = first_record.map_or(end, |(offset, _)| offset.min(end));
            if next < stop {
                let first = Position {
                    lane: id,
                    offset: next,
                };
                let stop = self.tables.limit_dormant(first, stop, steps);
                let lane = self.lane_mut(id);
                lane.next = stop;
                lane.garbage += stop.0 - next.0;
                self.adjust_unread(id, 0, stop.0 - next.0);
                self.forget_messages(first, stop);
                self.advance_next(id);
            } else if stop < end {
                self.edit_page(
                    Position {
                        lane: id,
                        offset: stop,
                    }
                    .page(),
                    |records| {
                        for record in records.iter_mut().filter(|record| record.offset < end) {
                            record.state = DeliveryState::Done;
                        }
                    },
                );
            } else {
                let old = std::mem::replace(&mut self.lane_mut(id).oldest, prefix.oldest);
                let index = self.tables.index.queue_mut(queue);
                for lanes in [&mut index.lanes_by_age, &mut index.expiring_lanes] {
                    rekey(lanes, id, Some(old), Some(prefix.oldest));
                }
                return;
            }
        }
    }
}
