//! Finds a standard queue's oldest messages among its lanes in this partition.
//!
//! Only the payload store knows when a message was stored, and its index differs between replicas. So the
//! leader chooses the lanes and writes them into the receive. A wrong choice affects only the order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::messages::ReceivePlan;
use laneway_core::messages::controls::LaneChoice;
use laneway_core::time::WallTime;

use super::Running;

/// The most messages that one merge looks at.
const DEPTH_MAX: usize = 2_048;

/// A message that keeps failing stays the oldest. After this many receives the lanes take turns again, so
/// that it cannot hold up the others. The machine also counts releases.
const RECEIVES_MAX: u32 = 2;

impl Running {
    /// The time and lane of the next `count` messages, oldest first. `None` if the lanes must take turns.
    pub fn oldest_messages(&self, queue: QueueId, count: usize) -> Option<Vec<(WallTime, LaneId)>> {
        let lanes = self.machine.messages().interchangeable_lanes(queue)?;
        self.merge_by_age(&lanes, count)
    }

    fn merge_by_age(&self, lanes: &[LaneId], count: usize) -> Option<Vec<(WallTime, LaneId)>> {
        let mut stamps: Vec<_> = lanes.iter().map(|lane| self.stamps_of(*lane)).collect();
        let mut next = |at: usize| stamps[at].next().map(|stamp| Reverse((stamp, at)));
        let mut heads: BinaryHeap<_> = (0..lanes.len()).filter_map(&mut next).collect();
        let mut merged = Vec::new();
        while merged.len() < count.min(DEPTH_MAX)
            && let Some(Reverse((stamp, at))) = heads.pop()
        {
            merged.push((stamp?, lanes[at]));
            heads.extend(next(at));
        }
        Some(merged)
    }

    /// When the lane's visible messages were stored. `None` for one that cannot be ordered by that.
    fn stamps_of(&self, lane: LaneId) -> impl Iterator<Item = Option<WallTime>> {
        let tables = self.machine.messages();
        let start = tables.live_lane(lane).map_or(WallTime(0), |row| row.oldest);
        let mut stamp = start;
        let mut stored_together = Offset(0)..Offset(0);
        tables.in_delivery_order(lane).map(move |message| {
            let offset = message.position.offset;
            if !stored_together.contains(&offset) {
                let (found, end) = self.payloads().estimate_stamp(lane, offset, start)?;
                stamp = found;
                stored_together = offset..end;
            }
            (message.receive_count() <= RECEIVES_MAX).then_some(stamp)
        })
    }

    /// Makes a receive name the lanes with the oldest messages, if it has a choice. Returns their number.
    pub(super) fn choose_oldest(&mut self, queue: QueueId, plan: &mut ReceivePlan) -> usize {
        let lanes = self
            .lanes_for(queue, plan.receive.messages_max as usize)
            .unwrap_or_default();
        let count = lanes.len();
        plan.lanes = LaneChoice::Oldest(lanes);
        count
    }

    /// How many messages to take from which lane, after those that unapplied receives will take.
    fn lanes_for(&mut self, queue: QueueId, wanted: usize) -> Option<Vec<(LaneId, u32)>> {
        let lanes = self.machine.messages().interchangeable_lanes(queue)?;
        let ahead = self.overlay.add_receive(queue, wanted);
        if lanes.len() < 2 || ahead >= DEPTH_MAX {
            return None;
        }
        let mut counts: Vec<(LaneId, u32)> = Vec::new();
        for (_, lane) in self.merge_by_age(&lanes, ahead + wanted)?.into_iter().skip(ahead) {
            match counts.iter_mut().find(|(known, _)| *known == lane) {
                Some((_, count)) => *count += 1,
                None => counts.push((lane, 1)),
            }
        }
        Some(counts)
    }
}
