//! Storing messages, and the birth of lanes.

use super::PartitionMachine;
use super::index::{GroupNumber, name_hash};
use crate::command::{Block, Push, PushItem};
use crate::ids::{LANE_SEQUENCE_MAX, LaneId, Offset, QueueId, Slot};
use crate::reply::{Effect, Outcome, Pushed, PushedItem, Refusal, Reply, StoreChange};
use crate::rows::{GroupState, LaneRow, RowKey, SlotRow};
use crate::settings::GroupStart;
use crate::time::WallTime;

/// A push that can be carried out.
pub(super) struct PlannedPush {
    /// `None` if it is yet to be born.
    pub(super) lane: Option<LaneId>,
    pub(super) items: Vec<PushedItem>,
    /// The lane's tail when the offsets in `items` were assigned.
    tail: Offset,
}

impl PartitionMachine {
    pub(super) fn push(&mut self, push: &Push) -> Outcome {
        self.answered(push.request.as_ref(), |machine| {
            let mut effects = Vec::new();
            if let Some(rider) = &push.rider {
                machine.take_row(rider, machine.catalog_version(), &mut effects);
            }
            let mut changes = Vec::new();
            let reply = match machine.push_checked(push, &mut changes, &mut effects) {
                Ok(pushed) => Reply::Pushed(pushed),
                Err(refusal) => Reply::Refused(refusal),
            };
            Outcome {
                reply,
                changes,
                effects,
            }
        })
    }

    /// Changes nothing when it refuses.
    fn push_checked(
        &mut self,
        push: &Push,
        changes: &mut Vec<StoreChange>,
        effects: &mut Vec<Effect>,
    ) -> Result<Pushed, Refusal> {
        let planned = self.plan_push(push)?;
        if planned.lane.is_none() && !self.has_room_for_lane(push, 1, 0) {
            return Err(Refusal::LanesFull);
        }
        Ok(self.store(push, planned, push.block, true, changes, effects))
    }

    /// Where the items of a push would be stored, or are.
    pub(super) fn plan_push(&self, push: &Push) -> Result<PlannedPush, Refusal> {
        if !self.index.queues.contains_key(&push.queue) {
            return Err(Refusal::QueueGone);
        }
        let lane = self.lane_id(push.queue, &push.lane);
        let tail = self.tail_or_floor(lane, push.queue, &push.lane);
        let items = plan(&push.items, tail, self.wall()).ok_or(Refusal::PlanOutdated)?;
        Ok(PlannedPush { lane, items, tail })
    }

    /// Carries a planned push out, whose frames are in `block` of the entry. There must be room if it needs a
    /// new lane.
    pub(super) fn store(
        &mut self,
        push: &Push,
        PlannedPush { lane, items, tail }: PlannedPush,
        block: Block,
        is_counted: bool,
        changes: &mut Vec<StoreChange>,
        effects: &mut Vec<Effect>,
    ) -> Pushed {
        let stored = push
            .items
            .iter()
            .filter(|item| matches!(item, PushItem::Store))
            .count();
        let lane = lane.unwrap_or_else(|| self.bear_lane(push.queue, &push.lane));
        if stored > 0 {
            let count = u32::try_from(stored).expect("an entry holds fewer than 2^32 items");
            self.wake(lane);
            let offset_first = self.append(lane, count, effects);
            assert_eq!(
                offset_first, tail,
                "lane {lane}: the reply names other offsets than were stored"
            );
            if is_counted {
                self.meta_mut().pushed += u64::from(count);
            }
            let dedup = self.tables.queues[&push.queue].settings.dedup_window_seconds > 0;
            changes.push(StoreChange::Stored {
                queue: push.queue,
                lane,
                offset_first,
                count,
                block,
                dedup,
            });
        }
        Pushed { lane, items }
    }

    /// Whether `more` lanes can be born, the last of them that of `push`, with `spare` of its slot left over.
    pub(super) fn has_room_for_lane(&self, push: &Push, more: usize, spare: u32) -> bool {
        let lanes_max = usize::try_from(self.limits.lanes_max).unwrap_or(usize::MAX);
        let slot = self.tables.slots.get(&Slot::of(push.queue, &push.lane));
        let sequence = slot.map_or(0, |row| row.lane_next);
        self.lane_count() + more <= lanes_max && sequence.saturating_add(spare) <= LANE_SEQUENCE_MAX
    }

    fn bear_lane(&mut self, queue: QueueId, name: &str) -> LaneId {
        let slot = Slot::of(queue, name);
        let sequence = self.tables.slots.get(&slot).map_or(0, |row| row.lane_next);
        self.touch(RowKey::Slot(slot));
        self.tables.slots.insert(
            slot,
            SlotRow {
                lane_next: sequence + 1,
            },
        );
        let id = LaneId::new(slot, sequence);
        let start = self.start_at_floor(queue, id);
        self.touch(RowKey::Lane(id));
        let index = self
            .index
            .queues
            .get_mut(&queue)
            .expect("lanes are born in live queues");
        index.lanes.insert(id);
        self.index.names.insert((name_hash(queue, name), id));
        let lane = LaneRow {
            queue,
            name: name.into(),
            head: start,
            tail: start,
            newest: WallTime(0),
            unripe: None,
            groups: vec![GroupState::at(start); index.groups.len()].into(),
        };
        let replaced = self.tables.lanes.insert(id, lane);
        assert!(replaced.is_none(), "lane id {id} is reused: {replaced:?}");
        self.index.uncounted.insert(id);
        id
    }

    /// Adds messages at the tail of a live lane, stamped with the entry's wall time; returns the first
    /// offset.
    pub(super) fn append(&mut self, id: LaneId, count: u32, effects: &mut Vec<Effect>) -> Offset {
        let wall = self.wall();
        let holds = self.holds(self.tables.lanes[&id].queue);
        let lane = self.lane_mut(id);
        let (queue, first) = (lane.queue, lane.tail);
        let (head, cursors) = (lane.head, lane.groups.len());
        assert!(head <= first, "lane {id}: head {head} is beyond tail {first}");
        holds.note(lane, wall);
        lane.tail = first.plus(u64::from(count));
        holds.prune(lane, wall);
        let groups = self.index.queues[&queue].order.clone();
        assert_eq!(cursors, groups.len(), "lane {id} needs one cursor per group");
        for group in groups.iter() {
            self.pass_early(id, *group, first);
            self.refresh(id, *group, effects);
        }
        first
    }

    /// A group that starts at a time still to come, and has nothing before the new messages, passes over
    /// them.
    fn pass_early(&mut self, id: LaneId, group: GroupNumber, first: Offset) {
        let lane = &self.tables.lanes[&id];
        let start = self.index.queues[&lane.queue].groups[group.at()].start;
        let early = matches!(start, GroupStart::At(at) if at > self.wall());
        if early && lane.groups[group.at()].cursor == first {
            let lane = self.lane_mut(id);
            lane.groups[group.at()].cursor = lane.tail;
        }
    }
}

/// Where each item is stored, or was. `None` when an item names a message that is not there.
fn plan(items: &[PushItem], tail: Offset, wall: WallTime) -> Option<Vec<PushedItem>> {
    let mut planned: Vec<PushedItem> = Vec::with_capacity(items.len());
    let mut next = tail;
    for item in items {
        planned.push(match *item {
            PushItem::Store => {
                let offset = next;
                next = next.plus(1);
                PushedItem {
                    offset,
                    wall,
                    duplicate: false,
                }
            }
            PushItem::DuplicateOf { offset, wall } | PushItem::StoredBefore { offset, wall } => {
                if offset >= tail {
                    return None;
                }
                PushedItem {
                    offset,
                    wall,
                    duplicate: matches!(item, PushItem::DuplicateOf { .. }),
                }
            }
            PushItem::DuplicateOfItem(earlier) => {
                let earlier = planned.get(usize::try_from(earlier).ok()?)?;
                PushedItem {
                    duplicate: true,
                    ..*earlier
                }
            }
        });
    }
    (!planned.is_empty()).then_some(planned)
}
