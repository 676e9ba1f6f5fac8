//! Moving one batch of a redrive out of one partition: hold, import, finish.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::TryFutureExt;
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{
    ActiveRedrive, Age, DeliveryState, FinishBatch, Import, Imported, MessageReply, OnExpired, Operation,
    Position, RedriveCopy, Rejection, standard_slot,
};
use laneway_core::partition::MessageTables;
use laneway_replica::spans::{Span, Stage};
use serde::{Deserialize, Serialize};

use super::Task;
use crate::api::RequestError;
use crate::messages::idempotency::hash64;
use crate::messages::leader::{Apply, Leader};
use crate::messages::payloads::{MOVE_BYTES_MAX, Stored};
use crate::messages::placement::tenant_slot;
use crate::messages::records::restore::Restoration;
use crate::messages::{Error, Messages, Queue, RedriveCounts, WallTime};
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Route, RouteError, unreadable};

/// A message this close to its expiry is renewed too, because it might expire on the way.
const RENEW_AHEAD_SECONDS: u64 = 10;

/// Completes the held batch, or else holds and completes the next one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(in crate::messages) task: Task,
    pub(in crate::messages) messages_max: u32,
}

/// A [`Step`] of a redrive that moves only dead letters and has an expiry policy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DeadLetterStep {
    pub(in crate::messages) step: Step,
    pub(in crate::messages) on_expired: OnExpired,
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
    /// The destination's, unless it is deleted.
    retention_cutoff: Option<WallTime>,
}

impl AtLeader<Messages> for Step {
    const WRITES: bool = true;
    type Answer = Result<Stepped, Error>;

    async fn run(self, owner: &Messages, group: PartitionId) -> Result<Self::Answer, RequestError> {
        owner.router.require_catalog().await?;
        let leader = Leader::at_version(&owner.replicas, group, self.task.version).await?;
        Ok(Box::pin(self.step(owner, &leader, None)).await)
    }
}

impl AtLeader<Messages> for DeadLetterStep {
    const WRITES: bool = true;
    type Answer = Result<Stepped, Error>;

    async fn run(self, owner: &Messages, group: PartitionId) -> Result<Self::Answer, RequestError> {
        owner.router.require_catalog().await?;
        let leader = Leader::at_version(&owner.replicas, group, self.step.task.version).await?;
        Ok(Box::pin(self.step.step(owner, &leader, Some(self.on_expired))).await)
    }
}

impl Step {
    async fn step(
        self,
        owner: &Messages,
        leader: &Leader<'_>,
        on_expired: Option<OnExpired>,
    ) -> Result<Stepped, Error> {
        let mut next = leader
            .query(move |tables, now| self.next(tables, now.wall))
            .await??;
        if let Next::Hold(candidates) = next {
            owner.replicas.check_disk()?;
            let fitting = leader.read(candidates.clone(), MOVE_BYTES_MAX).await?.len();
            let (redrive, through) = (self.task.id, candidates[fitting - 1]);
            let hold = match on_expired {
                Some(_) => Operation::HoldDeadLetters { redrive, through },
                None => Operation::HoldV2 { redrive, through },
            };
            leader.run(self.task.queue, hold).await?;
            next = leader
                .query(move |tables, now| self.next(tables, now.wall))
                .await??;
        }
        match next {
            Next::Hold(_) => Ok(Stepped::Moved(0)),
            Next::Complete(batch) => self
                .complete(owner, leader, &batch, on_expired.unwrap_or(OnExpired::Drop))
                .await
                .map(Stepped::Moved),
            Next::Finished(counts) => Ok(Stepped::Finished(counts)),
        }
    }

    /// Needs no read index: `Finished` is final, and the commands check everything else.
    fn next(self, tables: &MessageTables, now: WallTime) -> Result<Next, Rejection> {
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
            let destination = redrive.destination.or(name.source)?;
            Some(Held {
                position,
                destination,
                retention_cutoff: tables
                    .queue(destination)
                    .map(|queue| queue.settings.retention_cutoff(now)),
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

    async fn complete(
        self,
        owner: &Messages,
        leader: &Leader<'_>,
        batch: &HeldBatch,
        on_expired: OnExpired,
    ) -> Result<u64, Error> {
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
        let mut parts: BTreeMap<Route, (Vec<_>, Vec<_>, Vec<u8>)> = BTreeMap::new();
        let mut records = Restoration::new(leader, &owner.keyring).await?;
        for (held, stored) in batch.messages.iter().zip(stored) {
            let position = held.position;
            if let Some(mut stored) = stored {
                records.add(position, &mut stored, Some(held.destination));
                let (copies, keys, blob) = parts
                    .entry(table.route(batch.slot_of(held, &stored, owner)))
                    .or_default();
                copies.push(batch.copy(held, &mut stored, on_expired, owner, blob));
                keys.extend(stored.moved_key(position));
            } else if leader
                .query(move |tables, _| tables.state_at(queue, position))
                .await?
                == Some(DeliveryState::Held)
            {
                return Err(unreadable(&format!("the payload at {position:?} is missing")).into());
            }
        }
        Box::pin(records.commit(leader, queue)).await?;
        let imports = parts.into_iter().map(|(route, (messages, keys, blob))| {
            let positions = messages.iter().map(|copy| copy.from).collect();
            let import = Import {
                redrive,
                from: leader.partition.id,
                batch: batch.number,
                messages,
            };
            // The destination decides what has expired and records it, so a repeated batch gets the same
            // result.
            let import = Operation::Control(ControlOp::Import(import, on_expired != OnExpired::Drop, keys));
            let mut apply = Apply::new(&batch.queue, None, import).with_blob(blob);
            apply.version = version;
            owner
                .apply(route, apply)
                .map_ok(|reply| keep_if_outdated(reply, positions))
        });
        // After an outdated route the batch stays held, and the next step imports it by a newer table.
        let replies = try_join_all(imports).await.map_err(RouteError::into_error)?;
        let result = batch.sum(replies)?;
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
        crate::messages::spans::record(&owner.replicas, spans);
        Ok(moved)
    }
}

/// A destination that has seen a later batch of this source rejects this one for ever. Normally the source
/// has finished it then, and ignores the result. A source that a recovery took back in time still holds it,
/// and keeps the messages.
fn keep_if_outdated(reply: MessageReply, positions: Vec<Position>) -> MessageReply {
    match reply {
        MessageReply::Rejected(Rejection::Outdated) => MessageReply::Imported(Imported {
            rejected: positions,
            ..Imported::default()
        }),
        other => other,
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

    /// Must give the same slot on every attempt, so a step first waits until this node has read the catalog.
    fn slot_of(&self, held: &Held, stored: &Stored, owner: &Messages) -> Slot {
        let (header, envelope) = (stored.header(), &stored.envelope);
        let of_tenant = |destination| {
            let tenant = envelope.group_id.as_deref().filter(|_| header.is_keyed)?;
            owner.catalog(|catalog| Some(tenant_slot(catalog.queue(destination)?, tenant)))
        };
        let of_unique_key = |destination| {
            let hash = header.unique_key.as_ref().map(|_| hash64(&envelope.id_seed))?;
            Some(standard_slot(destination, hash))
        };
        match (self.redrive.destination_slot, self.redrive.destination) {
            (Some(slot), _) => slot,
            (None, Some(destination)) if self.queue.is_fifo() => Slot::of(destination, &held.group),
            (None, destination) => destination
                .and_then(|queue| of_tenant(queue).or_else(|| of_unique_key(queue)))
                .unwrap_or_else(|| held.position.lane.slot()),
        }
    }

    fn copy(
        &self,
        held: &Held,
        stored: &mut Stored,
        on_expired: OnExpired,
        owner: &Messages,
        blob: &mut Vec<u8>,
    ) -> RedriveCopy {
        stored.envelope.dead_letter = None;
        let age = if self.redrive.as_new_messages {
            // The seed of a unique message is its key.
            if stored.header().unique_key.is_none() {
                stored.envelope.id_seed = rand::random();
            }
            stored.envelope.sent = None;
            stored.envelope.retained_since = None;
            None
        } else {
            let mut age = stored.keep_times(held.age);
            let is_expiring = |cutoff: WallTime| age.since < cutoff.plus_seconds(RENEW_AHEAD_SECONDS);
            if on_expired == OnExpired::Renew && held.retention_cutoff.is_some_and(is_expiring) {
                let (since, rank) = (owner.now(), held.position.offset);
                stored.envelope.retained_since = None;
                age = Age { since, rank };
            }
            Some(age.tagged(stored.id()))
        };
        RedriveCopy {
            from: held.position,
            queue: held.destination,
            slot: self.slot_of(held, stored, owner),
            group: held.group.clone(),
            age,
            block: stored.copy_to(blob),
        }
    }
}
