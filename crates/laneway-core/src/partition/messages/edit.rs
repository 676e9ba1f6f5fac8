//! The primitive changes that keep rows, indexes and the checkpoint tracker consistent.

use super::index::{MessageCounts, PageSummary, ready_rank, rekey};
use super::{Engine, moved};
use crate::history::HistoryKey;
use crate::ids::{LaneId, Offset, QueueId};
use crate::messages::{Delivery, DeliveryState, MessageKey, MessageLane, Position, QueueState};
use crate::reply::{Effect, StoreChange};
use crate::rows::{Row, RowKey};

impl Engine<'_> {
    /// Must come before every change of a row.
    pub(super) fn touch(&mut self, key: MessageKey) {
        let tables = &*self.tables;
        self.tracker
            .gauge
            .touch(RowKey::Messages(key), || tables.weight(key));
        self.tracker.touch(
            RowKey::Messages(key),
            || tables.contains(key),
            || tables.row(key).map(Row::Messages),
        );
    }

    pub(super) fn remove_row(&mut self, key: MessageKey) {
        self.touch(key);
        self.tables.remove(key);
        self.tracker.removed(RowKey::Messages(key));
    }

    pub(super) fn queue_mut(&mut self, queue: QueueId) -> &mut QueueState {
        self.touch(MessageKey::Queue(queue));
        self.tables
            .queues
            .get_mut(&queue)
            .expect("the caller checked the queue")
    }

    pub(super) fn lane_mut(&mut self, lane: LaneId) -> &mut MessageLane {
        self.touch(MessageKey::Lane(lane));
        self.tables
            .lanes
            .get_mut(&lane)
            .expect("the caller checked the lane")
    }

    pub(super) fn adjust_unread(&mut self, id: LaneId, added: u64, removed: u64) {
        let lane = self.lane_mut(id);
        lane.unread = lane.unread + added - removed;
        let lane = &self.tables.lanes[&id];
        let index = self.tables.index.queue_mut(lane.queue);
        index.recount(lane, MessageCounts::unread(removed), MessageCounts::unread(added));
    }

    /// Edits the records of one page of a live lane. To delete a message, mark it `Done`.
    pub(super) fn edit_page(&mut self, page: Position, edit: impl FnOnce(&mut Vec<Delivery>)) {
        self.touch(MessageKey::Page(page));
        self.touch(MessageKey::Lane(page.lane));
        let has_rows = !self.tables.controls.is_empty() || self.tables.has_job_messages();
        let activity = self.tables.page_activity(page);
        let lane = self
            .tables
            .lanes
            .get_mut(&page.lane)
            .expect("the caller checked the lane");
        let stored = self.tables.pages.entry(page).or_default();
        let records = stored.expand(page.offset);
        let (old, is_dead) = (PageSummary::of(records), lane.name.source.is_some());
        let old_moved = moved::entries(page, records, old, is_dead);
        edit(records);
        let (queue, is_scheduled) = (lane.queue, lane.name.is_scheduled());
        let mut gone = Vec::new();
        if is_scheduled || has_rows || self.controls.has_histories() {
            let done = records
                .iter()
                .filter(|record| record.state == DeliveryState::Done);
            gone.extend(done.cloned());
        }
        records.retain(|record| {
            let offset = record.offset;
            if record.state != DeliveryState::Done || offset >= lane.next {
                return true;
            }
            if offset < lane.head {
                self.changes.push(StoreChange::Unpinned {
                    lane: page.lane,
                    offset,
                });
            } else {
                lane.garbage += 1;
            }
            false
        });
        let (new, index) = (PageSummary::of(records), &mut self.tables.index);
        index.update_page(lane, page, old, new);
        index.replace_moved(queue, &old_moved, &moved::entries(page, records, new, is_dead));
        if records.is_empty() {
            self.remove_row(MessageKey::Page(page));
        } else if old.holes + new.holes > 0 {
            stored.compact();
        } else if records.len() * 2 < records.capacity() {
            records.shrink_to_fit();
        }
        if let Some(old) = &activity {
            self.tables.recount_page(page, old);
        }
        for record in gone {
            let position = Position {
                offset: record.offset,
                ..page
            };
            if is_scheduled {
                let ids = &mut self.tables.index.queue_mut(queue).controls.ids;
                ids.remove(&(record.nonce, position));
            }
            if let Some(id) = self.tables.job_id(position) {
                self.end_job(id, self.job_end, Some(record));
            }
            self.forget_messages(position, position.offset.plus(1));
            self.histories().take(HistoryKey::of_message(position));
        }
        self.tables.classify_successors_of(queue, page);
    }

    /// Edits unsettled messages in the given order, and refreshes their lanes. Unread ones first get a
    /// record.
    pub(super) fn edit_messages(
        &mut self,
        positions: &[Position],
        mut edit: impl FnMut(Position, &mut Delivery),
    ) {
        for in_lane in positions.chunk_by(|a, b| a.lane == b.lane) {
            let mut created = 0;
            for in_page in in_lane.chunk_by(|a, b| a.page() == b.page()) {
                self.edit_page(in_page[0].page(), |records| {
                    for (done, &position) in in_page.iter().enumerate() {
                        let at = search(records, position.offset).unwrap_or_else(|at| {
                            records.reserve_exact(in_page.len() - done);
                            records.insert(at, Delivery::new(position.offset, DeliveryState::Visible));
                            created += 1;
                            at
                        });
                        edit(position, &mut records[at]);
                    }
                });
            }
            self.adjust_unread(in_lane[0].lane, 0, created);
            self.refresh(in_lane[0].lane);
        }
    }

    /// Restores a lane's invariants after a change. A lane that stays ready keeps its turn.
    pub(super) fn refresh(&mut self, id: LaneId) {
        self.advance_next(id);
        self.update_ready(id);
        let queue = self.tables.lanes[&id].queue;
        if self.tables.index.queues[&queue].keys.is_some() {
            self.refresh_key(id);
        }
        if self.tables.queues[&queue].queue.parks() || self.tables.parking.contains_key(&id) {
            self.may_park.push(id);
        }
        self.notify(queue);
    }

    pub(super) fn update_ready(&mut self, id: LaneId) {
        let ready = self.tables.classify(id);
        if ready != self.tables.lanes[&id].turn.is_some() {
            self.set_ready(id, ready);
        }
    }

    /// Tells long polls to look at the queue again.
    pub(super) fn notify(&mut self, queue: QueueId) {
        let effect = Effect::MessagesReady { queue };
        if self.effects.last() != Some(&effect) {
            self.effects.push(effect);
        }
    }

    /// Puts a lane at the back of the ready order, or takes it out.
    pub(super) fn set_ready(&mut self, id: LaneId, ready: bool) {
        let queue = self.tables.lanes[&id].queue;
        let turn = ready.then(|| {
            let state = self.queue_mut(queue);
            state.turn_next += 1;
            state.turn_next
        });
        let lane = self.lane_mut(id);
        let old = ready_rank(lane);
        lane.turn = turn;
        let new = ready_rank(lane);
        rekey(&mut self.tables.index.queue_mut(queue).ready, id, old, new);
    }

    /// Moves `next` past the offsets that have records.
    pub(super) fn advance_next(&mut self, lane: LaneId) {
        loop {
            let next = Position {
                lane,
                offset: self.tables.lanes[&lane].next,
            };
            let Some(page) = self.tables.pages.get(&next.page()) else {
                return;
            };
            let (mut end, mut any_done) = (next.offset, false);
            for (offset, record) in page.entries(next.page().offset) {
                if offset == end {
                    end = end.plus(1);
                    any_done |= record.is_none_or(|record| record.state == DeliveryState::Done);
                }
            }
            if end == next.offset {
                return;
            }
            self.lane_mut(lane).next = end;
            if any_done {
                self.edit_page(next.page(), |_| {});
            }
        }
    }
}

pub(super) fn search(records: &[Delivery], offset: Offset) -> Result<usize, usize> {
    records.binary_search_by_key(&offset, |record| record.offset)
}
