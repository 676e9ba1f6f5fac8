//! Reading and writing stored messages.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Block;
use laneway_core::ids::{LaneId, Offset};
use laneway_core::messages::controls::{MovedKey, Requeue, RequeueTo, id_tag};
use laneway_core::messages::{Age, Position, uuid_v7};
use laneway_raft::read_blocking;
use laneway_replica::spans::{Span, Stage};
use laneway_storage::codec::Envelope;
use laneway_storage::payload::{PayloadError, PayloadStore, StoredMessage};

use super::failures::StoredFailures;
use super::header::Header;
use super::leader::Leader;
use super::send_order::sort_age;
use super::{Message, MessageId, WallTime};
use crate::api::RequestError;
use crate::routing::unreadable;

/// Payload bytes that one command copies between queues.
pub(crate) const MOVE_BYTES_MAX: u64 = 2 << 20;

/// A message as it was read.
pub(crate) struct Stored {
    offset: Offset,
    appended: WallTime,
    sort_age: Age,
    pub(crate) envelope: Envelope,
    pub(crate) body: Bytes,
    pub(crate) failures: StoredFailures,
}

impl Stored {
    pub(super) fn header(&self) -> Header {
        Header::read(&self.envelope.attributes)
    }

    pub(crate) fn is_job(&self) -> bool {
        self.header().is_job
    }

    pub(super) fn id(&self) -> MessageId {
        MessageId(uuid_v7(self.sent(), self.envelope.id_seed))
    }

    /// The unique key that a copy of the message must take in its queue, if it has one.
    pub(crate) fn moved_key(&self, from: Position) -> Option<MovedKey> {
        let (key, sent) = (self.envelope.id_seed, self.envelope.sent);
        self.header().unique_key.map(|_| MovedKey { from, key, sent })
    }

    /// Stands in for a unique key, so that a copy of the message gets a row by which its id finds it.
    pub(crate) fn id_key(&self, from: Position) -> MovedKey {
        let (key, sent) = (self.id().0, Some(self.sent()));
        MovedKey { from, key, sent }
    }

    pub(super) fn sent(&self) -> WallTime {
        self.envelope.sent.unwrap_or(self.appended)
    }

    fn retained_since(&self) -> WallTime {
        self.envelope.retained_since.unwrap_or(self.appended)
    }

    pub(super) fn is_expired(&self, retention_cutoff: WallTime, now: WallTime) -> bool {
        let age_ms = now.0.saturating_sub(self.sent().0) / 1000;
        // Retention makes a job a dead letter. Until then it can run.
        let is_open_job = || self.is_job() && self.envelope.dead_letter.is_none();
        self.retained_since() < retention_cutoff && !is_open_job()
            || self.envelope.ttl_ms.is_some_and(|ttl_ms| age_ms >= ttl_ms)
    }

    /// Records the message's times in its envelope, so that a copy keeps them, and returns its age.
    pub(super) fn keep_times(&mut self, age: Option<Age>) -> Age {
        self.envelope.sent = Some(self.sent());
        self.envelope.retained_since = Some(self.retained_since());
        age.unwrap_or(self.sort_age)
    }

    /// `None` unless the message is part of a trace.
    pub(super) fn span(&self, stage: Stage, queue: &str) -> Option<Span> {
        super::spans::of(&self.envelope.attributes, stage, queue, self.id())
    }

    pub(crate) fn copy_to(&self, blob: &mut Vec<u8>) -> Block {
        let with_failures = self.failures.added_to(&self.envelope);
        let envelope = with_failures.as_ref().unwrap_or(&self.envelope);
        write_block(blob, |blob| envelope.push_frame(blob, &self.body))
    }

    pub(crate) fn into_message(self, receive_count: u32) -> Message {
        let sent = self.sent();
        let Envelope {
            id_seed,
            group_id,
            dedup_id,
            sender,
            trace_header,
            attributes,
            dead_letter,
            ..
        } = self.envelope;
        let id = MessageId(uuid_v7(sent, id_seed));
        Message {
            id,
            body: self.body,
            attributes,
            sent,
            seq: self.offset.0,
            group_id,
            dedup_id,
            sender,
            trace_header,
            receive_count,
            dead_letter,
        }
    }
}

/// The range of `blob` that `write` appends.
pub(crate) fn write_block(blob: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> Block {
    let length = |blob: &[u8]| u32::try_from(blob.len()).expect("batches are limited to a few MiB");
    let at = length(blob);
    write(blob);
    Block {
        at,
        bytes: length(blob) - at,
    }
}

impl Leader<'_> {
    /// Reads messages in the given order, and stops after the one that reaches `bytes_max`. `None` is one
    /// that was deleted.
    pub(crate) async fn read(
        &self,
        positions: Vec<Position>,
        bytes_max: u64,
    ) -> Result<Vec<Option<Stored>>, RequestError> {
        let cache = |lane, from, to, bytes| self.stores.payloads.read_cached(lane, from, to, bytes).ok_or(());
        let found = match read_runs(&positions, bytes_max, cache) {
            Ok(found) => found,
            Err(()) => {
                let positions = positions.clone();
                self.on_disk(move |store| {
                    let mut reader = store.reader();
                    read_runs(&positions, bytes_max, |lane, from, to, bytes| {
                        reader.read(lane, from, to, bytes)
                    })
                })
                .await?
            }
        };
        let decode = |stored: StoredMessage| {
            let (mut envelope, body) =
                Envelope::decode(stored.payload).map_err(|error| unreadable(&error))?;
            // See `Controls::dead_letter`.
            if let Some(info) = envelope.dead_letter.as_mut().filter(|info| info.at.0 == 0) {
                info.at = stored.wall;
            }
            Ok(Stored {
                offset: stored.offset,
                appended: stored.wall,
                sort_age: sort_age(&stored.transaction_id, stored.wall, stored.offset),
                failures: StoredFailures::take_from(&mut envelope),
                envelope,
                body,
            })
        };
        let decoded = found.into_iter().map(|stored| stored.map(decode).transpose());
        let mut messages = decoded.collect::<Result<Vec<_>, RequestError>>()?;
        let is_replacement = |stored: &Stored| stored.envelope.sent.is_none() && stored.header().replaces;
        if messages.iter().flatten().any(is_replacement) {
            // Only the machine knows whether it replaced a message, whose id it keeps.
            let times = self.query(move |tables, _| {
                positions
                    .into_iter()
                    .map(|at| tables.controls_at(at).map(|job| job.sent))
                    .collect::<Vec<_>>()
            });
            for (stored, sent) in messages.iter_mut().zip(Box::pin(times).await?) {
                if let Some(stored) = stored {
                    stored.envelope.sent = stored.envelope.sent.or(sent);
                }
            }
        }
        Ok(messages)
    }

    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&PayloadStore) -> Result<T, PayloadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let stores = Arc::clone(&self.stores);
        let result = read_blocking(&*self.stores.vfs, move || read(&stores.payloads)).await;
        result
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))
    }
}

/// Reads each run of consecutive offsets with one call.
fn read_runs<E>(
    positions: &[Position],
    bytes_max: u64,
    mut read: impl FnMut(LaneId, Offset, Offset, u64) -> Result<Vec<StoredMessage>, E>,
) -> Result<Vec<Option<StoredMessage>>, E> {
    let mut found = Vec::with_capacity(positions.len());
    let mut room = bytes_max.max(1);
    for run in positions.chunk_by(|a, b| a.successor() == *b) {
        let Position {
            lane,
            offset: mut next,
        } = run[0];
        let end = next.plus(run.len() as u64);
        while next < end {
            if room == 0 {
                return Ok(found);
            }
            let messages = read(lane, next, end, room)?;
            if messages.is_empty() {
                found.extend((next.0..end.0).map(|_| None));
                break;
            }
            for message in messages {
                found.extend((next.0..message.offset.0).map(|_| None));
                next = message.offset.plus(1);
                room = room.saturating_sub(message.payload.len() as u64);
                found.push(Some(message));
            }
        }
    }
    Ok(found)
}

/// Append time and offset of the first stored message in a range. Blocking.
pub(super) fn first_in(
    store: &PayloadStore,
    lane: LaneId,
    offsets: Range<Offset>,
) -> Result<Option<Age>, PayloadError> {
    let headers = store.headers(lane, offsets.start, offsets.end, 1)?;
    Ok(headers.first().map(|header| Age {
        since: header.wall,
        rank: header.offset,
    }))
}

/// Where a message sorts in sent order, unless it was deleted. Blocking.
pub(super) fn sort_age_at(store: &PayloadStore, at: Position) -> Result<Option<Age>, PayloadError> {
    let headers = store.headers(at.lane, at.offset, at.offset.plus(1), 1)?;
    Ok(headers
        .first()
        .map(|header| sort_age(&header.transaction_id, header.wall, header.offset)))
}

/// The offset after the last message in a range that was appended before `age`. Blocking.
///
/// This searches the messages themselves, because the store's own time index omits pinned ones.
pub(super) fn skip_older(
    store: &PayloadStore,
    lane: LaneId,
    mut offsets: Range<Offset>,
    age: Age,
) -> Result<Offset, PayloadError> {
    let mut probe = offsets.start;
    while !offsets.is_empty() {
        match first_in(store, lane, probe..offsets.end)? {
            Some(found) if found < age => offsets.start = found.rank.plus(1),
            _ => offsets.end = probe,
        }
        probe = Offset(offsets.start.0.midpoint(offsets.end.0));
    }
    Ok(offsets.start)
}

/// A copy for which a previous `deliverAt` no longer counts.
pub(super) fn requeue(from: Position, stored: Stored, to: RequeueTo, blob: &mut Vec<u8>) -> Requeue {
    requeue_for(from, stored, to, None, blob)
}

/// A copy with this [`Header::deliver_at`].
pub(super) fn requeue_for(
    from: Position,
    mut stored: Stored,
    to: RequeueTo,
    deliver_at: Option<WallTime>,
    blob: &mut Vec<u8>,
) -> Requeue {
    if stored.header().deliver_at != deliver_at {
        Header::set_deliver_at(&mut stored.envelope.attributes, deliver_at);
    }
    let sent = stored.sent();
    (stored.envelope.sent, stored.envelope.retained_since) = (Some(sent), None);
    Requeue {
        from,
        tag: id_tag(stored.id()),
        sent,
        to,
        block: stored.copy_to(blob),
    }
}
