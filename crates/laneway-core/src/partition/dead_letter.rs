//! Dead letters: filing, replay, deletion.

use super::PartitionMachine;
use crate::command::redirect::FinishRedirect;
use crate::command::{Ack, DeleteDeadLetter, NackContext, REASON_UNACKED, ReplayDeadLetter};
use crate::history::HistoryKey;
use crate::ids::{DeadLetterId, LaneId, Offset};
use crate::reply::{DeadLetter, Outcome, Refusal, Replayed, Reply, StoreChange};
use crate::rows::RowKey;

/// The consumer groups that receive a replayed message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    AllGroups,
    FailedGroup,
}

/// What an ack knows of the message that it files.
pub(super) struct Filing {
    pub(super) lane: LaneId,
    pub(super) offset: Offset,
    pub(super) group: String,
    pub(super) transaction_id: String,
    pub(super) reason: String,
    pub(super) retries_used: u32,
}

impl Filing {
    /// For a message that the cursor passes because a later one failed.
    pub(super) fn unacked(ack: &Ack, context: &NackContext, offset: Offset, retries_used: u32) -> Self {
        let found = context
            .unacked
            .binary_search_by_key(&offset, |(offset, _)| *offset);
        Self {
            lane: ack.lane,
            offset,
            group: ack.group.clone(),
            transaction_id: found.map(|at| context.unacked[at].1.clone()).unwrap_or_default(),
            reason: REASON_UNACKED.to_owned(),
            retries_used,
        }
    }
}

impl PartitionMachine {
    /// Adds a row; the caller moves the cursor.
    pub(super) fn file(&mut self, filing: Filing) -> StoreChange {
        let (lane, offset) = (filing.lane, filing.offset);
        let meta = self.meta_mut();
        let id = DeadLetterId::new(meta.partition, meta.dead_letter_next);
        meta.dead_letter_next += 1;
        meta.dead_lettered += 1;
        let mut histories = self.histories();
        if let Some(history) = histories.take(HistoryKey::in_lane(lane, &filing.group, offset)) {
            histories.put(HistoryKey::DeadLetter(lane, id), history);
        }
        let queue = self.tables.lanes[&lane].queue;
        let row = DeadLetter {
            id,
            queue,
            lane,
            offset,
            group: filing.group,
            transaction_id: filing.transaction_id,
            reason: filing.reason,
            retries_used: filing.retries_used,
            filed: self.wall(),
        };
        self.touch(RowKey::DeadLetter(id));
        self.tables.dead_letters.insert(id, row);
        self.index.pins.insert((lane, offset, id));
        let queue = self
            .index
            .queues
            .get_mut(&queue)
            .expect("only lanes of live queues are acked");
        queue.dead_letters.insert(id);
        StoreChange::Pinned { lane, offset }
    }

    pub(super) fn replay_dead_letter(&mut self, replay: &ReplayDeadLetter, audience: Audience) -> Outcome {
        self.answered(replay.request.as_ref(), |machine| {
            let Some(row) = machine.dead_letter(replay.id).cloned() else {
                return Outcome::refused(Refusal::DeadLetterGone);
            };
            let (queue, lane, block) = (row.queue, row.lane, replay.block);
            if audience == Audience::FailedGroup {
                // No group would receive the copy, so the message would be lost.
                if !machine.has_group(queue, &row.group) {
                    return Outcome::refused(Refusal::GroupUnknown);
                }
                machine.address_next(lane, row.group.clone());
            }
            let mut effects = Vec::new();
            let offset = machine.append(lane, 1, &mut effects);
            let stored = StoreChange::Stored {
                queue,
                lane,
                offset_first: offset,
                count: 1,
                block,
                dedup: false,
            };
            let mut changes = vec![stored];
            changes.extend(machine.remove_dead_letter(&row));
            let reply = Reply::Replayed(Replayed {
                lane,
                offset,
                wall: machine.wall(),
                dead_letter: row,
            });
            Outcome {
                reply,
                changes,
                effects,
            }
        })
    }

    pub(super) fn finish_redirect(&mut self, finish: &FinishRedirect) -> Outcome {
        self.answered(finish.request.as_ref(), |machine| {
            let Some(row) = machine.dead_letter(finish.id).cloned() else {
                return Outcome::refused(Refusal::DeadLetterGone);
            };
            let unpinned = machine.remove_dead_letter(&row);
            let mut outcome = Outcome::reply(Reply::Replayed(Replayed {
                lane: finish.lane,
                offset: finish.offset,
                wall: finish.wall,
                dead_letter: row,
            }));
            outcome.changes.extend(unpinned);
            outcome
        })
    }

    pub(super) fn delete_dead_letter(&mut self, delete: &DeleteDeadLetter) -> Outcome {
        self.answered(delete.request.as_ref(), |machine| {
            let Some(row) = machine.dead_letter(delete.id).cloned() else {
                return Outcome::refused(Refusal::DeadLetterGone);
            };
            let mut outcome = Outcome::reply(Reply::DeadLetterDeleted);
            outcome.changes.extend(machine.remove_dead_letter(&row));
            outcome
        })
    }

    /// Removes a row; tells the stores when it was the last one of its message.
    pub(super) fn remove_dead_letter(&mut self, row: &DeadLetter) -> Option<StoreChange> {
        let (lane, offset) = (row.lane, row.offset);
        self.remove_row(RowKey::DeadLetter(row.id));
        self.histories().take(HistoryKey::DeadLetter(lane, row.id));
        self.index.pins.remove(&(lane, offset, row.id));
        let queues = &mut self.index.queues;
        let queue = queues
            .get_mut(&row.queue)
            .or_else(|| self.index.dead.get_mut(&row.queue));
        queue.map(|queue| queue.dead_letters.remove(&row.id));
        let mut others = self
            .index
            .pins
            .range((lane, offset, DeadLetterId(0))..=(lane, offset, DeadLetterId(u64::MAX)));
        others
            .next()
            .is_none()
            .then_some(StoreChange::Unpinned { lane, offset })
    }
}
