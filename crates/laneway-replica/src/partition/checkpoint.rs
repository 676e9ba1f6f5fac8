//! Cutting a checkpoint: the maintenance thread asks for rows bit by bit, so that `apply` never stalls.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use laneway_core::ids::QueueId;
use laneway_core::messages::SendItem;
use laneway_core::rows::{Row, RowKey};
use laneway_core::time::WallTime;
use laneway_raft::CheckpointName;
use laneway_storage::dedup::FrozenDedup;
use laneway_storage::payload::PayloadCut;
use tokio::sync::mpsc::UnboundedSender;

use super::running::{LogPosition, Running};

/// Rows in one part.
const ROWS_PER_STEP: usize = 4_000;

/// A part of a checkpoint on its way to the file.
pub(crate) enum CheckpointPart {
    /// First: where it is cut, and what else belongs to it.
    Cut {
        applied: LogPosition,
        membership: Bytes,
        payloads: PayloadCut,
        dedup: FrozenDedup,
        /// Neither a queue's dedup window nor a push that is sent again reaches further back.
        dedup_from: WallTime,
        /// The stamp of the newest entry in it.
        wall: WallTime,
    },
    /// Rows as of the cut; `done` with the last ones.
    Rows {
        rows: Vec<(RowKey, Option<Row>)>,
        done: bool,
    },
}

impl Running {
    pub(super) fn begin_checkpoint(&mut self, full: bool, to: UnboundedSender<CheckpointPart>) {
        // Nothing is applied yet: `to` is dropped, and there is no checkpoint.
        let Some(applied) = self.applied else { return };
        if self.rows_wanted.take().is_some() {
            self.machine.abandon_checkpoint();
        }
        self.machine.begin_checkpoint(full);
        self.handle.bytes_since_checkpoint.store(0, Ordering::Relaxed);
        let cut = CheckpointPart::Cut {
            applied,
            membership: self.membership.clone(),
            payloads: self.stores.payloads.cut(),
            dedup: self
                .stores
                .dedup
                .freeze_for(self.dedup_windows().map(|(queue, _)| queue)),
            dedup_from: self.dedup_from(),
            wall: self.machine.stamps().wall,
        };
        if to.send(cut).is_ok() {
            self.rows_wanted = Some(to);
        } else {
            self.machine.abandon_checkpoint();
        }
    }

    /// Every queue that may own dedup rows, and for how many seconds they count. Other rows are dropped.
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

    fn dedup_from(&self) -> WallTime {
        let seconds = self
            .dedup_windows()
            .map(|(_, seconds)| seconds)
            .max()
            .unwrap_or(0);
        let seconds = seconds.max(self.limits.push_repeats_seconds());
        WallTime(
            self.machine
                .stamps()
                .wall
                .0
                .saturating_sub(seconds.saturating_mul(1_000_000)),
        )
    }

    pub(super) fn checkpoint_step(&mut self) {
        let Some(to) = self.rows_wanted.take() else { return };
        let step = self.machine.checkpoint_step(ROWS_PER_STEP);
        let done = step.done;
        if to
            .send(CheckpointPart::Rows {
                rows: step.rows,
                done,
            })
            .is_err()
        {
            self.machine.abandon_checkpoint();
        } else if !done {
            self.rows_wanted = Some(to);
        }
    }

    pub(super) fn abandon_checkpoint(&mut self) {
        self.rows_wanted = None;
        self.machine.abandon_checkpoint();
    }

    pub(super) fn checkpoint_written(&mut self, name: CheckpointName) {
        self.handle.checkpoint_index.store(name.index, Ordering::Release);
        self.checkpoint = Some(name);
    }
}
