//! Reclaiming empty lanes.
//!
//! Clients save offsets by lane name, and so do dedup rows. A name must therefore never reuse an offset.
//! Instead of a row per reclaimed lane, each (queue, slot) keeps the highest reclaimed tail, and its new
//! lanes start there.

use std::collections::BTreeSet;

use super::PartitionMachine;
use crate::command::ReclaimLanes;
use crate::ids::{LaneId, Offset, QueueId, SLOTS, Slot};
use crate::reply::{Outcome, Reply, StoreChange};
use crate::rows::RowKey;

impl PartitionMachine {
    /// Whether a lane has no message, lease, dead letter or stream state.
    pub fn is_reclaimable(&self, id: LaneId) -> bool {
        self.lane_row(id).is_some_and(|lane| {
            lane.head == lane.tail
                && lane.groups.iter().all(|group| group.lease.is_none())
                && self.dead_letters_of_lane(id).next().is_none()
                && !self.has_stream_state(id)
        })
    }

    /// Whether at most a sixteenth of [`super::Limits::lanes_max`] is free.
    pub fn is_near_lane_limit(&self) -> bool {
        let lanes_max = u64::from(self.limits.lanes_max);
        self.lane_count() as u64 >= lanes_max - lanes_max / 16
    }

    /// The offset of the next message pushed to a lane, whether or not the lane exists.
    pub fn next_offset(&self, queue: QueueId, name: &str) -> Offset {
        self.tail_or_floor(self.lane_id(queue, name), queue, name)
    }

    /// The offset at which a lane was created.
    pub fn lane_start(&self, id: LaneId) -> Offset {
        match self.dormant(id) {
            Some(lane) => lane.pack.start(lane.at),
            None => self.tables.lane_starts.get(&id).copied().unwrap_or_default(),
        }
    }

    pub(super) fn tail_or_floor(&self, lane: Option<LaneId>, queue: QueueId, name: &str) -> Offset {
        match lane {
            Some(lane) => self.any_lane(lane).expect("the caller has seen the lane").tail,
            None => self.offset_floor(queue, Slot::of(queue, name)),
        }
    }

    /// Records and returns the first offset of a new lane.
    pub(super) fn start_at_floor(&mut self, queue: QueueId, id: LaneId) -> Offset {
        let floor = self.offset_floor(queue, id.slot());
        if floor > Offset(0) {
            self.touch(RowKey::LaneStart(id));
            self.tables.lane_starts.insert(id, floor);
        }
        floor
    }

    pub(super) fn reclaim_lanes(&mut self, reclaim: &ReclaimLanes) -> Outcome {
        // A prepared transaction has reserved no room to create these lanes again.
        let prepared = self.bundles().filter_map(|(id, _)| self.prepared(id));
        let reserved: BTreeSet<LaneId> = prepared
            .flat_map(|prepared| &prepared.bundle.pushes)
            .filter_map(|push| self.lane_id(push.queue, &push.lane))
            .collect();
        let mut outcome = Outcome::reply(Reply::Trimmed);
        for &id in &reclaim.lanes {
            if self.is_reclaimable(id) && !reserved.contains(&id) {
                outcome.changes.push(self.reclaim_lane(id));
            }
        }
        outcome
    }

    /// Removes a reclaimable lane.
    pub(super) fn reclaim_lane(&mut self, id: LaneId) -> StoreChange {
        self.wake(id);
        let lane = &self.tables.lanes[&id];
        let (queue, slot) = (lane.queue, id.slot());
        let floor = lane.tail.max(self.offset_floor(queue, slot));
        self.touch(RowKey::OffsetFloor(queue, slot));
        self.tables.offset_floors.insert((queue, slot), floor);
        self.uncount_lane(id);
        self.drop_lane(id);
        let index = self.index.queues.get_mut(&queue);
        index
            .expect("a reclaimable lane has a live queue")
            .lanes
            .remove(&id);
        StoreChange::LaneDropped { lane: id }
    }

    pub(super) fn remove_offset_floors(&mut self, queue: QueueId) {
        let of_queue = (queue, Slot(0))..(queue, Slot(SLOTS));
        while let Some((&(_, slot), _)) = self.tables.offset_floors.range(of_queue.clone()).next() {
            self.remove_row(RowKey::OffsetFloor(queue, slot));
        }
    }

    fn offset_floor(&self, queue: QueueId, slot: Slot) -> Offset {
        self.tables
            .offset_floors
            .get(&(queue, slot))
            .copied()
            .unwrap_or_default()
    }
}
