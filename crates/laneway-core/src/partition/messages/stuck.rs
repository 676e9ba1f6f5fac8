//! Finds stuck and old messages without visiting healthy lanes.
//!
//! A message is stuck from its first failed or timed-out receive until it is settled. A FIFO group is stuck while its first
//! message is.

use std::collections::BTreeSet;

use super::index::{rekey, set_member};
use super::{MessageTables, MessageView};
use crate::ids::{LaneId, QueueId};
use crate::messages::{Delivery, DeliveryState, Position};
use crate::time::WallTime;

/// The stuck messages of one queue.
#[derive(Debug, Default, PartialEq)]
pub(super) struct StuckIndex {
    messages: u64,
    /// Pages by the earliest first receive of a stuck message.
    pages: BTreeSet<(WallTime, Position)>,
    /// Empty in a standard queue.
    groups: BTreeSet<LaneId>,
}

/// The stuck messages of one page.
#[derive(Clone, Copy, Default)]
pub(super) struct StuckSummary {
    messages: u64,
    first_received: Option<WallTime>,
}

impl StuckSummary {
    pub(super) fn add(&mut self, record: &Delivery) {
        if is_stuck(record) {
            let received = record.first_received;
            self.messages += 1;
            self.first_received = Some(self.first_received.map_or(received, |other| other.min(received)));
        }
    }
}

impl StuckIndex {
    pub(super) fn update_page(&mut self, page: Position, old: StuckSummary, new: StuckSummary) {
        self.messages = self.messages + new.messages - old.messages;
        rekey(&mut self.pages, page, old.first_received, new.first_received);
    }
}

fn is_stuck(record: &Delivery) -> bool {
    let unfinished_receives = u32::from(matches!(record.state, DeliveryState::InFlight(_)));
    record.state != DeliveryState::Done && record.receive_count > unfinished_receives
}

impl MessageTables {
    /// The stuck groups of a FIFO queue. In a standard queue no message waits for another, so each stuck message counts.
    #[doc(hidden)]
    pub fn stuck_lanes(&self, queue: QueueId) -> u64 {
        let Some((row, index)) = self.queue(queue).zip(self.index.queues.get(&queue)) else {
            return 0;
        };
        if row.is_fifo() {
            index.stuck.groups.len() as u64
        } else {
            index.stuck.messages
        }
    }

    /// The first unsettled messages of the `limit` lanes that are stuck the longest, and of the `limit` oldest lanes.
    /// Each comes with a time before which it was not appended.
    #[doc(hidden)]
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

    /// Updates whether a live lane is a stuck FIFO group.
    pub(super) fn classify_stuck(&mut self, id: LaneId) {
        let queue = self.lanes[&id].queue;
        let stuck = &self.index.queues[&queue].stuck;
        let is_healthy = stuck.messages == 0 && stuck.groups.is_empty();
        if !is_healthy && self.queues[&queue].queue.is_fifo() {
            let is_member = self
                .head_of(id)
                .and_then(|head| head.record)
                .is_some_and(is_stuck);
            set_member(&mut self.index.queue_mut(queue).stuck.groups, id, is_member);
        }
    }

    fn head_of(&self, lane: LaneId) -> Option<MessageView<'_>> {
        self.messages_from(Position::start_of(lane)).next()
    }
}
