//! Adds up the stored bytes of a queue, measuring each dormant lane only once.

use std::collections::BTreeMap;

use super::LanePackKey;
use crate::ids::{LaneId, QueueId};
use crate::lane_pack::LanePackSizes;
use crate::partition::PartitionMachine;

/// About how many awake lanes one step measures, and how many packs and dormant lanes.
const STEP_MAX: usize = 512;

/// One replica's cache.
#[derive(Debug, Default)]
pub struct LaneSizes(BTreeMap<LanePackKey, LanePackSizes>);

impl LaneSizes {
    /// The sum of `measure` over some lanes from `first` on, and where the next step starts, if any.
    pub fn step(
        &mut self,
        machine: &PartitionMachine,
        queue: QueueId,
        first: LaneId,
        measure: impl Fn(LaneId) -> u64,
    ) -> (u64, Option<LaneId>) {
        if self.0.len() > machine.tables.packs.len() {
            self.0.retain(|key, _| machine.tables.packs.contains_key(key));
        }
        let Some(index) = machine.index.queues.get(&queue) else {
            return (0, None);
        };
        // A step covers a range of ids, so a lane that wakes between two steps counts once.
        let mut next = index.lanes.range(first..).nth(STEP_MAX).copied();
        let (mut bytes, mut work) = (0, 0);
        for (key, pack) in machine.packs_from(queue, first) {
            let end = next.unwrap_or(LaneId(u64::MAX));
            if work >= STEP_MAX || key.1 >= end {
                next = Some(key.1.min(end));
                break;
            }
            let sizes = self.0.entry(key).or_default();
            sizes.update(pack, |lane| {
                work += 1;
                measure(lane)
            });
            bytes += sizes.before(pack.position(end)) - sizes.before(pack.position(first));
            work += 1;
        }
        let awake = index.lanes.range(first..next.unwrap_or(LaneId(u64::MAX)));
        (bytes + awake.copied().map(measure).sum::<u64>(), next)
    }
}
