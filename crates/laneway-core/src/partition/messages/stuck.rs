//! Finds stuck and old messages without visiting healthy lanes.
//!
//! A message is stuck from its first failed or timed-out receive until it is settled. A FIFO group is stuck
//! while its first message is.

use std::collections::{BTreeMap, BTreeSet};

use super::index::rekey;
use super::memory::DELIVERY_BYTES;
use super::{MessageTables, MessageView};
use crate::ids::{LaneId, Offset, QueueId};
use crate::memory::{ROW_BYTES, content_bytes, count};
use crate::messages::{Age, Delivery, DeliveryState, Position};
use crate::partition::ranking::{StuckHeads, StuckRanking};
use crate::time::WallTime;

/// The stuck messages of one queue.
#[derive(Debug, Default, PartialEq)]
pub(super) struct StuckIndex {
    messages: u64,
    error_bytes: u64,
    /// Pages by the earliest first receive of a stuck message.
    pages: BTreeSet<(WallTime, Position)>,
    /// Empty in a standard queue.
    groups: StuckRanking,
    /// For each lane that has a group, its unsettled messages that have a record.
    tracked: BTreeMap<LaneId, u64>,
}

/// The stuck messages of one page.
#[derive(Clone, Copy, Default)]
pub(super) struct StuckSummary {
    messages: u64,
    error_bytes: u64,
    first_received: Option<WallTime>,
}

impl StuckSummary {
    pub(super) fn add(&mut self, record: &Delivery) {
        if is_stuck(record) {
            let received = record.first_received;
            self.messages += 1;
            self.error_bytes += content_bytes(&record.last_error);
            self.first_received = Some(self.first_received.map_or(received, |other| other.min(received)));
        }
    }
}

impl StuckIndex {
    /// The estimated memory of the stuck messages.
    pub(super) fn bytes(&self) -> u64 {
        DELIVERY_BYTES * self.messages + self.error_bytes + 2 * ROW_BYTES * count(self.pages.len())
    }

    pub(super) fn update_page(&mut self, page: Position, old: StuckSummary, new: StuckSummary) {
        self.messages = self.messages + new.messages - old.messages;
        self.error_bytes = self.error_bytes + new.error_bytes - old.error_bytes;
        rekey(&mut self.pages, page, old.first_received, new.first_received);
    }

    pub(super) fn update_tracked(&mut self, lane: LaneId, old: u64, new: u64) {
        if old != new {
            let tracked = self.tracked.entry(lane).or_default();
            *tracked = *tracked + new - old;
            if *tracked == 0 {
                self.tracked.remove(&lane);
            }
        }
    }
}

fn is_stuck(record: &Delivery) -> bool {
    let unfinished_receives = u32::from(matches!(record.state, DeliveryState::InFlight(_)));
    record.state != DeliveryState::Done && record.receive_count > unfinished_receives
}

impl MessageTables {
    /// The stuck groups of a FIFO queue. In a standard queue no message waits for another, so each stuck
    /// message counts.
    pub fn stuck_lanes(&self, queue: QueueId) -> u64 {
        let Some((row, index)) = self.queue(queue).zip(self.index.queues.get(&queue)) else {
            return 0;
        };
        if row.is_fifo() {
            index.stuck.groups.heads()
        } else {
            index.stuck.messages
        }
    }

    /// The first unsettled messages of the `limit` lanes that are stuck the longest, and of the `limit`
    /// oldest lanes. Each comes with a time before which it was not appended.
    pub fn oldest_heads(
        &self,
        queue: QueueId,
        limit: usize,
    ) -> impl Iterator<Item = (WallTime, MessageView<'_>)> {
        self.index.queues.get(&queue).into_iter().flat_map(move |index| {
            let stuck = index.stuck.pages.iter().take(limit).map(|(_, page)| page.lane);
            let lanes = index.lanes_by_age.iter().map(|(_, lane)| *lane);
            let oldest = lanes
                .filter(|lane| !self.lanes[lane].name.is_scheduled())
                .take(limit);
            stuck
                .chain(oldest)
                .filter_map(move |lane| Some((self.lanes[&lane].oldest, self.head_of(lane)?)))
        })
    }

    /// The first `limit` stuck messages after a sort key, in the order of their first receives.
    pub fn peek_stuck(
        &self,
        queue: QueueId,
        after: (Age, Position),
        limit: usize,
    ) -> BTreeMap<(Age, Position), MessageView<'_>> {
        let key = |since, position| {
            (
                Age {
                    since,
                    rank: Offset(0),
                },
                position,
            )
        };
        let mut found = BTreeMap::new();
        let index = self.index.queues.get(&queue);
        for &(earliest, page) in index.into_iter().flat_map(|index| &index.stuck.pages) {
            if found.len() == limit && found.keys().next_back() < Some(&key(earliest, page)) {
                break;
            }
            for record in self.pages[&page].iter().filter(|record| is_stuck(record)) {
                let message = MessageView::of(page.lane, record);
                let key = key(record.first_received, message.position);
                if key > after && found.insert(key, message).is_none() && found.len() > limit {
                    found.pop_last();
                }
            }
        }
        found
    }

    /// The unsettled messages of a live FIFO group.
    pub fn group_backlog(&self, id: LaneId) -> u64 {
        let lane = &self.lanes[&id];
        let tracked = self.index.queues[&lane.queue].stuck.tracked.get(&id);
        lane.unread + tracked.unwrap_or(&0)
    }

    pub(in crate::partition) fn stuck_ranking(&self, queue: QueueId) -> Option<&StuckRanking> {
        self.queue(queue).map(|_| &self.index.queues[&queue].stuck.groups)
    }

    /// Updates whether a live lane is a stuck FIFO group.
    pub(super) fn classify_stuck(&mut self, id: LaneId) {
        let queue = self.lanes[&id].queue;
        let stuck = &self.index.queues[&queue].stuck;
        let is_healthy = stuck.messages == 0 && stuck.groups.heads() == 0;
        if !is_healthy && self.queues[&queue].queue.is_fifo() {
            let mut heads = StuckHeads::default();
            if self
                .head_of(id)
                .and_then(|head| head.record)
                .is_some_and(is_stuck)
            {
                heads.add(self.parked_head(id).is_some(), self.group_backlog(id));
            }
            self.index.queue_mut(queue).stuck.groups.set(id, heads);
        }
    }

    fn head_of(&self, lane: LaneId) -> Option<MessageView<'_>> {
        self.messages_from(Position::start_of(lane)).next()
    }
}
