//! Indexes and counts derived from the rows.
//!
//! - A *page* is the row with the [`Delivery`] records of `PAGE_OFFSETS` consecutive offsets of a lane.
//! - An *unread* message is visible and has no record yet.
//! - A *moved* message was copied from another lane, and its record keeps its [`Age`].
//! - A *parked* lane is a FIFO group whose head has used up its attempts and waits for an operator.
//! - A *scheduled* lane holds a slot's messages that are not due yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::MessageTables;
use super::children::index::ChildIndex;
use super::controls::index::ControlIndex;
use super::controls::keys::KeyIndex;
use super::jobs::index::JobIndex;
use super::jobs::lists::ListIndex;
use super::order::{OrderIndex, OrderSummary};
use super::page::is_hole;
use super::stuck::{StuckIndex, StuckSummary};
use super::workflows::index::StepIndex;
use crate::ids::{LaneId, QueueId};
use crate::messages::controls::{NOT_DUE, PRIORITY_MAX, SlotKey};
use crate::messages::{Age, Delivery, DeliveryState, LaneName, MessageLane, Position, Queue};
use crate::time::{LeaseTime, WallTime};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Index {
    pub(super) queues: QueueIndexes,
    /// Lanes of purged or deleted queues, by queue and generation.
    pub(super) dead: BTreeMap<(QueueId, u64), BTreeSet<LaneId>>,
    /// The earliest deadline of each queue.
    pub(super) deadlines: BTreeSet<(LeaseTime, QueueId)>,
    /// When each queue next has a scheduled message that becomes due, or a message that may expire.
    pub(super) due: BTreeSet<(WallTime, QueueId)>,
    /// When each per-key rate limit next refills.
    pub(super) key_deadlines: BTreeSet<(LeaseTime, SlotKey)>,
    pub(super) jobs: JobIndex,
    pub(super) lists: ListIndex,
    pub(super) steps: StepIndex,
    pub(super) children: ChildIndex,
}

/// The indexes of the queues that have a live lane here. Indexing it with any other queue gives an empty one.
#[derive(Debug, Default, PartialEq)]
pub(super) struct QueueIndexes(BTreeMap<QueueId, Box<QueueIndex>>);

impl QueueIndexes {
    pub(super) fn get(&self, queue: &QueueId) -> Option<&QueueIndex> {
        self.0.get(queue).map(Box::as_ref)
    }

    pub(super) fn remove(&mut self, queue: &QueueId) -> Option<Box<QueueIndex>> {
        self.0.remove(queue)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &QueueId> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &QueueIndex> {
        self.0.values().map(Box::as_ref)
    }
}

impl std::ops::Index<&QueueId> for QueueIndexes {
    type Output = QueueIndex;

    fn index(&self, queue: &QueueId) -> &QueueIndex {
        static EMPTY: LazyLock<QueueIndex> = LazyLock::new(QueueIndex::default);
        self.get(queue).unwrap_or_else(|| &EMPTY)
    }
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct QueueIndex {
    pub(super) lanes: BTreeSet<LaneId>,
    pub(super) names: BTreeMap<LaneName, LaneId>,
    pub(super) lanes_by_age: BTreeSet<(WallTime, LaneId)>,
    /// Lanes with a message to deliver, by [`ready_rank`].
    pub(super) ready: BTreeSet<(u64, LaneId)>,
    /// Lanes with a message to dead-letter. In a queue that parks, the parked lanes.
    pub(super) movable: BTreeSet<LaneId>,
    /// Lanes that are empty, or whose `head` can advance to free settled payloads.
    pub(super) trimmable: BTreeSet<LaneId>,
    /// Pages by their earliest deadline.
    pub(super) deadlines: BTreeSet<(LeaseTime, Position)>,
    /// Pages by their oldest moved message.
    pub(super) moved_pages: BTreeSet<(Age, Position)>,
    /// The moved messages that have a record, by the tag of their id or else by their age.
    pub(super) moved: BTreeSet<(u64, Position)>,
    /// Lanes with dead letters that have no record.
    pub(super) unread_dead_letters: BTreeSet<LaneId>,
    /// Lanes with a parking row, which retention spares.
    pub(super) kept: BTreeSet<LaneId>,
    /// `lanes_by_age` without the kept and the scheduled lanes, so that retention never looks at them.
    pub(super) expiring_lanes: BTreeSet<(WallTime, LaneId)>,
    /// `moved_pages` without those of kept lanes.
    pub(super) expiring_pages: BTreeSet<(Age, Position)>,
    pub(super) visible_pages: BTreeSet<Position>,
    pub(super) order: OrderIndex,
    pub(super) exhausted_pages: BTreeSet<Position>,
    pub(super) counts: MessageCounts,
    /// How many of `counts.tracked` are holes.
    pub(super) holes: u64,
    /// Counts of dead letters, by the queue they came from.
    pub(super) by_source: BTreeMap<QueueId, MessageCounts>,
    pub(super) stuck: StuckIndex,
    pub(super) controls: ControlIndex,
    /// Present while the queue takes groups, or has per-key limits.
    pub(super) keys: Option<Box<KeyIndex>>,
}

/// Messages by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    pub visible: u64,
    pub in_flight: u64,
    pub delayed: u64,
    /// Exhausted, or held by a redrive.
    pub moving: u64,
    /// Delivery records, in any state.
    pub tracked: u64,
}

impl MessageCounts {
    pub fn total(self) -> u64 {
        self.visible + self.in_flight + self.delayed + self.moving
    }

    pub(super) fn unread(visible: u64) -> Self {
        Self {
            visible,
            ..Self::default()
        }
    }

    pub(super) fn replace(&mut self, old: Self, new: Self) {
        self.visible = self.visible + new.visible - old.visible;
        self.in_flight = self.in_flight + new.in_flight - old.in_flight;
        self.delayed = self.delayed + new.delayed - old.delayed;
        self.moving = self.moving + new.moving - old.moving;
        self.tracked = self.tracked + new.tracked - old.tracked;
    }
}

/// What a page contributes to the indexes.
#[derive(Clone, Copy, Default)]
pub(super) struct PageSummary {
    pub(super) counts: MessageCounts,
    pub(super) holes: u64,
    due: Option<WallTime>,
    exhausted: bool,
    deadline: Option<LeaseTime>,
    pub(super) age: Option<Age>,
    stuck: StuckSummary,
    order: OrderSummary,
}

impl PageSummary {
    pub(super) fn of(records: &[Delivery]) -> Self {
        let mut summary = Self::default();
        summary.counts.tracked = records.len() as u64;
        for record in records {
            summary.stuck.add(record);
            match record.state {
                DeliveryState::Visible => {
                    summary.counts.visible += 1;
                    summary.order.add(record);
                }
                DeliveryState::InFlight(_) => summary.counts.in_flight += 1,
                DeliveryState::Delayed(_) => summary.counts.delayed += 1,
                DeliveryState::Exhausted | DeliveryState::Held => summary.counts.moving += 1,
                DeliveryState::Done => {
                    summary.holes += u64::from(is_hole(record));
                    continue;
                }
            }
            summary.exhausted |= record.state == DeliveryState::Exhausted;
            if let Some(due) = record.due() {
                summary.due = summary
                    .due
                    .into_iter()
                    .chain([due])
                    .filter(|due| *due != NOT_DUE)
                    .min();
            } else if let DeliveryState::InFlight(until) | DeliveryState::Delayed(until) = record.state
                && record.state != DeliveryState::PREPARED
            {
                summary.deadline = Some(summary.deadline.map_or(until, |other| other.min(until)));
            }
            if let Some(age) = record.age {
                summary.age = Some(summary.age.map_or(age, |other| other.min(age)));
            }
        }
        summary
    }
}

impl Index {
    pub(super) fn queue_mut(&mut self, queue: QueueId) -> &mut QueueIndex {
        self.queues.0.get_mut(&queue).expect("the queue has a live lane")
    }

    pub(super) fn add_lane(&mut self, id: LaneId, lane: &MessageLane, queue: &Queue) {
        let index = self.queues.0.entry(lane.queue).or_insert_with(|| {
            Box::new(QueueIndex {
                keys: KeyIndex::of(queue),
                ..QueueIndex::default()
            })
        });
        index.lanes.insert(id);
        index.names.insert(lane.name.clone(), id);
        index.lanes_by_age.insert((lane.oldest, id));
        set_member(
            &mut index.expiring_lanes,
            (lane.oldest, id),
            !lane.name.is_scheduled(),
        );
        rekey(&mut index.ready, id, None, ready_rank(lane));
        if let Some(keys) = &mut index.keys {
            keys.set_lane(id, lane, true);
        }
        index.recount(lane, MessageCounts::default(), MessageCounts::unread(lane.unread));
    }

    pub(super) fn update_page(
        &mut self,
        lane: &MessageLane,
        page: Position,
        old: PageSummary,
        new: PageSummary,
    ) {
        let index = self.queue_mut(lane.queue);
        let old_deadline = index.next_deadline();
        index.recount(lane, old.counts, new.counts);
        index.holes = index.holes + new.holes - old.holes;
        rekey(&mut index.deadlines, page, old.deadline, new.deadline);
        rekey(&mut index.moved_pages, page, old.age, new.age);
        if !index.kept.contains(&page.lane) {
            rekey(&mut index.expiring_pages, page, old.age, new.age);
        }
        index.stuck.update_page(page, old.stuck, new.stuck);
        if !lane.name.group.is_empty() {
            index
                .stuck
                .update_tracked(page.lane, old.counts.total(), new.counts.total());
        }
        set_member(&mut index.visible_pages, page, new.counts.visible > 0);
        index.order.update_page(page, old.order, new.order);
        set_member(&mut index.exhausted_pages, page, new.exhausted);
        let new_deadline = index.next_deadline();
        rekey(&mut self.deadlines, lane.queue, old_deadline, new_deadline);
        self.set_page_due(lane.queue, page, old.due, new.due);
    }
}

/// A ready lane's place in the order of receives: by priority, and then by turn.
pub(super) fn ready_rank(lane: &MessageLane) -> Option<u64> {
    let below_top = u64::from(PRIORITY_MAX - lane.name.priority_and_key().0);
    lane.turn.map(|turn| below_top << 60 | turn)
}

impl QueueIndex {
    pub(super) fn next_deadline(&self) -> Option<LeaseTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn recount(&mut self, lane: &MessageLane, old: MessageCounts, new: MessageCounts) {
        self.counts.replace(old, new);
        self.controls.recount(lane, old, new);
        if let Some(keys) = &mut self.keys {
            keys.recount(lane, old.in_flight, new.in_flight);
        }
        if let Some(source) = lane.name.source {
            let counts = self.by_source.entry(source).or_default();
            counts.replace(old, new);
            if *counts == MessageCounts::default() {
                self.by_source.remove(&source);
            }
        }
    }
}

impl MessageTables {
    /// Takes a live lane out of retention's indexes, or puts it back.
    pub(super) fn set_kept(&mut self, id: LaneId, kept: bool) {
        let lane = &self.lanes[&id];
        let index = self.index.queue_mut(lane.queue);
        set_member(&mut index.kept, id, kept);
        set_member(&mut index.expiring_lanes, (lane.oldest, id), !kept);
        for (page, records) in self.pages.range(Position::start_of(id)..=Position::end_of(id)) {
            if let Some(age) = PageSummary::of(records).age {
                set_member(&mut index.expiring_pages, (age, *page), !kept);
            }
        }
    }

    /// Updates which background work a live lane needs, and returns whether it has a message to deliver.
    pub(super) fn classify(&mut self, id: LaneId) -> bool {
        #[cfg(test)]
        super::tests::count_lane_visit();
        self.classify_stuck(id);
        let lane = &self.lanes[&id];
        let first = self
            .messages_from(Position::start_of(id))
            .next()
            .map(|message| message.state());
        let trimmable = first.is_none() || self.can_advance_head(id, lane);
        let index = self.index.queue_mut(lane.queue);
        let (ready, movable) = if self.queues[&lane.queue].queue.is_fifo() {
            (
                first == Some(DeliveryState::Visible),
                first == Some(DeliveryState::Exhausted),
            )
        } else {
            let any = |pages| pages_of(pages, id).next().is_some();
            (
                lane.unread > 0 || any(&index.visible_pages),
                any(&index.exhausted_pages),
            )
        };
        set_member(&mut index.movable, id, movable);
        set_member(&mut index.trimmable, id, trimmable);
        if lane.name.source.is_some() {
            set_member(&mut index.unread_dead_letters, id, lane.unread > 0);
        }
        if index.keys.is_some() {
            self.classify_key(id, ready)
        } else {
            ready
        }
    }
}

pub(super) fn pages_of(pages: &BTreeSet<Position>, lane: LaneId) -> impl Iterator<Item = Position> + '_ {
    pages
        .range(Position::start_of(lane)..=Position::end_of(lane))
        .copied()
}

/// Moves `item` from one sort key to another. `None` means that it is not in the set.
pub(super) fn rekey<K: Ord, T: Ord + Copy>(
    set: &mut BTreeSet<(K, T)>,
    item: T,
    old: Option<K>,
    new: Option<K>,
) {
    if old != new {
        if let Some(old) = old {
            set.remove(&(old, item));
        }
        set.extend(new.map(|new| (new, item)));
    }
}

pub(super) fn set_member<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}
