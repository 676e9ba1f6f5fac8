//! The dead letters of message queues and realms. They are messages of a dead-letter queue, and their error
//! is stored beside the payload, so a scan reads both.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, MovedKey};
use laneway_core::messages::{
    MessageCommand, MessageReply, Operation, Position, Receipt, Rejection, Transfer, uuid_v7,
};
use laneway_raft::FeatureLevel;
use laneway_storage::codec::Envelope;
use serde::{Deserialize, Serialize};

use super::filter::Predicate;
use super::{DeadLetters, Found, Holder, Kind, Page, Stepped};
use crate::api::triage::{Action, Letter, LetterId, preview};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::messages::records::restore::Restoration;
use crate::messages::{
    Error, MOVE_BYTES_MAX, Queue, RealmFormat, Stored, is_idle, is_sealed_body, message_bytes,
};
use crate::routing::{AtLeader, unexpected, unreadable};

/// Messages in one page of a scan. The minimum keeps a slow task with a narrow filter moving.
const PAGE_ROWS_MIN: usize = 64;
const PAGE_ROWS_MAX: usize = 1_024;

/// What each message adds to [`Page::bytes`], beyond its body.
pub(super) const MESSAGE_OVERHEAD_BYTES: usize = 512;

/// With so many job rows in the partition, a replayed message gets none. They take memory, and have a limit
/// that sends need.
const INDEXED_REPLAYS_MAX: usize = 100_000;

const BUSY: &str = "a consumer or a redrive holds the dead letter";
const KEY_TAKEN: &str = "another message in the source queue has the dead letter's uniqueKey";
const SOURCE_GONE: &str = "the queue or subscription that the dead letter came from was deleted";

/// A [`Holder`] that is not a lane queue, as peers send it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct MessageHolder {
    id: QueueId,
    is_realm: bool,
}

impl From<Holder> for MessageHolder {
    fn from((kind, id): Holder) -> Self {
        let is_realm = kind == Kind::Realm;
        Self { id, is_realm }
    }
}

impl MessageHolder {
    pub(super) fn holder(self) -> Holder {
        (if self.is_realm { Kind::Realm } else { Kind::Message }, self.id)
    }
}

pub(super) fn position(id: LetterId) -> Position {
    Position {
        lane: id.lane,
        offset: Offset(id.number),
    }
}

pub(super) fn letter_id(position: Position) -> LetterId {
    LetterId {
        lane: position.lane,
        number: position.offset.0,
    }
}

/// The message as a match, if it is one.
pub(super) fn found(predicate: &Predicate, id: LetterId, envelope: Envelope) -> Option<Found> {
    let (info, group) = (envelope.dead_letter?, envelope.group_id.as_deref());
    let is_match = predicate.matches(info.at, &info.source_name, &info.reason, group);
    is_match.then_some(Found {
        id,
        failed: info.at,
        origin: info.source_name,
        error: info.reason,
    })
}

/// Scans in the order of positions.
pub(super) async fn scan(
    leader: &Leader<'_>,
    (kind, queue): Holder,
    predicate: Arc<Predicate>,
    from: LetterId,
    wanted: usize,
) -> Result<Page, RequestError> {
    let by_id = Arc::clone(&predicate);
    let candidates = leader.query(move |tables, _| {
        let mut all = tables
            .queue_messages_from(queue, position(from))
            .map(|message| message.position);
        let mut positions: Vec<_> = all
            .by_ref()
            .take(wanted.clamp(PAGE_ROWS_MIN, PAGE_ROWS_MAX))
            .collect();
        let rows = positions.len() as u64;
        // A message that was sent straight to a dead-letter queue has no source.
        let has_source = |at: &Position| {
            tables
                .lane(queue, at.lane)
                .is_some_and(|lane| lane.name.source.is_some())
        };
        positions.retain(|at| (kind == Kind::Realm || has_source(at)) && by_id.allows_id(letter_id(*at)));
        (positions, rows, all.next())
    });
    let (positions, rows, next) = candidates.await?;
    let mut stored = leader.read(positions.clone(), MOVE_BYTES_MAX).await?.into_iter();
    let mut page = Page {
        next: next.map(letter_id),
        rows,
        ..Page::default()
    };
    for id in positions.into_iter().map(letter_id) {
        let Some(stored) = stored.next().filter(|_| page.found.len() < wanted) else {
            page.next = Some(id);
            break;
        };
        let Some(Stored { envelope, body, .. }) = stored else {
            continue;
        };
        page.bytes += body.len() + MESSAGE_OVERHEAD_BYTES;
        page.found.extend(found(&predicate, id, envelope));
    }
    Ok(page)
}

/// An entry for each dead letter that exists, which is `None` while something holds it.
async fn receipts_of(
    leader: &Leader<'_>,
    queue: QueueId,
    ids: Vec<LetterId>,
) -> Result<Vec<Option<Receipt>>, RequestError> {
    let present = leader.query(move |tables, _| {
        let messages = ids
            .into_iter()
            .filter_map(|id| tables.message_at(queue, position(id)));
        messages
            .map(|message| is_idle(message).then(|| message.receipt()))
            .collect()
    });
    present.await
}

impl DeadLetters {
    /// Replays or discards as many of `ids` as fit one log entry. `payload` replaces that of a single replay.
    pub(super) async fn resolve_messages(
        &self,
        group: PartitionId,
        (kind, queue): Holder,
        ids: Vec<LetterId>,
        action: Action,
        payload: Option<Bytes>,
    ) -> Result<Stepped, RequestError> {
        let leader = Leader::new(&self.lanes.replicas, self.lanes.replicas.own_partition(group)?)?;
        let present = receipts_of(&leader, queue, ids).await?;
        let mut stepped = Stepped {
            skipped: present.contains(&None).then(|| BUSY.to_owned()),
            ..Stepped::default()
        };
        let receipts: Vec<_> = present.into_iter().flatten().collect();
        let (mut transfers, mut keys, mut blob, mut _reserved) = (Vec::new(), Vec::new(), Vec::new(), None);
        let mut edited = None;
        if action == Action::Discard {
            transfers.extend(receipts.into_iter().map(|receipt| Transfer { receipt, to: None }));
        } else {
            leader.replicas.check_disk()?;
            let positions = receipts.iter().map(|receipt| receipt.position).collect();
            let stored = leader.read(positions, MOVE_BYTES_MAX).await?;
            let indexes_ids = kind == Kind::Message && self.may_index_ids(&leader).await?;
            stepped.next = receipts
                .get(stored.len())
                .map(|receipt| letter_id(receipt.position));
            let mut records = Restoration::new(&leader, &self.lanes.keyring).await?;
            for (receipt, stored) in receipts.into_iter().zip(stored) {
                let Some(mut stored) = stored else { continue };
                records.add(receipt.position, &mut stored, None);
                let Some(info) = stored.envelope.dead_letter.take() else {
                    continue;
                };
                let Some(source) = self.source_queue(&leader, info.source.queue_id()).await? else {
                    stepped.skipped = Some(SOURCE_GONE.to_owned());
                    continue;
                };
                if let Some(payload) = &payload
                    && stored.is_changed_by(&self.lanes.keyring, payload)?
                {
                    let growth = self.edit(kind, &source, &mut stored, payload)?;
                    let lane = (
                        receipt.position.lane.slot(),
                        stored.envelope.group_id.as_deref().unwrap_or_default(),
                    );
                    _reserved = self
                        .lanes
                        .quotas
                        .admit_send(&source, [(lane, growth as u64)].into_iter())
                        .await?;
                    edited = Some((Arc::clone(&source), payload));
                }
                let id_key = indexes_ids.then(|| stored.id_key(receipt.position));
                keys.extend(stored.moved_key(receipt.position).or(id_key));
                let block = self.renewed(kind, stored)?.copy_to(&mut blob);
                let to = Some((source.queue_id(), block));
                transfers.push(Transfer { receipt, to });
            }
            Box::pin(records.commit(&leader, queue)).await?;
        }
        if !transfers.is_empty() {
            let (count, has_keys) = (transfers.len() as u64, !keys.iter().all(is_message_id));
            let operation = Box::pin(self.operation(&leader, (transfers, keys), edited, &mut blob)).await?;
            let reply = leader.propose(MessageCommand::on(queue, operation), blob.into());
            stepped.processed = transferred(reply.await?)?;
            if has_keys && stepped.processed < count {
                stepped.skipped = Some(KEY_TAKEN.to_owned());
            }
        }
        Ok(stepped)
    }

    /// `edited` has the source queue and the new payload of the only transfer.
    async fn operation(
        &self,
        leader: &Leader<'_>,
        (transfers, keys): (Vec<Transfer>, Vec<MovedKey>),
        edited: Option<(Arc<Queue>, &Bytes)>,
        blob: &mut Vec<u8>,
    ) -> Result<Operation, RequestError> {
        if let Some((source, payload)) = edited {
            let only = (transfers[0], keys.first().copied());
            let edit = leader.edited_replay(&self.lanes.keyring, (&source, payload), only, blob);
            if let Some(edit) = edit.await? {
                let action = "editing the dead letter of a job";
                self.lanes
                    .router
                    .require_level(FeatureLevel::RELEASE_0_10, action)
                    .await?;
                return Ok(Operation::Control(ControlOp::ReplayEdited(Box::new(edit))));
            }
        }
        Ok(if keys.is_empty() {
            Operation::Transfer(transfers)
        } else {
            Operation::Control(ControlOp::Transfer(transfers, keys))
        })
    }

    /// Whether replayed messages get the rows by which their ids find them.
    async fn may_index_ids(&self, leader: &Leader<'_>) -> Result<bool, RequestError> {
        Ok(!leader.fullness().is_short()
            && leader.query(|tables, _| tables.control_rows()).await? < INDEXED_REPLAYS_MAX)
    }

    async fn source_queue(
        &self,
        leader: &Leader<'_>,
        id: QueueId,
    ) -> Result<Option<Arc<Queue>>, RequestError> {
        let known = self
            .lanes
            .replicas
            .catalog
            .machine()
            .messages()
            .queue(id)
            .cloned();
        match known {
            Some(queue) => Ok(Some(queue)),
            // This node's replica of the catalog may lag behind the partition.
            None => leader.query(move |tables, _| tables.queue(id).cloned()).await,
        }
    }

    /// Replaces a dead letter's payload, and returns by how many bytes it grew.
    fn edit(
        &self,
        kind: Kind,
        source: &Queue,
        stored: &mut Stored,
        payload: &Bytes,
    ) -> Result<usize, RequestError> {
        let body = match self.format_for(kind)? {
            Some(format) => format
                .edit(&stored.body, payload)
                .map_err(|why| RequestError::of(ErrorClass::Invalid, ErrorCode::BadRequest, why))?,
            None => payload.clone(),
        };
        let (bytes, bytes_max) = (
            message_bytes(&body, &stored.envelope.attributes),
            source.settings.message_bytes_max,
        );
        if bytes > bytes_max as usize {
            let message = format!(
                "the edited message has {bytes} bytes, and its queue's maxMessageBytes is {bytes_max}"
            );
            return Err(RequestError::of(
                ErrorClass::TooLarge,
                ErrorCode::PayloadTooLarge,
                message,
            ));
        }
        let growth = body.len().saturating_sub(stored.body.len());
        let encrypts = source.is_encrypted() || is_sealed_body(&stored.body);
        let sealed = self.lanes.keyring.seal_body(&source.name, &body, encrypts)?;
        stored.body = sealed.map_or(body, Bytes::from);
        Ok(growth)
    }

    /// The message that returns to the source queue. Its retention starts again.
    fn renewed(&self, kind: Kind, mut stored: Stored) -> Result<Stored, RequestError> {
        stored.envelope.retained_since = None;
        if let Some(format) = self.format_for(kind)? {
            let replayed = format.replay(&stored.body);
            let (body, ttl_ms) = replayed.ok_or_else(|| unreadable(&"a realm's dead letter is malformed"))?;
            stored.body = body;
            stored.envelope = Envelope {
                id_seed: rand::random(),
                ttl_ms,
                ..Envelope::default()
            };
        }
        Ok(stored)
    }

    fn format_for(&self, kind: Kind) -> Result<Option<&dyn RealmFormat>, RequestError> {
        let format = self.realm_format.get().copied();
        let missing = || unreadable(&"the tyo-mq adapter has not started");
        (kind == Kind::Realm)
            .then(|| format.ok_or_else(missing))
            .transpose()
    }
}

/// Whether the key only lets the id find the message, and is no unique key.
fn is_message_id(moved: &MovedKey) -> bool {
    moved
        .sent
        .is_some_and(|sent| uuid_v7(sent, moved.key) == moved.key)
}

fn transferred(reply: MessageReply) -> Result<u64, RequestError> {
    let (class, code, why) = match reply {
        MessageReply::Settled { results, .. } => return Ok(results.iter().flatten().count() as u64),
        MessageReply::Rejected(why @ Rejection::TrackedFull) => {
            (ErrorClass::Overloaded, ErrorCode::LimitReached, why)
        }
        // A queue was deleted meanwhile. A retry skips its dead letters.
        MessageReply::Rejected(why) => (ErrorClass::Unavailable, ErrorCode::Retry, why),
        other => return Err(unexpected(&other)),
    };
    Err(RequestError::of(class, code, why))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLetter(pub(crate) MessageHolder, pub(crate) LetterId);

impl AtLeader<DeadLetters> for ReadLetter {
    const WRITES: bool = false;
    type Answer = Option<Letter>;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (format, id) = (owner.format_for(self.0.holder().0)?, self.1);
        let leader = Leader::new(&owner.lanes.replicas, owner.lanes.replicas.own_partition(group)?)?;
        let stored = leader.read(vec![position(id)], u64::MAX).await?.pop().flatten();
        Ok(stored.and_then(|stored| {
            let mut message = stored.into_message(0);
            owner.lanes.keyring.show_body(&mut message.body);
            let info = message.dead_letter?;
            let (message_id, payload) = match format {
                Some(format) => format.open(&message.body)?,
                None => (message.id.to_string(), message.body),
            };
            Some(Letter {
                id,
                message_id,
                ordering_key: message.group_id,
                origin: info.source_name,
                error: info.reason,
                attempts: info.receive_count,
                failed: info.at,
                preview: preview(&payload),
                payload_bytes: payload.len(),
            })
        }))
    }
}

/// Replays or discards dead letters of one lane, and responds with their number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResolveLetters {
    pub(crate) queue: MessageHolder,
    pub(crate) ids: Vec<LetterId>,
    pub(crate) action: Action,
}

impl AtLeader<DeadLetters> for ResolveLetters {
    const WRITES: bool = true;
    type Answer = Result<u64, Error>;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (holder, mut ids, mut resolved) = (self.queue.holder(), self.ids, 0);
        while !ids.is_empty() {
            let stepped = owner
                .resolve_messages(group, holder, ids.clone(), self.action, None)
                .await?;
            resolved += stepped.processed;
            ids = ids
                .into_iter()
                .skip_while(|id| Some(*id) != stepped.next)
                .collect();
        }
        Ok(Ok(resolved))
    }
}

/// Replays one dead letter, with a new payload if one is given.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplayLetter(pub(crate) Holder, pub(crate) LetterId, pub(crate) Option<Bytes>);

impl AtLeader<DeadLetters> for ReplayLetter {
    const WRITES: bool = true;
    /// Whether there was such a dead letter.
    type Answer = bool;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<bool, RequestError> {
        let Self(holder, id, payload) = self;
        owner.synced(group).await?;
        let stepped = owner
            .resolve_messages(group, holder, vec![id], Action::Replay, payload)
            .await?;
        match stepped.skipped {
            Some(why) => Err(RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, why)),
            None => Ok(stepped.processed > 0),
        }
    }
}
