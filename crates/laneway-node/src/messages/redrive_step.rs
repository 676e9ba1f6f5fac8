//! Moving one batch of a redrive out of one partition: hold, import, finish.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::messages::{
    ActiveRedrive, Age, DeliveryState, FinishBatch, Import, Imported, MessageReply, Operation, Position,
    RedriveCopy, Rejection,
};
use laneway_core::partition::MessageTables;
use laneway_replica::spans::{Span, Stage};
use serde::{Deserialize, Serialize};

use super::leader::{Apply, Leader};
use super::payloads::{MOVE_BYTES_MAX, Stored};
use super::redrive::Task;
use super::{Error, Messages, Queue, RedriveCounts};
use crate::api::RequestError;
use crate::routing::{AtLeader, unreadable};

/// Completes the held batch, or else holds and completes the next one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(super) task: Task,
    pub(super) messages_max: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Stepped {
    Moved(u64),
    /// The partition holds nothing and will hold nothing more.
    Finished(RedriveCounts),
}

enum Next {
    Hold(Vec<Position>),
    Complete(HeldBatch),
    Finished(RedriveCounts),
}

struct HeldBatch {
    queue: Arc<Queue>,
    redrive: ActiveRedrive,
    number: u64,
    /// Messages at first, including those deleted since.
    size: u64,
    messages: Vec<Held>,
}

struct Held {
    position: Position,
    destination: QueueId,
    group: String,
    age: Option<Age>,
}

impl AtLeader<Messages> for Step {
    const WRITES: bool = true;
    type Answer = Result<Stepped, Error>;

    async fn run(self, owner: &Messages, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::at_version(&owner.replicas, group, self.task.version).await?;
        Ok(Box::pin(self.step(owner, &leader)).await)
    }
}

impl Step {
    async fn step(self, owner: &Messages, leader: &Leader<'_>) -> Result<Stepped, Error> {
        let mut next = leader.query(move |tables, _| self.next(tables)).await??;
        if let Next::Hold(candidates) = next {
            owner.replicas.check_disk()?;
            let fitting = leader.read(candidates.clone(), MOVE_BYTES_MAX).await?.len();
            leader
                .run(
                    self.task.queue,
                    Operation::Hold {
                        redrive: self.task.id,
                        through: candidates[fitting - 1],
                    },
                )
                .await?;
            next = leader.query(move |tables, _| self.next(tables)).await??;
        }
        match next {
            Next::Hold(_) => Ok(Stepped::Moved(0)),
            Next::Complete(batch) => self.complete(owner, leader, &batch).await.map(Stepped::Moved),
            Next::Finished(counts) => Ok(Stepped::Finished(counts)),
        }
    }

    /// Needs no read index: `Finished` is final, and the commands check everything else.
    fn next(self, tables: &MessageTables) -> Result<Next, Rejection> {
        let Task { queue, id, .. } = self.task;
        let (redrive, progress) = tables.redrive(queue, id).ok_or(Rejection::Outdated)?;
        if progress.held.is_empty() {
            let backlog = tables.redrive_backlog(queue, id).take(self.messages_max as usize);
            let candidates: Vec<_> = backlog.map(|message| message.position).collect();
            return Ok(if candidates.is_empty() {
                Next::Finished(RedriveCounts {
                    remaining: 0,
                    ..progress.counts
                })
            } else if redrive.stopping {
                Next::Finished(progress.counts)
            } else {
                Next::Hold(candidates)
            });
        }
        let messages = progress.held.iter().filter_map(|&position| {
            let name = &tables.lane(queue, position.lane)?.name;
            let message = tables
                .messages_from(position)
                .next()
                .filter(|message| message.position == position)?;
            Some(Held {
                position,
                destination: redrive.destination.or(name.source)?,
                group: name.group.clone(),
                age: message.age(),
            })
        });
        let queue = Arc::clone(tables.queue(queue).ok_or(Rejection::QueueGone)?);
        Ok(Next::Complete(HeldBatch {
            queue,
            redrive,
            number: progress.batch,
            size: progress.held.len() as u64,
            messages: messages.collect(),
        }))
    }

    async fn complete(self, owner: &Messages, leader: &Leader<'_>, batch: &HeldBatch) -> Result<u64, Error> {
        let Task {
            queue,
            id: redrive,
            version,
        } = self.task;
        let positions = batch.messages.iter().map(|held| held.position).collect();
        let stored = leader.read(positions, u64::MAX).await?;
        let spans = batch.spans(owner, &stored);
        // One table for the whole batch: a partition imports it once, so it must get its whole share.
        let table = owner.router.slots();
        let mut parts: BTreeMap<PartitionId, (Vec<_>, Vec<u8>)> = BTreeMap::new();
        for (held, stored) in batch.messages.iter().zip(stored) {
            let position = held.position;
            if let Some(stored) = stored {
                let (copies, blob) = parts.entry(table.owner(batch.slot_of(held))).or_default();
                copies.push(batch.copy(held, stored, blob));
            } else if leader
                .query(move |tables, _| tables.state_at(queue, position))
                .await?
                == Some(DeliveryState::Held)
            {
                return Err(unreadable(&format!("the payload at {position:?} is missing")).into());
            }
        }
        let imports = parts.into_iter().map(|(partition, (messages, blob))| {
            let import = Operation::Import(Import {
                redrive,
                from: leader.partition.id,
                batch: batch.number,
                messages,
            });
            let mut apply = Apply::new(&batch.queue, None, import).with_blob(blob);
            apply.version = version;
            owner.apply(partition, apply)
        });
        let result = batch.sum(try_join_all(imports).await?)?;
        let moved = result.moved;
        leader
            .run(
                queue,
                Operation::FinishBatch(FinishBatch {
                    redrive,
                    batch: batch.number,
                    result,
                }),
            )
            .await?;
        super::spans::record(&owner.replicas, spans);
        Ok(moved)
    }
}

impl HeldBatch {
    fn spans(&self, owner: &Messages, stored: &[Option<Stored>]) -> Vec<Span> {
        if owner.replicas.settings.spans.is_none() {
            return Vec::new();
        }
        let spans = self.messages.iter().zip(stored).filter_map(|(held, stored)| {
            owner.catalog(|catalog| {
                stored
                    .as_ref()?
                    .span(Stage::Redrive, &catalog.queue(held.destination)?.name)
            })
        });
        spans.collect()
    }

    fn sum(&self, replies: Vec<MessageReply>) -> Result<Imported, Error> {
        let mut sum = Imported::default();
        for reply in replies {
            let MessageReply::Imported(imported) = reply else {
                return Err(Error::of_reply(&reply));
            };
            sum.moved += imported.moved;
            sum.expired += imported.expired;
            sum.rejected.extend(imported.rejected);
        }
        // If a destination was split after its import, both halves repeat its result.
        sum.rejected.sort_unstable();
        sum.rejected.dedup();
        let accepted = self.size.saturating_sub(sum.rejected.len() as u64);
        sum.expired = sum.expired.min(accepted);
        sum.moved = sum.moved.min(accepted - sum.expired);
        Ok(sum)
    }

    /// Must give the same slot on every attempt.
    fn slot_of(&self, held: &Held) -> Slot {
        match (self.redrive.destination_slot, self.redrive.destination) {
            (Some(slot), _) => slot,
            (None, Some(destination)) if self.queue.is_fifo() => Slot::of(destination, &held.group),
            (None, _) => held.position.lane.slot(),
        }
    }

    fn copy(&self, held: &Held, mut stored: Stored, blob: &mut Vec<u8>) -> RedriveCopy {
        stored.envelope.dead_letter = None;
        let age = if self.redrive.as_new_messages {
            stored.envelope.id_seed = rand::random();
            stored.envelope.sent = None;
            stored.envelope.retained_since = None;
            None
        } else {
            Some(stored.keep_times(held.age))
        };
        RedriveCopy {
            from: held.position,
            queue: held.destination,
            slot: self.slot_of(held),
            group: held.group.clone(),
            age,
            block: stored.copy_to(blob),
        }
    }
}
