//! Reclaiming empty lanes.

use laneway_core::ids::{LaneId, Offset, QueueId, Slot};
use laneway_core::reply::{Reply, StoreChange};

use super::{Lane, Model};

impl Model {
    pub(super) fn reclaim(&mut self, lanes: &[LaneId]) -> Reply {
        for &id in lanes {
            let Some(at) = self.lane_at(id) else { continue };
            let lane = &self.lanes[at];
            let in_use = lane.head < lane.tail()
                || lane.groups.iter().any(|group| group.lease.is_some())
                || self.dead_letters.iter().any(|row| row.lane == id)
                || self.has_prepared_push(lane.queue, &lane.name);
            if !in_use {
                self.reclaimed.push(self.lanes.remove(at));
                self.changes.push(StoreChange::LaneDropped { lane: id });
            }
        }
        Reply::Trimmed
    }

    /// The tail of a lane. A new one starts above all reclaimed lanes of its queue and slot.
    pub(super) fn next_offset(&self, queue: QueueId, name: &str) -> Offset {
        if let Some(at) = self.lane_named(queue, name) {
            return self.lanes[at].tail();
        }
        let same_slot = |lane: &&Lane| lane.queue == queue && lane.id.slot() == Slot::of(queue, name);
        self.reclaimed
            .iter()
            .filter(same_slot)
            .map(Lane::tail)
            .max()
            .unwrap_or_default()
    }
}
