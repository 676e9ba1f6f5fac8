//! Moves into a dead-letter queue, and redrives out of it.

use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::messages::DeliveryState::{Delayed, Exhausted, Held, Visible};
use laneway_core::messages::controls::MovedKey;
use laneway_core::messages::jobs::JobEnd;
use laneway_core::messages::{
    ActiveRedrive, Age, DeadLetterCopy, FinishBatch, Import, Imported, LaneName, MessageReply, Position,
    Queue, ReceiptError, RedriveCounts, Rejection, ResourceId, Transfer,
};

use super::MessageModel;

#[derive(Clone, Debug)]
pub(super) struct Redrive {
    pub(super) task: ActiveRedrive,
    pub(super) counts: RedriveCounts,
    /// Messages that were there at the start and that no batch has covered yet.
    pending: Vec<Position>,
    /// The end of each batch so far.
    batches: Vec<Position>,
    /// The number of the latest batch.
    number: u64,
    held: Vec<Position>,
    imports: BTreeMap<(PartitionId, u64), Imported>,
}

impl Redrive {
    fn count(&mut self, moved: u64, skipped: u64, expired: u64) {
        self.counts.moved += moved;
        self.counts.skipped += skipped;
        self.counts.expired += expired;
        self.counts.remaining -= moved + skipped + expired;
    }
}

fn running<'a>(
    redrives: &'a mut BTreeMap<QueueId, Redrive>,
    queue: &Queue,
    id: ResourceId,
) -> Result<&'a mut Redrive, Rejection> {
    let redrive = redrives.get_mut(&queue.queue_id());
    redrive
        .filter(|redrive| redrive.task.id == id)
        .ok_or(Rejection::Outdated)
}

impl MessageModel {
    pub(super) fn holds_batch(&self) -> bool {
        self.redrives.values().any(|redrive| !redrive.held.is_empty())
    }

    /// Moves the messages of some slots to a new partition, with their share of each redrive.
    pub(super) fn split_off(&mut self, is_moved: impl Fn(Slot) -> bool) -> Self {
        let moves = |position: Position| is_moved(position.lane.slot());
        let mut child = self.clone();
        child.job_queues.values_mut().for_each(|state| state.expired = 0);
        child.messages.retain(|message| moves(message.position));
        self.messages.retain(|message| !moves(message.position));
        child.records.retain(|id, _| is_moved(id.slot()));
        self.records.retain(|id, _| !is_moved(id.slot()));
        child.workflows.retain(|id, _| is_moved(id.slot()));
        self.workflows.retain(|id, _| !is_moved(id.slot()));
        child.packed_workflows.retain(|id, _| is_moved(id.slot()));
        self.packed_workflows.retain(|id, _| !is_moved(id.slot()));
        for (kept, moved) in self.redrives.values_mut().zip(child.redrives.values_mut()) {
            kept.pending.retain(|position| !moves(*position));
            moved
                .pending
                .retain(|position| child.messages.iter().any(|message| message.position == *position));
            let share = (moved.pending.len() as u64).min(kept.counts.remaining);
            kept.counts.total -= share;
            kept.counts.remaining -= share;
            moved.counts = RedriveCounts {
                total: share,
                remaining: share,
                ..RedriveCounts::default()
            };
        }
        for (_, reply) in child.replies.values_mut() {
            // A repeated purge adds up the counts of both halves.
            if let MessageReply::Purged(count) | MessageReply::PurgedWaiting(count, _) = reply {
                *count = 0;
            }
        }
        child
    }

    pub(super) fn dead_letter_queue(&self, queue: &Queue) -> Option<QueueId> {
        let id = queue.settings.dead_letter.as_ref()?.queue.queue_id();
        self.queues.contains_key(&id).then_some(id)
    }

    pub(super) fn has_dead_letters_due(&self, queue: &Queue) -> bool {
        self.dead_letter_queue(queue).is_some() && !queue.parks() && self.has_unblocked(queue, Exhausted)
    }

    pub(super) fn dead_letter(
        &mut self,
        queue: &Queue,
        target: QueueId,
        copies: &[DeadLetterCopy],
    ) -> Result<(), Rejection> {
        if self.dead_letter_queue(queue) != Some(target) || queue.parks() {
            return Err(Rejection::Outdated);
        }
        for copy in copies {
            if let Some(at) = self.find(queue, copy.from)
                && self.messages[at].state == Exhausted
            {
                if self.ahead_of(queue, &self.messages[at]).next().is_some() {
                    // Moving it now would reorder its group in the dead-letter queue.
                    continue;
                }
                self.move_to_dead_letters(at, target, copy.age);
            }
        }
        Ok(())
    }

    pub(super) fn move_to_dead_letters(&mut self, at: usize, target: QueueId, age: Option<Age>) {
        let job = self.job_at(self.messages[at].position);
        let mut message = self.take(at, JobEnd::DeadLettered);
        message.group.source = Some(message.queue);
        let position = self.append(target, message.group, Visible, age);
        if let Some(id) = job {
            self.record_mut(id).row.position = Some(position);
        }
    }

    pub(super) fn transfer(
        &mut self,
        queue: &Queue,
        transfers: &[Transfer],
        keys: &[MovedKey],
    ) -> Result<MessageReply, Rejection> {
        if transfers
            .iter()
            .filter_map(|transfer| transfer.to)
            .any(|(id, _)| !self.queues.contains_key(&id))
        {
            return Err(Rejection::QueueGone);
        }
        let results = transfers.iter().map(|Transfer { receipt, to }| {
            let at = self
                .find(queue, receipt.position)
                .filter(|at| self.messages[*at].state != Held && !self.messages[*at].is_scheduled())
                .ok_or(ReceiptError::Gone)?;
            if self.messages[at].nonce.unwrap_or(0) != receipt.nonce {
                return Err(ReceiptError::Superseded);
            }
            let Some((target, _)) = *to else {
                self.take(at, JobEnd::Cancelled);
                return Ok(());
            };
            let job = self
                .moved_job(target, keys, receipt.position)
                .ok_or(ReceiptError::Superseded)?;
            let mut group = self.messages[at].group.clone();
            group.source = None;
            let position = self.append(target, group, Visible, None);
            self.follow_copy(receipt.position, target, position);
            self.take(at, JobEnd::Cancelled);
            self.set_job(position, job);
            Ok(())
        });
        Ok(MessageReply::Settled {
            results: results.collect(),
            dead_letters_due: false,
        })
    }

    /// Starts, updates or ends the redrive that a new queue row describes.
    pub(super) fn track_redrive(&mut self, queue: &Queue) {
        let old = self.redrives.remove(&queue.queue_id());
        let Some(task) = queue.redrive else { return };
        let pending: Vec<_> = self.of(queue).map(|message| message.position).collect();
        let total = pending.len() as u64;
        let redrive = match old {
            Some(old) if old.task.id == task.id => Redrive { task, ..old },
            _ => Redrive {
                task,
                counts: RedriveCounts {
                    total,
                    remaining: total,
                    ..RedriveCounts::default()
                },
                pending,
                batches: Vec::new(),
                number: 0,
                held: Vec::new(),
                imports: BTreeMap::new(),
            },
        };
        self.redrives.insert(queue.queue_id(), redrive);
    }

    pub(super) fn hold(
        &mut self,
        queue: &Queue,
        id: ResourceId,
        through: Position,
        dead_letters_only: bool,
        number_min: u64,
    ) -> Result<(), Rejection> {
        let redrive = running(&mut self.redrives, queue, id)?;
        if redrive.task.stopping || !redrive.held.is_empty() || redrive.batches.last() >= Some(&through) {
            return Ok(());
        }
        redrive.batches.push(through);
        redrive.number = number_min.max(redrive.number + 1);
        let covered: Vec<_> = redrive
            .pending
            .extract_if(.., |position| *position <= through)
            .collect();
        for message in self
            .messages
            .iter_mut()
            .filter(|message| covered.contains(&message.position))
        {
            let destination = redrive.task.destination.or(message.group.source);
            if matches!(message.state, Visible | Delayed(_))
                && !message.is_scheduled()
                && (message.group.source.is_some() || !dead_letters_only)
                && destination.is_some_and(|id| self.queues.contains_key(&id))
            {
                message.state = Held;
                redrive.held.push(message.position);
            } else {
                redrive.count(0, 1, 0);
            }
        }
        Ok(())
    }

    pub(super) fn import(
        &mut self,
        queue: &Queue,
        import: Import,
        reject_expired: bool,
        keys: &[MovedKey],
    ) -> Result<Imported, Rejection> {
        let imports = &running(&mut self.redrives, queue, import.redrive)?.imports;
        if imports
            .keys()
            .any(|(from, batch)| *from == import.from && *batch > import.batch)
        {
            return Err(Rejection::Outdated);
        }
        let key = (import.from, import.batch);
        if let Some(result) = imports.get(&key) {
            return Ok(result.clone());
        }
        let mut result = Imported::default();
        for copy in import.messages {
            match self.queues.get(&copy.queue).map(|to| self.retention_cutoff(to)) {
                None => result.rejected.push(copy.from),
                Some(cutoff) if copy.age.is_some_and(|age| age.since < cutoff) => {
                    if reject_expired {
                        result.rejected.push(copy.from);
                    } else {
                        result.expired += 1;
                    }
                }
                Some(_) => {
                    let Some(job) = self.moved_job(copy.queue, keys, copy.from) else {
                        result.rejected.push(copy.from);
                        continue;
                    };
                    let group = LaneName {
                        slot: copy.slot,
                        source: None,
                        group: copy.group,
                    };
                    let position = self.append(copy.queue, group, Visible, copy.age);
                    self.set_job(position, job);
                    self.follow_copy(copy.from, copy.queue, position);
                    result.moved += 1;
                }
            }
        }
        let redrive = running(&mut self.redrives, queue, import.redrive)?;
        redrive.imports.insert(key, result.clone());
        Ok(result)
    }

    pub(super) fn finish_batch(&mut self, queue: &Queue, finish: &FinishBatch) -> Result<(), Rejection> {
        let redrive = running(&mut self.redrives, queue, finish.redrive)?;
        if finish.batch == redrive.number && !redrive.held.is_empty() {
            let (result, held) = (&finish.result, std::mem::take(&mut redrive.held));
            redrive.count(result.moved, result.rejected.len() as u64, result.expired);
            for message in self.messages.iter_mut().filter(|it| held.contains(&it.position)) {
                message.state = Visible;
            }
            self.remove(queue.queue_id(), JobEnd::Cancelled, |it| {
                held.contains(&it.position) && !result.rejected.contains(&it.position)
            });
        }
        Ok(())
    }
}
