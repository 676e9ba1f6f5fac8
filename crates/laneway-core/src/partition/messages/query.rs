//! Reading the tables. Lanes of purged and deleted queues show only in `heads` and `pins`.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::edit::search;
use super::index::pages_of;
use super::{MessageCounts, MessageTables};
use crate::ids::{LaneId, Offset, QueueId};
use crate::messages::{
    Age, Delivery, DeliveryState, MessageLane, MessageReply, MessageState, Position, Queue, Receipt,
};
use crate::time::{LeaseTime, WallTime};

/// An unsettled message.
#[derive(Clone, Copy, Debug)]
pub struct MessageView<'a> {
    pub position: Position,
    /// `None` while it is unread.
    pub record: Option<&'a Delivery>,
}

impl<'a> MessageView<'a> {
    pub(super) fn of(lane: LaneId, record: &'a Delivery) -> Self {
        Self {
            position: Position {
                lane,
                offset: record.offset,
            },
            record: Some(record),
        }
    }

    pub fn state(&self) -> DeliveryState {
        self.record.map_or(DeliveryState::Visible, |record| record.state)
    }

    /// The receipt of the latest receive. Its nonce is 0 before the first.
    pub fn receipt(&self) -> Receipt {
        Receipt {
            position: self.position,
            nonce: self.record.map_or(0, |record| record.nonce),
        }
    }

    pub fn receive_count(&self) -> u32 {
        self.record.map_or(0, |record| record.receive_count)
    }

    pub fn last_error(&self) -> Option<&'a str> {
        self.record?.last_error.as_deref()
    }

    /// Known only for a moved message. The payload store has the time of the others.
    pub fn age(&self) -> Option<Age> {
        self.record?.age
    }

    /// Whether the message is unsettled and passes a peek's state filter.
    pub fn matches(&self, filter: Option<MessageState>) -> bool {
        self.state()
            .public()
            .is_some_and(|state| filter.is_none_or(|wanted| wanted == state))
    }
}

impl MessageTables {
    pub fn queue(&self, queue: QueueId) -> Option<&Arc<Queue>> {
        self.queues.get(&queue).map(|state| &state.queue)
    }

    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.values().map(|state| &state.queue)
    }

    /// The queues that have a lane here, and so may have messages.
    pub fn queues_with_lanes(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.index.queues.keys().map(|id| &self.queues[id].queue)
    }

    /// A lane, if it currently belongs to the queue.
    pub fn lane(&self, queue: QueueId, lane: LaneId) -> Option<&MessageLane> {
        self.live_lane(lane).filter(|lane| lane.queue == queue)
    }

    /// A lane, unless its queue was purged or deleted since its creation.
    pub fn live_lane(&self, lane: LaneId) -> Option<&MessageLane> {
        let lane = self.lanes.get(&lane)?;
        (self.queues.get(&lane.queue)?.generation == lane.generation).then_some(lane)
    }

    /// The queue's lanes in order of `(oldest, id)`, starting after the given key.
    pub fn lanes_by_age(
        &self,
        queue: QueueId,
        after: Option<(WallTime, LaneId)>,
    ) -> impl Iterator<Item = (LaneId, &MessageLane)> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let keys = self
            .index
            .queues
            .get(&queue)
            .into_iter()
            .flat_map(move |index| index.lanes_by_age.range(range));
        keys.map(|(_, id)| (*id, &self.lanes[id]))
    }

    pub fn counts(&self, queue: QueueId) -> MessageCounts {
        self.index
            .queues
            .get(&queue)
            .map(|index| index.counts)
            .unwrap_or_default()
    }

    /// Messages of the queue that are now in its dead-letter queue.
    pub fn dead_lettered(&self, queue: QueueId) -> u64 {
        let policy = self
            .queue(queue)
            .and_then(|queue| queue.settings.dead_letter.as_ref());
        let target = policy.and_then(|policy| self.index.queues.get(&policy.queue.queue_id()));
        target
            .and_then(|target| target.by_source.get(&queue))
            .map_or(0, |counts| counts.total())
    }

    /// Messages that the queue ever dead-lettered.
    pub fn dead_lettered_total(&self, queue: QueueId) -> u64 {
        self.queues.get(&queue).map_or(0, |state| state.dead_lettered)
    }

    /// Whether a receive at the last stamps would find a visible message.
    pub fn is_receivable(&self, queue: QueueId) -> bool {
        self.queue(queue)
            .is_some_and(|row| !row.settings.paused && !self.index.queues[&queue].ready.is_empty())
    }

    /// How many separate receives could each get something at the last stamps.
    pub fn receivable(&self, queue: QueueId) -> u64 {
        if !self.is_receivable(queue) {
            return 0;
        }
        let index = &self.index.queues[&queue];
        if self.queues[&queue].queue.is_fifo() {
            index.ready.len() as u64
        } else {
            index.counts.visible
        }
    }

    /// The earliest visibility deadline, end of a delay or refill of a key's rate, over all queues.
    pub fn next_deadline(&self) -> Option<LeaseTime> {
        let of_key = self.index.key_deadlines.first().map(|(deadline, _)| *deadline);
        let of_message = self.index.deadlines.first().map(|(deadline, _)| *deadline);
        of_key.into_iter().chain(of_message).min()
    }

    /// Whether an entry stamped `now` would change the state of one of the queue's messages.
    pub fn has_deadline_due(&self, queue: QueueId, now: LeaseTime) -> bool {
        self.index
            .queues
            .get(&queue)
            .and_then(|index| index.next_deadline())
            .is_some_and(|deadline| deadline <= now)
    }

    /// The receipts of the queue's messages in flight.
    pub fn receipts_in_flight(&self, queue: QueueId) -> impl Iterator<Item = Receipt> {
        let index = self.index.queues.get(&queue);
        let pages = index.into_iter().flat_map(|index| &index.deadlines);
        pages
            .flat_map(|(_, page)| self.pages[page].iter().map(|it| MessageView::of(page.lane, it)))
            .filter(|message| matches!(message.state(), DeliveryState::InFlight(_)))
            .map(|message| message.receipt())
    }

    pub fn recorded_reply(&self, key: u128, now: LeaseTime) -> Option<&MessageReply> {
        let (expires, reply) = self.replies.get(key)?;
        (now < expires).then_some(reply)
    }

    /// The state of a message that has a record.
    pub fn state_at(&self, queue: QueueId, position: Position) -> Option<DeliveryState> {
        self.lane(queue, position.lane)?;
        let state = self.record(position).map(|record| record.state);
        state.or_else(|| self.has_hole_at(position).then_some(DeliveryState::Done))
    }

    /// The unsettled messages of one lane from a position on, in offset order.
    pub fn messages_from(&self, from: Position) -> impl Iterator<Item = MessageView<'_>> {
        let lane = from.lane;
        let (next, tail) = self
            .lanes
            .get(&lane)
            .map(|lane| (lane.next, lane.tail))
            .unwrap_or_default();
        let mut unread = next.max(from.offset);
        let mut entries = self.entries_from(from).peekable();
        let all = std::iter::from_fn(move || {
            let (offset, message) = match entries.next_if(|(offset, _)| *offset <= unread) {
                Some((offset, record)) => (offset, record.map(|record| MessageView::of(lane, record))),
                None if unread < tail => {
                    let position = Position { lane, offset: unread };
                    (
                        unread,
                        Some(MessageView {
                            position,
                            record: None,
                        }),
                    )
                }
                None => return None,
            };
            unread = unread.max(offset.plus(1));
            Some(message)
        });
        all.flatten()
            .filter(|message| message.state() != DeliveryState::Done)
    }

    /// The unsettled messages of all lanes of a queue from a position on, in position order.
    pub fn queue_messages_from(
        &self,
        queue: QueueId,
        from: Position,
    ) -> impl Iterator<Item = MessageView<'_>> {
        let index = self.index.queues.get(&queue);
        let lanes = index
            .into_iter()
            .flat_map(move |index| index.lanes.range(from.lane..));
        lanes.flat_map(move |lane| self.messages_from(from.max(Position::start_of(*lane))))
    }

    /// The messages of one lane that have a record, from a position on. Some may be settled.
    pub fn tracked_from(&self, from: Position) -> impl Iterator<Item = MessageView<'_>> {
        let pages = self.pages.range(from.page()..=Position::end_of(from.lane));
        pages
            .flat_map(|(_, page)| page.iter())
            .skip_while(move |record| record.offset < from.offset)
            .map(move |record| MessageView::of(from.lane, record))
    }

    /// The first visible message of each ready lane, starting with the lane that has waited longest. A lane
    /// that its key's limit or pause holds back is not ready, because it waits for no consumer.
    pub fn visible_heads(&self, queue: QueueId) -> impl Iterator<Item = MessageView<'_>> {
        self.index.queues.get(&queue).into_iter().flat_map(move |index| {
            index.ready.iter().map(move |&(_, lane)| {
                let unread = Position {
                    lane,
                    offset: self.lanes[&lane].next,
                };
                let returned = self
                    .in_state(pages_of(&index.visible_pages, lane), DeliveryState::Visible)
                    .next();
                returned
                    .filter(|message| message.position < unread)
                    .unwrap_or(MessageView {
                        position: unread,
                        record: None,
                    })
            })
        })
    }

    /// The first `limit` messages of a lane that have no [`Age`] and pass the filter.
    pub fn peek_lane(
        &self,
        from: Position,
        filter: Option<MessageState>,
        limit: usize,
    ) -> Vec<MessageView<'_>> {
        let wanted = |message: &MessageView<'_>| message.age().is_none() && message.matches(filter);
        if filter.is_none_or(|state| state == MessageState::Visible) {
            return self.messages_from(from).filter(wanted).take(limit).collect();
        }
        self.tracked_from(from).filter(wanted).take(limit).collect()
    }

    /// The oldest `limit` messages after a sort key that have an [`Age`] and pass the filter.
    pub fn peek_moved(
        &self,
        queue: QueueId,
        after: (Age, Position),
        filter: Option<MessageState>,
        limit: usize,
    ) -> BTreeMap<(Age, Position), MessageView<'_>> {
        let mut found = BTreeMap::new();
        for &(oldest, page) in self
            .index
            .queues
            .get(&queue)
            .into_iter()
            .flat_map(|index| &index.moved_pages)
        {
            if found.len() == limit
                && found
                    .last_key_value()
                    .is_none_or(|(last, _)| *last < (oldest, page))
            {
                break;
            }
            for record in self.pages[&page].iter() {
                let message = MessageView::of(page.lane, record);
                if let Some(age) = record
                    .age
                    .filter(|age| (*age, message.position) > after && message.matches(filter))
                {
                    found.insert((age, message.position), message);
                }
                if found.len() > limit {
                    found.pop_last();
                }
            }
        }
        found
    }

    /// Every lane with its head, for the payload store.
    pub fn heads(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        self.lanes.iter().map(|(id, lane)| (*id, lane.head))
    }

    /// Messages below their lane's head, for the payload store.
    pub fn pins(&self) -> impl Iterator<Item = (LaneId, Offset)> {
        self.heads().flat_map(|(lane, head)| {
            let offsets = self
                .entries_from(Position::start_of(lane))
                .map(move |(offset, _)| (lane, offset));
            offsets.take_while(move |(_, offset)| *offset < head)
        })
    }

    /// `None` for a hole too.
    pub(super) fn record(&self, position: Position) -> Option<&Delivery> {
        let records = self.pages.get(&position.page())?;
        Some(&records[search(records, position.offset).ok()?])
    }

    pub(super) fn in_state(
        &self,
        pages: impl Iterator<Item = Position>,
        state: DeliveryState,
    ) -> impl Iterator<Item = MessageView<'_>> {
        pages.flat_map(move |page| {
            let records = self.pages[&page]
                .iter()
                .filter(move |record| record.state == state);
            records.map(move |record| MessageView::of(page.lane, record))
        })
    }
}
