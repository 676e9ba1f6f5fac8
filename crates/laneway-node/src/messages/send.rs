//! Sending messages: one command per partition. See `docs/internals/message-queues.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::CatalogVersion;
use laneway_core::messages::jobs::SenderId;
use laneway_core::messages::{
    Flag, Idempotency, MessageReply, QueueType, Rejection, ResourceId, Sent, Settings,
};
use laneway_raft::FeatureLevel;
use laneway_replica::spans::Stage;
use tokio::time::Instant;

use super::idempotency::{hash64, idempotency, index_in_key, slot_of_key};
use super::outgoing::{Controls, Outgoing};
use super::records::repeats::SeenIds;
use super::routed::{Routed, command, sizes};
use super::validate::{self, BATCH_BYTES_MAX};
use super::{Error, ErrorCode, Messages, Queue, QueueRef, SentMessage, WallTime, spans};
use crate::routing::{Route, RouteTable};

/// How often a send is validated again because the queue changed under it.
const REVALIDATIONS_MAX: u32 = 8;

type SendResult = Result<SentMessage, Error>;

impl Messages {
    /// Stores messages, and returns one result for each once they are durable on a quorum.
    ///
    /// An invalid message fails alone. So do the messages of a failed partition, unless no partition
    /// succeeded. An invalid control fails the whole request.
    pub fn send<'a>(
        &'a self,
        queue: &'a QueueRef,
        batch: Vec<impl Into<Outgoing>>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SendResult>, Error>> {
        self.send_batch(queue, batch.into_iter().map(Into::into).collect(), key)
    }

    /// Not generic, so that it is compiled once.
    fn send_batch<'a>(
        &'a self,
        queue: &'a QueueRef,
        mut batch: Vec<Outgoing>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SendResult>, Error>> {
        Box::pin(async move {
            self.check_request(&batch).await?;
            if batch.iter().any(|it| it.chosen_id().is_some()) {
                let row = self.resolve(queue).await?;
                Box::pin(self.mark_used_ids(&row, &mut batch, &mut SeenIds::new())).await?;
            }
            let messages = || batch.iter().map(|outgoing| &outgoing.message);
            let started = self.replicas.settings.spans.as_ref().map(|_| Instant::now());
            let send = |sender| {
                let batch = &batch;
                self.on_queue(queue, move |queue| self.send_to(queue, batch, key, sender))
            };
            let sender = self.key_holder(&batch, key).await?;
            let mut results = match send(sender).await {
                // The first attempt may have bound the key below feature level 10, without its sender.
                Err(error) if error.code == ErrorCode::IdempotencyMismatch && sender.is_some() => {
                    Box::pin(send(None)).await?
                }
                results => results?,
            };
            if results.iter().flatten().any(SentMessage::is_duplicate_job) {
                Box::pin(self.confirm_duplicates(results.iter_mut().flatten().collect())).await;
            }
            if let Some(started) = started
                && let Ok(queue) = self.find(queue)
            {
                let sent = messages().zip(&results).filter_map(|(message, result)| {
                    let sent = result.as_ref().ok().filter(|it| !it.duplicate)?;
                    let span = spans::of(&message.stored_attributes(), Stage::Send, &queue.name, sent.id)?;
                    Some(span.with_duration(started.elapsed()))
                });
                spans::record(&self.replicas, sent);
            }
            Ok(results)
        })
    }

    /// Whether a send would accept the message once a standard queue with the default limits exists. A caller
    /// that creates the queue on first use asks this first, so that a refused send creates nothing.
    pub fn check_first_send<'a>(&'a self, outgoing: &'a Outgoing) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.check_request(std::slice::from_ref(outgoing)).await?;
            let future_queue = Queue {
                id: ResourceId(0),
                project: String::new(),
                name: String::new(),
                queue_type: QueueType::Standard,
                settings: Settings::default(),
                single_slot: false,
                redrive: None,
                created: WallTime(0),
                updated: WallTime(0),
                version: CatalogVersion(0),
            };
            self.check_outgoing(&future_queue, outgoing)
        })
    }

    /// The checks that need no queue.
    async fn check_request(&self, batch: &[Outgoing]) -> Result<(), Error> {
        self.router.require_catalog().await?;
        validate::batch("messages", batch.len())?;
        let size = |it: &Outgoing| validate::message_bytes(&it.message.body, &it.message.attributes);
        let bytes: usize = batch.iter().map(size).sum();
        if bytes > BATCH_BYTES_MAX {
            let text =
                format!("the messages have {bytes} bytes together, and the limit is {BATCH_BYTES_MAX}");
            return Err(Error::new(ErrorCode::MessageTooLarge, text));
        }
        Ok(self.router.check_gateway_disk()?)
    }

    /// The sender that an idempotency key is bound to, so that no other gets the ids of its jobs. A key that
    /// names a slot is random, and needs none.
    async fn key_holder(&self, batch: &[Outgoing], key: Option<&str>) -> Result<Option<SenderId>, Error> {
        let job = batch.iter().find(|it| it.keep_seconds.is_some());
        let sender = job.map(|it| it.sender).filter(|it| *it != SenderId::default());
        let is_bound = sender.is_some()
            && key.is_some_and(|key| index_in_key(key).is_none())
            && self.router.has_level(FeatureLevel::RELEASE_0_10).await?;
        Ok(sender.filter(|_| is_bound))
    }

    /// Checks the controls, and returns the queue's settings, read again if they may be stale.
    pub(super) async fn queue_for_send(
        &self,
        mut queue: Arc<Queue>,
        batch: &[Outgoing],
    ) -> Result<Arc<Queue>, Error> {
        // These checks depend on the rates and the feature level, which may have been raised just now.
        let may_be_stale = |it: &Outgoing| {
            (it.job.cost.is_some() || it.controls.wait_seconds_max.is_some())
                && self.check_controls(&queue, it).is_err()
        };
        if batch.iter().any(may_be_stale) {
            queue = self.queue(&QueueRef::from(&*queue)).await?;
        }
        for (index, outgoing) in batch.iter().enumerate() {
            self.check_controls(&queue, outgoing)
                .map_err(|error| Error::new(error.code, format!("messages[{index}]: {error}")))?;
        }
        if has_keep(batch) {
            // The level decides whether a job's record has an owner.
            self.router.learn_level().await?;
        }
        self.compare_clocks(batch, |it| it.controls.due).await;
        let enables_priorities =
            batch.iter().any(|it| it.controls.priority > 0) && !queue.has(Flag::Priorities);
        if enables_priorities {
            self.enable_priorities(queue.queue_id()).await;
        }
        // No partition sees a rejected message, so nothing else would notice that the settings are stale.
        let is_invalid =
            |it: &Outgoing| validate::message(&queue, &it.message, self.attribute_prefix()).is_err();
        if batch.iter().any(is_invalid) {
            return self.queue(&QueueRef::from(&*queue)).await;
        }
        Ok(if enables_priorities {
            self.find(&QueueRef::from(&*queue))?
        } else {
            queue
        })
    }

    /// Sends each partition its messages. Those that meet a split or newer settings are routed again.
    async fn send_to(
        &self,
        queue: Arc<Queue>,
        batch: &[Outgoing],
        key: Option<&str>,
        key_holder: Option<SenderId>,
    ) -> Result<Vec<SendResult>, Error> {
        let idempotency = hash_request(key, &queue, batch)?.map(|given| held_by(given, key_holder));
        let mut queue = self.queue_for_send(queue, batch).await?;
        let mut results = vec![None; batch.len()];
        let mut failures = Vec::new();
        let named_slot = key.and_then(index_in_key);
        let batch_hash = self.batch_hash(&queue, batch, idempotency, named_slot);
        let mut table = self.router.slots();
        let mut parts = self.route(&table, &queue, batch, idempotency, batch_hash, &mut results);
        let _reserved = self.quotas.admit_send(&queue, sizes(&parts)).await?;
        // Binding stores the request's hash under its idempotency key, to detect the key's reuse for other
        // content. The usual send goes to one partition, and binds in the same command. Any other binds
        // first, unless its key names a slot: such a key is random, so the check is not worth a commit.
        let bind_inline = idempotency.filter(|given| match named_slot {
            Some(_) => parts.len() == 1,
            None => parts.keys().eq([&table.route(slot_of_key(&queue, *given))]),
        });
        if bind_inline.is_none() && named_slot.is_none() && !parts.is_empty() {
            self.bind_key(&queue, idempotency).await?;
        }
        let label_time = self.label_time(&parts);
        for attempts_left in (0..=REVALIDATIONS_MAX).rev() {
            let calls: Vec<_> = parts
                .iter()
                .map(|(route, part)| self.apply_by(*route, command(&queue, part, bind_inline, label_time)))
                .collect();
            let replies = join_all(calls).await;
            for ((route, part), reply) in parts.iter().zip(replies) {
                let sent = match reply.unwrap_or(Ok(MessageReply::Rejected(Rejection::Outdated))) {
                    Ok(MessageReply::Rejected(Rejection::Outdated)) if attempts_left > 0 => continue,
                    Ok(MessageReply::Sent(sent)) if sent.len() == part.len() => Ok(sent),
                    Ok(other) => Err(Error::of_reply(&other)),
                    Err(error) => Err(error),
                };
                record(&queue, part, &sent, &mut results);
                if let Err(error) = sent {
                    self.leave_partition(&queue, route.partition());
                    failures.push(error);
                }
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
            parts = self.route(&table, &queue, batch, idempotency, batch_hash, &mut results);
        }
        if let Some(priority @ 1..) = batch.iter().map(|it| it.controls.priority).max() {
            self.notice_sent(queue.queue_id(), priority);
        }
        let results: Vec<_> = results.into_iter().flatten().collect();
        match Error::worst(failures) {
            Some(error) if results.iter().all(Result::is_err) => Err(error),
            _ => Ok(results),
        }
    }

    /// Selects the slot for the messages that have no key of their own. With an idempotency key, only that
    /// key may decide, because a retry must reach the same slot through any gateway.
    fn batch_hash(
        &self,
        queue: &Arc<Queue>,
        batch: &[Outgoing],
        idempotency: Option<Idempotency>,
        named_slot: Option<u8>,
    ) -> u64 {
        let sticky = || self.sticky_index(queue, Self::send_weight(batch));
        match (named_slot, idempotency) {
            (Some(index), _) => index.into(),
            (None, Some(given)) => hash64(&given.key),
            (None, None) => sticky().map_or_else(rand::random, u64::from),
        }
    }

    /// The time for the labels of [`super::send_order`]. A send to one lane needs none.
    pub(super) fn label_time(&self, parts: &BTreeMap<Route, Vec<Routed<'_>>>) -> Option<WallTime> {
        let mut lanes = parts.values().flatten().map(|routed| &routed.lane);
        let first = lanes.next()?;
        lanes.any(|lane| lane != first).then(|| self.now())
    }

    /// Groups the messages that have no result yet by partition and lane. Invalid ones get their error.
    pub(super) fn route<'a>(
        &self,
        table: &RouteTable,
        queue: &Queue,
        batch: &'a [Outgoing],
        idempotency: Option<Idempotency>,
        batch_hash: u64,
        results: &mut [Option<SendResult>],
    ) -> BTreeMap<Route, Vec<Routed<'a>>> {
        let mut parts: BTreeMap<_, Vec<Routed<'_>>> = BTreeMap::new();
        for (index, (outgoing, result)) in batch.iter().zip(results).enumerate() {
            if result.is_some() {
                continue;
            }
            let routed = validate::message(queue, &outgoing.message, self.attribute_prefix())
                .and_then(|()| Routed::new(self, queue, (index, outgoing), idempotency, batch_hash));
            let routed = match routed {
                Ok(routed) => routed,
                Err(error) => {
                    *result = Some(Err(error));
                    continue;
                }
            };
            let part = parts.entry(table.route(routed.lane.slot)).or_default();
            match routed.item.dedup_key.and_then(|key| {
                part.iter_mut()
                    .find(|earlier| earlier.item.dedup_key == Some(key))
            }) {
                Some(original) => original.duplicates.push(index),
                None => part.push(routed),
            }
        }
        // Messages with one unique key must stay in order, whatever their lanes.
        for part in parts
            .values_mut()
            .filter(|part| part.len() > 1 && !part.iter().any(Routed::is_conditional))
        {
            // Lanes keep the order of their first messages, which is the order in which they become ready.
            let lanes: Vec<_> = part.iter().map(|routed| routed.lane.clone()).collect();
            part.sort_by_cached_key(|routed| lanes.iter().position(|lane| *lane == routed.lane));
        }
        parts
    }
}

fn has_keep(batch: &[Outgoing]) -> bool {
    batch.iter().any(|it| it.keep_seconds.is_some())
}

/// A send hashes as it did in the first release that could make it, so its retry can span an upgrade.
fn hash_request(key: Option<&str>, queue: &Queue, batch: &[Outgoing]) -> Result<Option<Idempotency>, Error> {
    if key.is_none() {
        return Ok(None);
    }
    let scope = ("send", queue.id);
    let messages: Vec<_> = batch.iter().map(|it| &it.message).collect();
    let controls = || Vec::from_iter(batch.iter().map(|it| &it.controls));
    let keeps = || Vec::from_iter(batch.iter().map(|it| it.keep_seconds));
    if batch.iter().any(|it| it.job.is_set()) {
        let jobs: Vec<_> = batch.iter().map(|it| it.job).collect();
        idempotency(key, scope, &(messages, controls(), keeps(), jobs))
    } else if has_keep(batch) {
        idempotency(key, scope, &(messages, controls(), keeps()))
    } else if batch.iter().any(|it| it.controls != Controls::default()) {
        idempotency(key, scope, &(messages, controls()))
    } else {
        idempotency(key, scope, &messages)
    }
}

/// Makes the sender part of the request, so that another sender's repeat of the key is a mismatch.
fn held_by(given: Idempotency, sender: Option<SenderId>) -> Idempotency {
    let content = sender.map_or(given.content, |sender| hash64(&(given.content, sender)));
    Idempotency { content, ..given }
}

/// Copies one partition's reply into the results of its messages.
fn record(
    queue: &Queue,
    part: &[Routed<'_>],
    reply: &Result<Vec<Sent>, Error>,
    results: &mut [Option<SendResult>],
) {
    for (at, routed) in part.iter().enumerate() {
        let accepted = |is_repeat| {
            let sent = reply.as_ref().map_err(Error::clone)?[at];
            Ok(routed.id_source(queue).accepted(sent, is_repeat))
        };
        for &index in &routed.duplicates {
            results[index] = Some(accepted(true));
        }
        results[routed.index] = Some(accepted(false));
    }
}
