//! Makes a partition that a recovery took back in time consistent with the rest of the cluster.

use super::{Limits, PartitionMachine};
use crate::command::recovery::RecoveryCommand;
use crate::command::{Block, FinishBundle};
use crate::ids::{PartitionId, QueueId};
use crate::reply::{Outcome, Reply};
use crate::rows::{Row, RowKey};
use crate::slots::{Split, SplitReply};
use crate::time::{Stamps, WallTime};

/// More dead letters than the lost entries can have filed.
const IDS_SKIPPED: u64 = 1 << 32;

/// A partition that lost everything does not know its last id, so skipped ids also follow the clock at this
/// rate.
const IDS_PER_MS: u64 = 64;

/// Leaves half of the 48 bits of a sequence free, whatever the clock says.
const IDS_BY_CLOCK_MAX: u64 = 1 << 47;

impl PartitionMachine {
    /// The first checkpoint of a partition that comes back empty. `split` is the latest one that it took part
    /// in.
    pub fn empty_rows(partition: PartitionId, split: Option<Split>, now: WallTime) -> Vec<(RowKey, Row)> {
        let mut machine = Self::new(partition, Limits::default());
        machine.begin_entry(Stamps {
            wall: now,
            ..Stamps::default()
        });
        machine.skip_ids();
        machine.tables.split = split;
        let tables = &machine.tables;
        let keys = tables.keys_after(None);
        keys.filter_map(|key| Some((key, tables.row(key)?))).collect()
    }

    /// Deleted queues of both kinds that still have rows here. They cannot be brought back until those are
    /// gone.
    pub fn deleted_queues(&self) -> Vec<QueueId> {
        let of_lanes = self.tables.tombstones.keys().copied();
        of_lanes.chain(self.messages().deleted_queues()).collect()
    }

    pub(super) fn apply_recovery(&mut self, command: RecoveryCommand) -> Outcome {
        match command {
            RecoveryCommand::SkipIds => {
                self.skip_ids();
                Outcome::reply(Reply::Ticked)
            }
            RecoveryCommand::UnblockSplit(split) => self.unblock_split(split),
            RecoveryCommand::AdoptSplit(split) => self.split(split),
        }
    }

    fn skip_ids(&mut self) {
        let by_clock = (self.wall().0 / 1000 * IDS_PER_MS).min(IDS_BY_CLOCK_MAX);
        let meta = self.meta_mut();
        meta.dead_letter_next = meta.dead_letter_next.max(by_clock) + IDS_SKIPPED;
    }

    fn unblock_split(&mut self, split: Split) -> Outcome {
        let mut outcome = Outcome::reply(Reply::Ticked);
        if let Ok(()) | Err(SplitReply::Done | SplitReply::NotParent) = self.check_split(split) {
            return outcome;
        }
        let ids = self.bundles().map(|(id, _)| id);
        let prepared: Vec<_> = ids.filter(|id| self.prepared(*id).is_some()).collect();
        for id in prepared {
            let abort = FinishBundle {
                id,
                commit: false,
                others: Vec::new(),
                block: Block::default(),
            };
            outcome.effects.extend(self.finish_bundle(&abort).effects);
        }
        let tables = self.messages();
        let queues = tables.queues();
        let releases: Vec<_> = queues
            .filter_map(|queue| tables.release_batch(queue.queue_id(), None))
            .collect();
        for release in releases {
            let released = self.apply_message_command(release);
            outcome.changes.extend(released.changes);
            outcome.effects.extend(released.effects);
        }
        assert_eq!(self.check_split(split), Ok(()), "something else blocks {split:?}");
        outcome
    }
}
