//! Dividing the counters of message queues between the halves of a split.

use super::MessageTables;
use crate::ids::LaneId;
use crate::messages::{MessageReply, MessageRow, QueueState, RedriveCounts};
use crate::partition::PartitionMachine;

impl MessageTables {
    /// A held batch is known to its destinations by this partition's id, so it cannot move.
    pub(crate) fn holds_redrive_batch(&self) -> bool {
        self.queues
            .values()
            .filter_map(|state| state.redrive.as_ref())
            .any(|progress| !progress.held.is_empty())
    }

    /// The child's copy of a row. It keeps the record of imported batches, or a retried batch would be
    /// imported twice.
    pub(crate) fn child_row(&self, mut row: MessageRow, moves: impl Fn(LaneId) -> bool) -> MessageRow {
        if let MessageRow::Queue(state) = &mut row {
            let share = self.redrive_share(state, moves);
            state.dead_lettered = 0;
            if let Some(progress) = &mut state.redrive {
                progress.counts = RedriveCounts::starting(share);
            }
        } else if let MessageRow::ControlState(state) = &mut row {
            state.expired = 0;
        } else if let MessageRow::Reply(
            _,
            MessageReply::Purged(count) | MessageReply::PurgedWaiting(count, _),
        ) = &mut row
        {
            *count = 0;
        }
        row
    }

    /// The messages in moving lanes that the queue's redrive has yet to reach.
    fn redrive_share(&self, state: &QueueState, moves: impl Fn(LaneId) -> bool) -> u64 {
        let Some((redrive, progress)) = state.queue.redrive.zip(state.redrive.as_ref()) else {
            return 0;
        };
        let backlog = self.redrive_backlog(state.queue.queue_id(), redrive.id);
        (backlog.filter(|message| moves(message.position.lane)).count() as u64).min(progress.counts.remaining)
    }
}

impl PartitionMachine {
    /// Subtracts the child's share from each running redrive.
    pub(crate) fn split_redrive_counts(&mut self, moves: impl Fn(LaneId) -> bool) {
        let tables = self.messages();
        let shares = tables
            .queues
            .values()
            .map(|state| (state.queue.queue_id(), tables.redrive_share(state, &moves)));
        for (queue, share) in shares.filter(|(_, share)| *share > 0).collect::<Vec<_>>() {
            if let Some(progress) = &mut self.message_engine().queue_mut(queue).redrive {
                progress.counts.total -= share;
                progress.counts.remaining -= share;
            }
        }
    }
}
