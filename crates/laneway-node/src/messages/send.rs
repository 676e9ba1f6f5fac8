//! Sending messages: one command per partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use laneway_core::ids::Slot;
use laneway_core::messages::{
    Idempotency, MessageReply, Operation, Rejection, SendBatch, SendItem, SendLane, Sent, uuid_v7,
};
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use laneway_replica::spans::{Span, Stage};
use laneway_storage::codec::Envelope;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::idempotency::{hash64, hash128, idempotency, slot_of_key};
use super::leader::Apply;
use super::payloads::write_block;
use super::validate::{self, BATCH_BYTES_MAX};
use super::{
    DedupScope, Error, ErrorCode, MessageId, Messages, NewMessage, Queue, QueueRef, SentMessage, WallTime,
    send_order, spans,
};
use crate::routing::{Route, RouteTable};

/// Lanes of a standard queue that each tenant has to itself. Receives take turns among lanes.
const TENANT_LANES: u64 = 4;

/// How often a send is validated again because the queue changed under it.
const REVALIDATIONS_MAX: u32 = 8;

type SendResult = Result<SentMessage, Error>;

/// A valid message and where it goes.
struct Routed<'a> {
    /// Its index in the request.
    index: usize,
    /// Later messages of the request with the same dedup id.
    duplicates: Vec<usize>,
    lane: (Slot, &'a str),
    item: SendItem,
    envelope: Envelope,
    body: &'a [u8],
}

impl Messages {
    /// Stores messages, and returns one result for each once they are durable on a quorum.
    ///
    /// An invalid message fails alone. So do the messages of a failed partition, unless no partition succeeded.
    pub async fn send(
        &self,
        queue: &QueueRef,
        messages: Vec<NewMessage>,
        key: Option<&str>,
    ) -> Result<Vec<SendResult>, Error> {
        validate::batch("messages", messages.len())?;
        let bytes: usize = messages
            .iter()
            .map(|message| validate::message_bytes(&message.body, &message.attributes))
            .sum();
        if bytes > BATCH_BYTES_MAX {
            let text =
                format!("the messages have {bytes} bytes together, and the limit is {BATCH_BYTES_MAX}");
            return Err(Error::new(ErrorCode::MessageTooLarge, text));
        }
        self.router.check_gateway_disk()?;
        let started = self.replicas.settings.spans.as_ref().map(|_| Instant::now());
        let results = self
            .on_queue(queue, |queue| self.send_to(queue, &messages, key))
            .await?;
        if let Some(started) = started
            && let Ok(queue) = self.find(queue)
        {
            let sent = messages.iter().zip(&results).filter_map(|(message, result)| {
                let sent = result.as_ref().ok().filter(|sent| !sent.duplicate)?;
                let parent = spans::find(&message.stored_attributes())?;
                Some(Span::new(Stage::Send, parent, &queue.name, sent.id).with_duration(started.elapsed()))
            });
            spans::record(&self.replicas, sent);
        }
        Ok(results)
    }

    async fn send_to(
        &self,
        mut queue: Arc<Queue>,
        messages: &[NewMessage],
        key: Option<&str>,
    ) -> Result<Vec<SendResult>, Error> {
        let idempotency = idempotency(key, ("send", queue.id), &messages)?;
        // No partition sees a rejected message, so nothing else would notice that the settings are stale.
        if messages
            .iter()
            .any(|message| validate::message(&queue, message, self.attribute_prefix()).is_err())
        {
            queue = self.queue(&QueueRef::from(&*queue)).await?;
        }
        let mut results = vec![None; messages.len()];
        let mut failures = Vec::new();
        let mut table = self.router.slots();
        let mut parts = self.route(&table, &queue, messages, idempotency, &mut results);
        let _reserved = self.quotas.admit_send(&queue, sizes(&parts)).await?;
        // The usual send goes to the key's own partition alone, and binds the key in the same command.
        let bind_inline =
            idempotency.filter(|given| parts.keys().eq([&table.route(slot_of_key(&queue, *given))]));
        if bind_inline.is_none() && !parts.is_empty() {
            self.bind_key(&queue, idempotency).await?;
        }
        let label_time = self.label_time(&parts);
        for attempts_left in (0..=REVALIDATIONS_MAX).rev() {
            let calls: Vec<_> = parts
                .iter()
                .map(|(route, part)| self.apply_by(*route, command(&queue, part, bind_inline, label_time)))
                .collect();
            let replies = join_all(calls).await;
            for (part, reply) in parts.values().zip(replies) {
                let sent = match reply.unwrap_or(Ok(MessageReply::Rejected(Rejection::Outdated))) {
                    Ok(MessageReply::Rejected(Rejection::Outdated)) if attempts_left > 0 => continue,
                    Ok(MessageReply::Sent(sent)) if sent.len() == part.len() => Ok(sent),
                    Ok(other) => Err(Error::of_reply(&other)),
                    Err(error) => Err(error),
                };
                record(part, &sent, &mut results);
                failures.extend(sent.err());
            }
            if results.iter().all(Option::is_some) {
                break;
            }
            match self.queue(&QueueRef::from(&*queue)).await {
                Ok(newer) => queue = newer,
                Err(error) => {
                    results
                        .iter_mut()
                        .filter(|result| result.is_none())
                        .for_each(|result| *result = Some(Err(error.clone())));
                    failures.push(error);
                    break;
                }
            }
            table = self.router.slots();
            parts = self.route(&table, &queue, messages, idempotency, &mut results);
        }
        let results: Vec<_> = results.into_iter().flatten().collect();
        match Error::worst(failures) {
            Some(error) if results.iter().all(Result::is_err) => Err(error),
            _ => Ok(results),
        }
    }

    /// The time for the labels of [`send_order`]. A send to one lane needs none.
    fn label_time(&self, parts: &BTreeMap<Route, Vec<Routed<'_>>>) -> Option<WallTime> {
        let mut lanes = parts.values().flatten().map(|routed| routed.lane);
        let first = lanes.next()?;
        (lanes.any(|lane| lane != first) && self.router.feature_level() >= FeatureLevel::RELEASE_0_3)
            .then(|| WallTime(self.replicas.clock.wall_us()))
    }

    /// Groups the messages that have no result yet by partition and lane. Invalid ones get their error.
    fn route<'a>(
        &self,
        table: &RouteTable,
        queue: &Queue,
        messages: &'a [NewMessage],
        idempotency: Option<Idempotency>,
        results: &mut [Option<SendResult>],
    ) -> BTreeMap<Route, Vec<Routed<'a>>> {
        let batch_hash = idempotency.map_or_else(rand::random, |given| hash64(&given.key));
        let mut parts: BTreeMap<_, Vec<Routed<'_>>> = BTreeMap::new();
        for (index, (message, result)) in messages.iter().zip(results).enumerate() {
            if result.is_none() {
                *result = validate::message(queue, message, self.attribute_prefix())
                    .err()
                    .map(Err);
            }
            if result.is_some() {
                continue;
            }
            let routed = Routed::new(queue, index, message, idempotency, batch_hash);
            let part = parts.entry(table.route(routed.lane.0)).or_default();
            match routed.item.dedup_key.and_then(|key| {
                part.iter_mut()
                    .find(|earlier| earlier.item.dedup_key == Some(key))
            }) {
                Some(original) => original.duplicates.push(index),
                None => part.push(routed),
            }
        }
        for part in parts.values_mut() {
            // Lanes keep the order of their first messages, which is the order in which they become ready.
            let lanes: Vec<_> = part.iter().map(|routed| routed.lane).collect();
            part.sort_by_cached_key(|routed| lanes.iter().position(|lane| *lane == routed.lane));
        }
        parts
    }
}

impl<'a> Routed<'a> {
    fn new(
        queue: &Queue,
        index: usize,
        message: &'a NewMessage,
        idempotency: Option<Idempotency>,
        batch_hash: u64,
    ) -> Self {
        let settings = &queue.settings;
        let group = message.group_id.as_deref().unwrap_or_default();
        let dedup_id = message
            .dedup_id
            .clone()
            .or_else(|| settings.content_based_dedup.then(|| sha256_hex(&message.body)));
        let scope = if settings.dedup_scope == DedupScope::Group {
            group
        } else {
            ""
        };
        let dedup_key = dedup_id
            .as_ref()
            .map(|id| hash128(&("dedup", queue.id, scope, id)));
        let retry_key = idempotency.map(|given| hash128(&(given, index as u64)));
        let slot = match (dedup_key, &message.tenant) {
            _ if queue.is_fifo() => queue.group_slot(group),
            (Some(key), _) => queue.hashed_slot(hash64(&key)),
            (None, Some(tenant)) => queue.hashed_slot(hash64(&(tenant, batch_hash % TENANT_LANES))),
            (None, None) => queue.hashed_slot(batch_hash),
        };
        let envelope = Envelope {
            // A dedup row has no room for an id, so a repeat must be able to derive it.
            id_seed: dedup_key.or(retry_key).unwrap_or_else(rand::random),
            ttl_ms: message.ttl_ms,
            group_id: message.group_id.clone().or_else(|| message.tenant.clone()),
            dedup_id,
            sender: message.sender.clone(),
            trace_header: message.trace_header.clone(),
            attributes: message.stored_attributes(),
            ..Envelope::default()
        };
        let delay_seconds = message.delay_seconds.filter(|_| !queue.is_fifo());
        let item = SendItem {
            delay_seconds,
            dedup_key,
            retry_key,
            known: None,
        };
        Self {
            index,
            duplicates: Vec::new(),
            lane: (
                slot,
                message
                    .tenant
                    .as_deref()
                    .filter(|_| !queue.is_fifo())
                    .unwrap_or(group),
            ),
            item,
            envelope,
            body: &message.body,
        }
    }
}

/// The lane and size of each message.
fn sizes<'a>(
    parts: &'a BTreeMap<Route, Vec<Routed<'a>>>,
) -> impl Iterator<Item = ((Slot, &'a str), usize)> + Send {
    parts.values().flatten().map(|routed| {
        (
            routed.lane,
            validate::message_bytes(routed.body, &routed.envelope.attributes),
        )
    })
}

fn command(
    queue: &Queue,
    part: &[Routed<'_>],
    idempotency: Option<Idempotency>,
    label_time: Option<WallTime>,
) -> Apply {
    const FRAME_OVERHEAD_GUESS: usize = 64;
    let mut blob = Vec::with_capacity(
        part.iter()
            .map(|routed| routed.body.len() + FRAME_OVERHEAD_GUESS)
            .sum(),
    );
    let lanes = part.chunk_by(|a, b| a.lane == b.lane).map(|messages| SendLane {
        slot: messages[0].lane.0,
        group: messages[0].lane.1.to_owned(),
        items: messages.iter().map(|routed| routed.item).collect(),
        block: write_block(&mut blob, |blob| {
            for routed in messages {
                let label = label_time.map_or_else(String::new, |time| send_order::label(time, routed.index));
                routed.envelope.push_frame_with_id(blob, &label, routed.body);
            }
        }),
    });
    let send = SendBatch {
        version: queue.version,
        idempotency,
        lanes: lanes.collect(),
    };
    Apply::new(queue, None, Operation::Send(send)).with_blob(blob)
}

fn record(part: &[Routed<'_>], reply: &Result<Vec<Sent>, Error>, results: &mut [Option<SendResult>]) {
    for (at, routed) in part.iter().enumerate() {
        let result = reply.as_ref().map_err(Error::clone).map(|sent| SentMessage {
            id: MessageId(uuid_v7(sent[at].wall, routed.envelope.id_seed)),
            seq: sent[at].offset.0,
            duplicate: sent[at].duplicate,
        });
        for &index in &routed.duplicates {
            results[index] = Some(result.clone().map(|sent| SentMessage {
                duplicate: true,
                ..sent
            }));
        }
        results[routed.index] = Some(result);
    }
}

fn sha256_hex(body: &[u8]) -> String {
    let hash = digest(&SHA256, body);
    let nibbles = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles
        .filter_map(|nibble| char::from_digit(nibble.into(), 16))
        .collect()
}
