//! Queries for quotas: which lanes and per-key rates a queue has.

use super::MessageTables;
use crate::ids::{LaneId, QueueId, Slot};
use crate::messages::LaneName;
use crate::messages::controls::SlotKey;

impl MessageTables {
    pub fn lane_count(&self, queue: QueueId) -> usize {
        self.index.queues.get(&queue).map_or(0, |index| index.lanes.len())
    }

    pub fn has_lane_named(&self, queue: QueueId, name: &LaneName) -> bool {
        let index = self.index.queues.get(&queue);
        index.is_some_and(|index| index.names.contains_key(name))
    }

    /// The queue's keys that have used some of their rate, in order, starting at `first`.
    pub fn key_rates_from(&self, queue: QueueId, first: Option<SlotKey>) -> impl Iterator<Item = SlotKey> {
        let (hash, slot) = first.map_or((0, Slot(0)), |first| (first.hash, first.slot));
        let later = self.key_rates.range(SlotKey { queue, hash, slot }..);
        later
            .map(|(key, _)| *key)
            .take_while(move |key| key.queue == queue)
    }

    /// The queue's lanes in id order, starting at `first`.
    pub fn lane_ids_from(&self, queue: QueueId, first: LaneId) -> impl Iterator<Item = LaneId> {
        let index = self.index.queues.get(&queue).into_iter();
        index.flat_map(move |index| index.lanes.range(first..)).copied()
    }
}
