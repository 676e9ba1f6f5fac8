//! Seeks: cursors moved on purpose, either way.

use std::collections::BTreeMap;

use super::PartitionMachine;
use super::index::GroupNumber;
use crate::command::{Seek, SeekTo};
use crate::ids::{LaneId, Offset, QueueId};
use crate::reply::{Outcome, Refusal, Reply};
use crate::rows::Lease;
use crate::settings::GroupStart;

impl PartitionMachine {
    pub(super) fn seek(&mut self, seek: &Seek) -> Outcome {
        self.answered(seek.request.as_ref(), |machine| machine.seek_lanes(seek))
    }

    fn seek_lanes(&mut self, seek: &Seek) -> Outcome {
        let Some(queue) = self.index.queues.get(&seek.queue) else {
            return Outcome::refused(Refusal::QueueGone);
        };
        let Some(&group) = queue.by_name.get(&seek.group) else {
            return Outcome::refused(Refusal::GroupUnknown);
        };
        let lanes: Vec<LaneId> = match seek.lane {
            None => queue.lanes.iter().copied().collect(),
            Some(lane) => queue.lanes.get(&lane).copied().into_iter().collect(),
        };
        let offsets: Option<BTreeMap<LaneId, Offset>> = match &seek.to {
            SeekTo::Tail => None,
            SeekTo::Offsets(offsets) => Some(offsets.iter().copied().collect()),
        };
        let is_held = |lane: &LaneId| {
            let lease = self.tables.lanes[lane].groups[group.at()].lease.as_deref();
            lease.is_some_and(Lease::is_held)
        };
        if lanes.iter().any(is_held) {
            return Outcome::refused(Refusal::BundlePending);
        }
        if seek.lane.is_none() {
            self.end_wait(seek.queue, group);
        }
        let mut effects = Vec::new();
        for id in &lanes {
            self.end_lease(*id, group);
            self.clear_failures(*id, group);
            self.unpark_for_seek(*id, group);
            let lane = self.lane_mut(*id);
            let cursor = match &offsets {
                None => lane.tail,
                Some(offsets) => offsets.get(id).copied().unwrap_or_default().min(lane.tail),
            };
            let state = &mut lane.groups[group.at()];
            state.cursor = cursor;
            state.retries_used = 0;
            state.attempt = 0;
            self.refresh(*id, group, &mut effects);
        }
        let sought = u32::try_from(lanes.len()).expect("a partition has fewer than 2^32 lanes");
        Outcome {
            reply: Reply::Sought(sought),
            changes: Vec::new(),
            effects,
        }
    }

    /// A group that was to start at a time still to come has started: it no longer passes over what is pushed until then.
    fn end_wait(&mut self, queue: QueueId, group: GroupNumber) {
        let waits = |start| matches!(start, GroupStart::At(at) if at > self.wall());
        if waits(self.index.queues[&queue].groups[group.at()].start) {
            self.set_group_start(queue, group, GroupStart::Registration);
        }
    }
}
