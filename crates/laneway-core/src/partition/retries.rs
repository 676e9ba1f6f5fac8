//! Finds the retries that are due, in either kind of queue. A leader delivers only those while a queue's
//! failures fill the memory.

use super::PartitionMachine;
use crate::ids::{LaneId, QueueId};

impl PartitionMachine {
    /// The lanes from `first` on that may have a retry, ascending. Healthy lanes cost nothing.
    pub fn retry_candidates(&self, queue: QueueId, first: LaneId) -> impl Iterator<Item = LaneId> {
        let index = self.index.queues.get(&queue).into_iter();
        let stuck = index.flat_map(move |index| index.stuck.lanes_from(first));
        stuck.chain(self.messages().retry_candidates(queue, first))
    }

    /// Whether the lane can deliver a retry at the last stamps. Without `group`, any consumer counts.
    pub fn has_retry_due(&self, queue: QueueId, lane: LaneId, group: Option<&str>) -> bool {
        let Some(view) = self.lane(lane) else {
            return self.messages().has_retry_due(queue, lane);
        };
        self.groups_on(lane).any(|(name, state)| {
            group.is_none_or(|group| group == name)
                && self.is_stuck(lane, view, name, state)
                && self.deliverable_messages(lane, name) > 0
        })
    }
}
