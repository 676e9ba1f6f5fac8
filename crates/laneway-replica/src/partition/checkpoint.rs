//! Captures what a partition's checkpoint holds besides its machine: the payloads' locations and the dedup
//! rows. It also decides which dedup rows may expire. See `docs/internals/snapshots.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::QueueId;
use laneway_core::messages::SendItem;
use laneway_core::time::WallTime;

use super::running::Running;
use crate::stores::StoresCut;

impl Running {
    /// Captures the stores for a checkpoint, and starts counting bytes towards the next one.
    pub(super) fn stores_cut(&self) -> StoresCut {
        self.handle.bytes_since_checkpoint.store(0, Ordering::Relaxed);
        let queues = self.dedup_windows().map(|(queue, _)| queue);
        StoresCut {
            stores: Arc::clone(&self.stores),
            payloads: self.stores.payloads.cut(),
            dedup: self.stores.dedup.freeze_for(queues),
            dedup_from: self.dedup_from(),
            wall: self.machine.stamps().wall,
        }
    }

    /// Every queue that may own dedup rows, with its window in seconds. Rows of other queues are dropped.
    fn dedup_windows(&self) -> impl Iterator<Item = (QueueId, u64)> + '_ {
        let lane_queues = self
            .machine
            .queue_ids()
            .filter_map(|queue| self.machine.queue(queue));
        let message_queues = self.machine.messages().queues();
        lane_queues
            .map(|row| (row.id, row.settings.dedup_window_seconds))
            .chain(message_queues.map(|queue| (queue.queue_id(), SendItem::result_window_seconds(true))))
    }

    /// The wall time before which no dedup row is needed any more.
    fn dedup_from(&self) -> WallTime {
        let seconds = self
            .dedup_windows()
            .map(|(_, seconds)| seconds)
            .max()
            .unwrap_or(0);
        let seconds = seconds.max(self.limits.push_row_seconds());
        WallTime(
            self.machine
                .stamps()
                .wall
                .0
                .saturating_sub(seconds.saturating_mul(1_000_000)),
        )
    }
}
