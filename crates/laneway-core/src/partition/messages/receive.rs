//! Leasing visible messages.

use std::sync::Arc;

use super::controls::costs::Meter;
use super::index::ready_rank;
use super::order::Order;
use super::{Engine, MessageTables, plus_seconds};
use crate::ids::{LaneId, QueueId};
use crate::messages::controls::LaneChoice;
use crate::messages::forms::ReceivePlan;
use crate::messages::{
    BATCH_MESSAGES_MAX, DeliveryState, Leased, MessageReply, NONCE_INDEX_MASK, Operation, Position, Queue,
    Receipt, Received, Rejection, TRACKED_MESSAGES_MAX,
};
use crate::time::WallTime;

/// Bounds a receive that keeps meeting exhausted messages.
const LANE_VISITS_MAX: usize = 256;

/// The lanes that the leader chose for a receive, and that it has not visited yet, with the order in each.
#[derive(Clone, Copy)]
pub(super) enum Choice<'a> {
    /// So many messages of each lane. After those the ready lanes take turns.
    Oldest(&'a [(LaneId, u32)], Order),
    /// Only these lanes, and only messages that have a record.
    Retries(&'a [LaneId], Order),
    /// Only these lanes, and every message that was delivered before, in the fair order.
    AllRetries(&'a [LaneId]),
}

impl<'a> Choice<'a> {
    fn new(tables: &MessageTables, lanes: &'a mut LaneChoice, is_fair: bool) -> Self {
        if is_fair && let LaneChoice::Retries(lanes) | LaneChoice::AllRetries(lanes) = lanes {
            lanes.sort_by_cached_key(|lane| tables.live_lane(*lane).and_then(ready_rank));
        }
        let order = if is_fair { Order::Fair } else { Order::RecordsFirst };
        match lanes {
            LaneChoice::Oldest(lanes) => Self::Oldest(lanes, order),
            LaneChoice::Retries(lanes) => Self::Retries(lanes, order),
            LaneChoice::AllRetries(lanes) => Self::AllRetries(lanes),
        }
    }

    /// A FIFO group has only one order.
    fn order(self, queue: &Queue) -> Order {
        match self {
            _ if queue.is_fifo() => Order::RecordsFirst,
            Self::Oldest(_, order) | Self::Retries(_, order) => order,
            Self::AllRetries(_) => Order::Fair,
        }
    }

    /// The fair order can put unread messages first, so a count of retries does not exclude them.
    fn skips_unread(self) -> bool {
        matches!(self, Self::Retries(_, Order::Fair) | Self::AllRetries(_))
    }

    /// The next lane, and the most messages to take from it.
    fn next_lane(
        &mut self,
        tables: &MessageTables,
        id: QueueId,
        priority_min: u8,
    ) -> Option<(LaneId, usize)> {
        let &(_, in_turn) = tables.index.queues[&id].ready.first()?;
        let choice = *self;
        match self {
            Self::Retries(lanes, _) | Self::AllRetries(lanes) => {
                std::iter::from_fn(|| lanes.split_off_first())
                    .map(|lane| {
                        (
                            *lane,
                            tables.due_retries(id, *lane, BATCH_MESSAGES_MAX as usize, choice),
                        )
                    })
                    .find(|(_, count)| *count > 0)
            }
            Self::Oldest(..) if priority_min > 0 && tables.top_priority(id) < Some(priority_min) => None,
            Self::Oldest(lanes, _) => {
                let chosen = std::iter::from_fn(|| lanes.split_off_first())
                    .find(|(lane, count)| *count > 0 && tables.may_take_turn(*lane, in_turn));
                Some(chosen.map_or((in_turn, usize::MAX), |(lane, count)| (*lane, *count as usize)))
            }
        }
    }
}

impl Engine<'_> {
    pub(super) fn receive(&mut self, id: QueueId, stored: Operation) -> Result<MessageReply, Rejection> {
        let mut plan = ReceivePlan::from_stored(stored).expect("the caller matched a receive");
        let (receive, grant, worker) = (plan.receive, plan.grant, &plan.worker);
        let mut choice = Choice::new(self.tables, &mut plan.lanes, plan.is_fair);
        let queue = Arc::clone(&self.tables.queues[&id].queue);
        self.tables.check_grant(&queue, grant)?;
        let settings = &queue.settings;
        let seconds = receive.visibility_seconds.unwrap_or(settings.visibility_seconds);
        let room = receive
            .in_flight_max
            .saturating_sub(self.tables.counts(id).in_flight);
        if room == 0 && self.tables.is_receivable(id) {
            return Err(Rejection::InFlightFull);
        }
        let wanted = room.min(u64::from(receive.messages_max.min(BATCH_MESSAGES_MAX)));
        let wanted = usize::try_from(wanted).expect("at most one batch");
        let (now, priority_min) = (self.now, grant.map_or(0, |grant| grant.priority_min));
        let order = choice.order(&queue);
        let (mut messages, mut meter) = (Vec::new(), Meter::new(&queue, grant));
        let (mut visited_any, mut found_any) = (false, false);
        for _ in 0..LANE_VISITS_MAX {
            if settings.paused || messages.len() >= wanted || meter.need.is_some() {
                break;
            }
            let Some((lane, count)) = choice.next_lane(self.tables, id, priority_min) else {
                break;
            };
            let lane = self.yield_turn(&queue, lane, choice);
            let count = count.min(wanted - messages.len());
            let messages_max = count.min(self.tables.key_room(lane, now.lease));
            let mut positions = self.tables.deliverable(&queue, lane, messages_max, choice);
            (visited_any, found_any) = (true, found_any || !positions.is_empty());
            if self.expire_overdue(id, &positions) || !self.afford(&mut meter, lane, &mut positions) {
                continue;
            }
            let before = messages.len();
            self.lease(&queue, &positions, (receive.nonce, seconds), order, &mut messages);
            self.start_attempts(&queue, &messages[before..], worker);
            self.pay(&mut meter, lane, &messages[before..]);
            if self.tables.lanes[&lane].turn.is_some() {
                self.set_ready(lane, true);
            }
        }
        if visited_any && !found_any {
            return Err(Rejection::TrackedFull);
        }
        self.close_meter(&meter, !messages.is_empty())?;
        // The reader must not drop the backlog of a group that was parked, nor what belongs in the
        // dead-letter queue.
        let is_kept = |leased: &Leased| self.tables.parking.contains_key(&leased.receipt.position.lane);
        let retention_cutoff = if messages.iter().any(is_kept) || self.tables.dead_letters_expired(id) {
            WallTime(0)
        } else {
            settings.retention_cutoff(now.wall)
        };
        Ok(MessageReply::Received(Received {
            messages,
            at: now.wall,
            visible_at: now.wall.plus_seconds(u64::from(seconds)),
            retention_cutoff,
            dead_letters_due: self.tables.has_dead_letters_due(id),
        }))
    }

    /// Returns the lane that delivers in the turn of `lane`. One that yields keeps its turn.
    fn yield_turn(&mut self, queue: &Queue, lane: LaneId, choice: Choice<'_>) -> LaneId {
        if choice.order(queue) == Order::Fair
            && !choice.skips_unread()
            && let Some(other) = self.tables.lane_to_yield_to(lane)
        {
            self.count_yields(lane, &[]);
            return other;
        }
        lane
    }

    fn lease(
        &mut self,
        queue: &Queue,
        positions: &[Position],
        (nonce, seconds): (u64, u32),
        order: Order,
        messages: &mut Vec<Leased>,
    ) {
        let Some(first) = positions.first() else { return };
        if order == Order::Fair {
            self.count_yields(first.lane, positions);
        }
        let (now, own) = (
            self.now,
            self.tables
                .own_retries(queue.queue_id(), first.lane, positions.iter().copied()),
        );
        self.edit_messages(positions, |position, record| {
            if own
                .of(position)
                .is_exhausted(&queue.settings, record.receive_count)
            {
                record.state = DeliveryState::Exhausted;
                return;
            }
            if record.receive_count == 0 {
                record.first_received = now.wall;
            }
            record.receive_count = record.receive_count.saturating_add(1);
            match order {
                Order::Fair => record.count_delivery(now.lease),
                Order::RecordsFirst => record.last_received = now.lease,
            }
            record.nonce = nonce & !NONCE_INDEX_MASK | messages.len() as u64;
            record.state = DeliveryState::InFlight(plus_seconds(now.lease, seconds));
            messages.push(Leased {
                receipt: Receipt {
                    position,
                    nonce: record.nonce,
                },
                receive_count: record.receive_count,
                first_received: record.first_received,
            });
        });
    }
}

impl MessageTables {
    /// Whether `lane` is ready, and has the queue, priority and group of the lane whose turn it is.
    fn may_take_turn(&self, lane: LaneId, in_turn: LaneId) -> bool {
        let in_turn = &self.lanes[&in_turn];
        self.lane(in_turn.queue, lane)
            .is_some_and(|lane| lane.turn.is_some() && lane.name.group == in_turn.name.group)
    }

    /// The ready lanes of the top priority, if a receive may choose freely among them. `None` if they must
    /// take turns, because one has a FIFO group, tenant or repeater, or if they are too many to compare.
    pub fn interchangeable_lanes(&self, queue: QueueId) -> Option<Vec<LaneId>> {
        let top = self.top_priority(queue);
        let mut lanes = Vec::new();
        let index = self.queue(queue).map(|_| &self.index.queues[&queue])?;
        for (_, id) in &index.ready {
            let (priority, key) = self.lanes[id].name.priority_and_key();
            if Some(priority) != top {
                break;
            }
            let has_repeater = index.order.repeater_pages(*id).next().is_some();
            if !key.is_empty() || has_repeater || lanes.len() == LANE_VISITS_MAX / 2 {
                return None;
            }
            lanes.push(*id);
        }
        Some(lanes)
    }

    /// The next visible messages of a ready lane.
    pub(super) fn deliverable(
        &self,
        queue: &Queue,
        lane: LaneId,
        messages_max: usize,
        choice: Choice<'_>,
    ) -> Vec<Position> {
        let may_track_more = self.may_track_more(queue.queue_id());
        if queue.is_fifo() {
            let mut positions = Vec::new();
            let mut behind_exhausted = false;
            for message in self.messages_from(Position::start_of(lane)).take(messages_max) {
                // Only a message that was received can be exhausted, so no other looks for its job.
                let count = message.receive_count();
                let own = || self.own_retry(queue.queue_id(), message.position);
                let exhausted = count > 0 && own().is_exhausted(&queue.settings, count);
                let blocked = behind_exhausted && !exhausted || message.record.is_none() && !may_track_more;
                if blocked || message.state() != DeliveryState::Visible {
                    break;
                }
                behind_exhausted = exhausted;
                positions.push(message.position);
            }
            return positions;
        }
        let messages = if choice.skips_unread() {
            self.retries_in_order(lane, matches!(choice, Choice::AllRetries(_)))
        } else {
            self.in_order(lane, choice.order(queue), may_track_more)
        };
        messages
            .take(messages_max)
            .map(|message| message.position)
            .collect()
    }

    pub(super) fn may_track_more(&self, queue: QueueId) -> bool {
        self.limited_records(queue) < TRACKED_MESSAGES_MAX
    }
}
