//! Searching, reading, replaying and discarding single messages of dead-letter queues.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::{DeliveryState, MessageCommand, MessageReply, Operation, Position, Transfer};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_replica::Replicas;
use laneway_storage::codec::Envelope;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::{MOVE_BYTES_MAX, Stored, write_block};
use super::{Error, Messages, Queue, Receipt};
use crate::api::RequestError;
use crate::routing::{AtLeader, unreadable};
use crate::triage::{Action, Letter, LetterId, Matches, Search, preview};

/// Lanes or messages visited in one turn of the partition's actor.
const ITEMS_PER_STEP: usize = 1_024;

/// The error is stored beside the payload, so a search reads both. It stops after this much in each partition.
const SEARCH_BYTES_MAX: usize = 128 << 20;

/// What each message costs against [`SEARCH_BYTES_MAX`], beyond its body.
const MESSAGE_OVERHEAD_BYTES: usize = 512;

/// How the tyo-mq adapter stores its realms in message queues.
pub trait RealmFormat: Debug + Send + Sync {
    /// The realm that a queue belongs to, if it is one of the adapter's.
    fn realm<'a>(&self, queue: &'a Queue) -> Option<&'a str>;
    fn holds_dead_letters(&self, queue: &Queue) -> bool;
    /// The message id and the payload in a dead letter's body.
    fn open(&self, body: &[u8]) -> Option<(String, Bytes)>;
    /// The body and the time to live, in milliseconds, of the message that replays a dead letter.
    fn replay(&self, body: &[u8]) -> Option<(Bytes, Option<u64>)>;
}

impl Messages {
    /// Makes realms visible to [`crate::inspect::Inspector`]. Only the first call has an effect.
    pub fn set_realm_format(&self, format: &'static dyn RealmFormat) {
        let _ = self.realm_format.set(format);
    }

    fn format_for(&self, queue: Holder) -> Result<Option<&dyn RealmFormat>, RequestError> {
        let format = || {
            self.realm_format
                .get()
                .copied()
                .ok_or_else(|| unreadable(&"the tyo-mq adapter has not started"))
        };
        queue.is_realm.then(format).transpose()
    }
}

/// A queue that may hold dead letters.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) id: QueueId,
    pub(crate) is_realm: bool,
}

fn position(id: LetterId) -> Position {
    Position {
        lane: id.lane,
        offset: Offset(id.number),
    }
}

fn letter_id(position: Position) -> LetterId {
    LetterId {
        lane: position.lane,
        number: position.offset.0,
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchLetters {
    pub(crate) queues: Vec<Holder>,
    pub(crate) search: Arc<Search>,
}

impl AtLeader for SearchLetters {
    const WRITES: bool = false;
    type Answer = Matches;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Matches, RequestError> {
        let Self { mut queues, search } = self;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let queues = leader.query(move |tables, _| {
            queues.retain(|queue| queue.is_realm || tables.redrive_estimate(queue.id, true).has_dead_letters);
            queues
        });
        let (mut matches, mut bytes) = (Matches::default(), 0);
        for queue in queues.await? {
            let mut starts = leader.lane_starts(queue.id).await?;
            while !starts.is_empty() {
                let mut positions;
                (positions, starts) = leader
                    .query(move |tables, _| (next_positions(tables, &mut starts), starts))
                    .await?;
                positions.retain(|position| search.filter.allows_id(letter_id(*position)));
                while !positions.is_empty() {
                    if bytes > SEARCH_BYTES_MAX {
                        matches.truncated = true;
                        return Ok(matches);
                    }
                    let stored = leader.read(positions.clone(), MOVE_BYTES_MAX).await?;
                    for (position, stored) in positions.drain(..stored.len()).zip(stored) {
                        let Some(message) = stored.map(|stored| stored.into_message(0)) else {
                            continue;
                        };
                        bytes += message.body.len() + MESSAGE_OVERHEAD_BYTES;
                        if let Some(info) = message.dead_letter {
                            matches.add(
                                &search,
                                queue.id,
                                (info.at, letter_id(position)),
                                &info.source_name,
                                &info.reason,
                            );
                        }
                    }
                    tokio::task::yield_now().await;
                }
            }
        }
        Ok(matches)
    }
}

/// Takes the next messages. `starts` holds the first unvisited position of each lane.
pub(super) fn next_positions(tables: &MessageTables, starts: &mut BTreeSet<Position>) -> Vec<Position> {
    let mut positions = Vec::new();
    for _ in 0..ITEMS_PER_STEP {
        let Some(start) = starts.pop_first() else { break };
        for message in tables.messages_from(start) {
            if positions.len() == ITEMS_PER_STEP {
                starts.insert(message.position);
                return positions;
            }
            positions.push(message.position);
        }
    }
    positions
}

impl Leader<'_> {
    pub(super) async fn lane_starts(&self, queue: QueueId) -> Result<BTreeSet<Position>, RequestError> {
        let (mut starts, mut cursor) = (BTreeSet::new(), None);
        loop {
            let lanes = self.query(move |tables, _| {
                let lanes = tables.lanes_by_age(queue, cursor).take(ITEMS_PER_STEP);
                lanes.map(|(id, lane)| (lane.oldest, id)).collect::<Vec<_>>()
            });
            let lanes = lanes.await?;
            starts.extend(lanes.iter().map(|(_, id)| Position::start_of(*id)));
            if lanes.len() < ITEMS_PER_STEP {
                return Ok(starts);
            }
            cursor = lanes.last().copied();
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLetter(pub(crate) Holder, pub(crate) LetterId);

impl AtLeader<Messages> for ReadLetter {
    const WRITES: bool = false;
    type Answer = Option<Letter>;

    async fn run(self, owner: &Messages, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (format, id) = (owner.format_for(self.0)?, self.1);
        let leader = Leader::new(&owner.replicas, owner.replicas.own_partition(group)?)?;
        let stored = leader.read(vec![position(id)], u64::MAX).await?.pop().flatten();
        Ok(stored.and_then(|stored| {
            let message = stored.into_message(0);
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

/// Replays or discards dead letters of one lane. Skips those that are in flight, and replays none whose source is gone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResolveLetters {
    pub(crate) queue: Holder,
    pub(crate) ids: Vec<LetterId>,
    pub(crate) action: Action,
}

impl AtLeader<Messages> for ResolveLetters {
    const WRITES: bool = true;
    type Answer = Result<u64, Error>;

    async fn run(self, owner: &Messages, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self { queue, ids, action } = self;
        let format = owner.format_for(queue)?;
        let leader = Leader::new(&owner.replicas, owner.replicas.own_partition(group)?)?;
        let idle = leader.query(move |tables, _| {
            ids.into_iter()
                .filter_map(|id| Some(idle_message(tables, position(id))?.receipt()))
                .collect()
        });
        let (mut receipts, mut resolved): (Vec<Receipt>, u64) = (idle.await?, 0);
        while !receipts.is_empty() {
            let (mut transfers, mut blob) = (Vec::new(), Vec::new());
            if action == Action::Discard {
                transfers.extend(receipts.drain(..).map(|receipt| Transfer { receipt, to: None }));
            } else {
                owner.replicas.check_disk()?;
                let positions = receipts.iter().map(|receipt| receipt.position).collect();
                let stored = leader.read(positions, MOVE_BYTES_MAX).await?;
                for (receipt, stored) in receipts.drain(..stored.len()).zip(stored) {
                    transfers.extend(stored.and_then(|stored| replay(receipt, stored, format, &mut blob)));
                }
            }
            let with_source = leader.query(move |tables, _| {
                transfers.retain(|transfer| {
                    transfer
                        .to
                        .is_none_or(|(source, _)| tables.queue(source).is_some())
                });
                transfers
            });
            let command = MessageCommand::on(queue.id, Operation::Transfer(with_source.await?));
            match leader.propose(command, blob.into()).await? {
                MessageReply::Settled { results, .. } => resolved += results.iter().flatten().count() as u64,
                other => return Ok(Err(Error::of_reply(&other))),
            }
        }
        Ok(Ok(resolved))
    }
}

/// The message at a position, unless it is in flight or being moved.
pub(super) fn idle_message(tables: &MessageTables, position: Position) -> Option<MessageView<'_>> {
    let message = tables.messages_from(position).next()?;
    let is_idle = matches!(
        message.state(),
        DeliveryState::Visible | DeliveryState::Delayed(_)
    );
    (message.position == position && is_idle).then_some(message)
}

/// Writes the copy that returns to the source queue. Its retention starts again.
fn replay(
    receipt: Receipt,
    mut stored: Stored,
    format: Option<&dyn RealmFormat>,
    blob: &mut Vec<u8>,
) -> Option<Transfer> {
    let source = stored.envelope.dead_letter.take()?.source.queue_id();
    let block = if let Some(format) = format {
        let (body, ttl_ms) = format.replay(&stored.into_message(0).body)?;
        let envelope = Envelope {
            id_seed: rand::random(),
            ttl_ms,
            ..Envelope::default()
        };
        write_block(blob, |blob| envelope.push_frame(blob, &body))
    } else {
        stored.envelope.retained_since = None;
        stored.copy_to(blob)
    };
    Some(Transfer {
        receipt,
        to: Some((source, block)),
    })
}
