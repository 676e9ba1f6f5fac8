//! The order in which a lane of a standard queue delivers, so that no message can starve another.
//!
//! Messages with a record come before the unread ones, which keeps retries prompt behind a backlog. Two kinds
//! could do so for ever, and therefore first *yield* to the others:
//!
//! - A *repeater* has come back from three deliveries. It yields three times.
//! - An *overtaker* was delayed or moved, and is behind an unread message. It yields once.
//!
//! Only the first of each kind in a lane counts its yields. See `docs/adr/2027-01-01-fair-delivery.md`.

use std::collections::BTreeSet;

use super::index::{pages_of, set_member};
use super::{Engine, MessageTables, MessageView};
use crate::ids::{LaneId, Offset};
use crate::messages::redelivery::{RepeaterRank, YIELDS_MAX};
use crate::messages::{Delivery, DeliveryState, Position};

/// The ready lanes among which a repeater looks for a message to yield to.
const SEARCH_LANES_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// No message yields. Every receive but `ReceiveFair` has this order.
    RecordsFirst,
    Fair,
}

/// What a page contributes to the [`OrderIndex`].
#[derive(Clone, Copy, Default)]
pub(super) struct OrderSummary {
    first_repeater: Option<RepeaterRank>,
    has_others: bool,
    has_retries: bool,
}

impl OrderSummary {
    pub(super) fn add(&mut self, visible: &Delivery) {
        match visible.repeater_rank() {
            Some(rank) => self.first_repeater = Some(self.first_repeater.map_or(rank, |it| it.min(rank))),
            None => {
                self.has_others = true;
                self.has_retries |= visible.was_delivered();
            }
        }
    }
}

/// A queue's pages with visible messages.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OrderIndex {
    repeaters: BTreeSet<(LaneId, RepeaterRank, Offset)>,
    others: BTreeSet<Position>,
    /// Those of `others` with a message that was delivered before.
    retries: BTreeSet<Position>,
}

impl OrderIndex {
    pub(super) fn update_page(&mut self, page: Position, old: OrderSummary, new: OrderSummary) {
        if let Some(rank) = old.first_repeater {
            self.repeaters.remove(&(page.lane, rank, page.offset));
        }
        if let Some(rank) = new.first_repeater {
            self.repeaters.insert((page.lane, rank, page.offset));
        }
        if old.has_others != new.has_others {
            set_member(&mut self.others, page, new.has_others);
        }
        if old.has_retries != new.has_retries {
            set_member(&mut self.retries, page, new.has_retries);
        }
    }

    pub(super) fn retry_pages(&self) -> usize {
        self.retries.len() + self.repeaters.len()
    }

    pub(super) fn repeater_pages(&self, lane: LaneId) -> impl Iterator<Item = Position> {
        self.repeaters
            .range((lane, RepeaterRank::default(), Offset(0))..)
            .map(|&(lane, _, offset)| Position { lane, offset })
            .take_while(move |page| page.lane == lane)
    }
}

impl MessageTables {
    /// The visible messages of a live lane of a standard queue, in the order of its next fair receive.
    pub fn in_delivery_order(&self, lane: LaneId) -> impl Iterator<Item = MessageView<'_>> {
        self.in_order(lane, Order::Fair, true)
    }

    pub(super) fn in_order(
        &self,
        lane: LaneId,
        order: Order,
        with_unread: bool,
    ) -> Box<dyn Iterator<Item = MessageView<'_>> + '_> {
        let row = &self.lanes[&lane];
        let offset = row.next;
        let unread_max = if with_unread { row.unread } else { 0 };
        let unread = self
            .messages_from(Position { lane, offset })
            .filter(|message| message.record.is_none())
            .take(usize::try_from(unread_max).unwrap_or(usize::MAX));
        let mut pages = pages_of(&self.index.queues[&row.queue].visible_pages, lane).peekable();
        if pages.peek().is_none() {
            Box::new(unread)
        } else if order == Order::RecordsFirst {
            Box::new(self.in_state(pages, DeliveryState::Visible).chain(unread))
        } else if self.is_repeaters_turn(lane) {
            Box::new(self.repeaters(lane).chain(self.other_records(lane)).chain(unread))
        } else if self.yielding_overtaker(lane).is_some() {
            Box::new(unread.chain(self.other_records(lane)).chain(self.repeaters(lane)))
        } else {
            Box::new(self.other_records(lane).chain(unread).chain(self.repeaters(lane)))
        }
    }

    /// The fair order without new messages. Without `takes_all`, it ends at a delayed or released one.
    pub(super) fn retries_in_order(
        &self,
        lane: LaneId,
        takes_all: bool,
    ) -> Box<dyn Iterator<Item = MessageView<'_>> + '_> {
        let others: Box<dyn Iterator<Item = MessageView<'_>>> = if takes_all {
            let pages = pages_of(&self.order_index(lane).retries, lane);
            let visible = self.in_state(pages, DeliveryState::Visible);
            Box::new(
                visible.filter(|it| rank(it).is_none() && it.record.is_some_and(Delivery::was_delivered)),
            )
        } else {
            let visible = self.other_records(lane);
            Box::new(visible.take_while(|it| it.record.is_some_and(Delivery::is_retry)))
        };
        if self.is_repeaters_turn(lane) {
            Box::new(self.repeaters(lane).chain(others))
        } else {
            Box::new(others.chain(self.repeaters(lane)))
        }
    }

    fn order_index(&self, lane: LaneId) -> &OrderIndex {
        &self.index.queues[&self.lanes[&lane].queue].order
    }

    /// Page by page, beginning with the repeater that has waited longest.
    fn repeaters(&self, lane: LaneId) -> impl Iterator<Item = MessageView<'_>> {
        self.order_index(lane).repeater_pages(lane).flat_map(|page| {
            let visible = self.in_state(std::iter::once(page), DeliveryState::Visible);
            let mut repeaters: Vec<_> = visible.filter(|message| rank(message).is_some()).collect();
            repeaters.sort_by_key(rank);
            repeaters
        })
    }

    fn other_records(&self, lane: LaneId) -> impl Iterator<Item = MessageView<'_>> {
        self.in_state(
            pages_of(&self.order_index(lane).others, lane),
            DeliveryState::Visible,
        )
        .filter(|message| rank(message).is_none())
    }

    fn is_repeaters_turn(&self, lane: LaneId) -> bool {
        let first = self.repeaters(lane).next().and_then(|first| first.record);
        first.is_some_and(|first| first.yields() == YIELDS_MAX)
    }

    fn yielding_overtaker(&self, lane: LaneId) -> Option<Position> {
        let first = self.other_records(lane).next()?;
        (first.position.offset > self.lanes[&lane].next && first.record?.yields() == 0)
            .then_some(first.position)
    }

    /// The first ready lane of the same priority that has something else, if `lane` has only repeaters and
    /// they must yield.
    pub(super) fn lane_to_yield_to(&self, lane: LaneId) -> Option<LaneId> {
        let row = &self.lanes[&lane];
        let with_unread = self.may_track_more(row.queue);
        let has_others = |id: &LaneId| {
            with_unread && self.lanes[id].unread > 0 || self.other_records(*id).next().is_some()
        };
        if has_others(&lane) || self.repeaters(lane).next()?.record?.yields() == YIELDS_MAX {
            return None;
        }
        let priority = |id: &LaneId| self.lanes[id].name.priority_and_key().0;
        let ready = self.index.queues[&row.queue].ready.iter().map(|(_, id)| *id);
        ready
            .take(SEARCH_LANES_MAX)
            .take_while(|id| priority(id) == priority(&lane))
            .find(has_others)
    }
}

impl Engine<'_> {
    /// Counts a yield for the lane's messages that let others go first. Call this before `taken` is leased.
    pub(super) fn count_yields(&mut self, lane: LaneId, taken: &[Position]) {
        let index = self.tables.order_index(lane);
        if index.repeaters.is_empty() && index.others.is_empty() || self.tables.is_repeaters_turn(lane) {
            return;
        }
        let repeater = self.tables.repeaters(lane).next().map(|first| first.position);
        for position in repeater.into_iter().chain(self.tables.yielding_overtaker(lane)) {
            if !taken.contains(&position) {
                self.edit_messages(&[position], |_, record| record.count_yield());
            }
        }
    }
}

fn rank(message: &MessageView<'_>) -> Option<RepeaterRank> {
    message.record?.repeater_rank()
}
