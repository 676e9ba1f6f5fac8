//! Push: one command per lane and request, answers in request order.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{TryFutureExt, join_all};
use futures_util::stream::{self, StreamExt};
use laneway_core::command::RequestKey;
use laneway_core::ids::{MessageId, PartitionId, Slot};
use laneway_core::reply::{Pushed as LanePushed, Refusal, Reply};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::clock::Clock;
use laneway_replica::partition::{Ask, PushAsk, PushAskItem};
use laneway_replica::position::{At, note};
use laneway_storage::codec;
use laneway_storage::dedup::DedupStore;
use tokio::time::Instant;

use super::names::check_request_id;
use super::whole::whole_refusal;
use super::{Lanes, STALE_RETRIES_MAX};
use crate::api::{
    ErrorClass, ErrorCode, PushItem, PushReply, PushRequest, Pushed, QUEUE_MODE_GROUP, RequestError,
    RequestId,
};
use crate::encryption::Keyring;
use crate::hash::content_hash;
use crate::routing::{AtLeader, RetryDeadline, after_another_attempt, refused, unexpected};

/// Bytes of one command: an entry, which holds some and one more, must fit a frame between nodes.
pub(super) const COMMAND_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Parts of one push under way: their partition has room for more, so that a push is not in its own way.
const PARTS_AT_ONCE_MAX: usize = 4_096;

/// When a push encrypts its payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encrypt {
    IfQueueDoes,
    Always,
}

/// The items of one request that go to one lane.
pub(super) struct LanePart {
    pub(super) queue: Arc<str>,
    pub(super) lane: Arc<str>,
    /// Their places in the request.
    pub(super) places: Vec<usize>,
    frames: Bytes,
    frame_bytes: Vec<u32>,
    same_as: Vec<Option<u32>>,
}

impl LanePart {
    /// What it takes in an entry.
    pub(super) fn bytes(&self) -> usize {
        self.frames.len()
    }

    /// The same with its payloads encrypted.
    pub(super) fn sealed(&self, items: &[PushItem], keyring: &Keyring) -> Result<Self, RequestError> {
        let items = self.places.iter().map(|place| &items[*place]);
        let payloads = items.clone().map(|item| keyring.seal(&self.queue, &item.payload));
        let payloads: Vec<Bytes> = payloads.collect::<Result<_, _>>()?;
        let (frames, frame_bytes) = framed(items.zip(&payloads));
        Ok(Self {
            frames,
            frame_bytes,
            queue: Arc::clone(&self.queue),
            lane: Arc::clone(&self.lane),
            places: self.places.clone(),
            same_as: self.same_as.clone(),
        })
    }
}

/// Commands over [`COMMAND_BYTES_MAX`] are refused.
pub(super) fn check_bytes(bytes: usize) -> Result<(), RequestError> {
    if bytes <= COMMAND_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the messages take {bytes} bytes including ids and producers, the limit is {COMMAND_BYTES_MAX}; send fewer messages in a request"
    );
    Err(RequestError::of(
        ErrorClass::TooLarge,
        ErrorCode::PayloadTooLarge,
        message,
    ))
}

impl Lanes {
    /// Stores messages durably, in request order per lane.
    pub(crate) fn push(
        &self,
        request: PushRequest,
    ) -> impl Future<Output = Result<Vec<PushReply>, RequestError>> {
        self.push_with(request, Encrypt::IfQueueDoes)
    }

    pub(super) async fn push_with(
        &self,
        request: PushRequest,
        encrypt: Encrypt,
    ) -> Result<Vec<PushReply>, RequestError> {
        check_request_id(request.request_id.as_ref())?;
        for item in &request.items {
            // Queue mode is a group of every queue.
            self.check_names(&item.queue, &[&item.lane, QUEUE_MODE_GROUP])?;
            self.check_transaction_id(&item.transaction_id)?;
        }
        if request.items.is_empty() {
            return Ok(Vec::new());
        }
        self.router.check_gateway_disk()?;
        let queues = self.queues_for_push(&request.items).await?;
        let parts = split(&request.items);
        let id = request.request_id.as_ref();
        let keys = (0u32..).zip(&parts).map(|(number, part)| match id {
            Some(id) => request_key(id, number, part),
            None => new_key(),
        });
        let keys: Vec<RequestKey> = keys.collect();
        let outcomes = self.push_parts(&request, &parts, &keys, &queues, encrypt).await;
        if let Some(error) = self.call_to_repeat(&request, &queues, &outcomes) {
            return Err(error);
        }
        self.put_together(request.items.len(), &parts, outcomes)
    }

    /// Pushes the parts, many at once. Those that found no room beside the others are pushed again after them, as long as that helps.
    async fn push_parts(
        &self,
        request: &PushRequest,
        parts: &[LanePart],
        keys: &[RequestKey],
        queues: &HashMap<Arc<str>, Arc<QueueRow>>,
        encrypt: Encrypt,
    ) -> Vec<Result<LanePushed, RequestError>> {
        let push = |at: usize| {
            let (part, key) = (&parts[at], keys[at].clone());
            self.push_part(part, key, Arc::clone(&queues[&part.queue]), request, encrypt)
                .map_err(with_push_remedy)
        };
        if parts.len() == 1 {
            return vec![Box::pin(push(0)).await];
        }
        let until = Instant::now() + Duration::from_millis(self.replicas.limits.leader_wait_ms);
        let push_some = |parts: Vec<usize>| {
            stream::iter(parts)
                .map(push)
                .buffered(PARTS_AT_ONCE_MAX)
                .collect()
        };
        let mut outcomes: Vec<_> = push_some((0..parts.len()).collect()).await;
        let mut tried = parts.len();
        loop {
            let had_no_room =
                |at: &usize| matches!(&outcomes[*at], Err(error) if error.is(ErrorCode::Overloaded));
            let left: Vec<usize> = (0..parts.len()).filter(had_no_room).collect();
            if left.is_empty() || left.len() == tried || Instant::now() >= until {
                return outcomes;
            }
            tried = left.len();
            let again: Vec<_> = push_some(left.clone()).await;
            for (at, outcome) in left.into_iter().zip(again) {
                outcomes[at] = outcome;
            }
        }
    }

    /// The rows of all queues named, created where there is none; new ones share the catalog's entries.
    pub(super) async fn queues_for_push(
        &self,
        items: &[PushItem],
    ) -> Result<HashMap<Arc<str>, Arc<QueueRow>>, RequestError> {
        let runs = || items.chunk_by(|a, b| a.queue == b.queue).map(|run| &run[0].queue);
        let known = |name: &Arc<str>| Some((Arc::clone(name), Arc::new(self.known_queue(name)?)));
        if runs().nth(1).is_none()
            && let Some(rows) = runs().map(known).collect()
        {
            return Ok(rows);
        }
        let names: HashSet<&Arc<str>> = runs().collect();
        let rows = names
            .into_iter()
            .map(|name| async move { Ok((Arc::clone(name), self.queue_for_push(name).await?)) });
        join_all(rows).await.into_iter().collect()
    }

    /// The error of a call that is stored in part and does no harm when it is repeated as a whole. Clients look at the status of a call, and few
    /// at those of its items.
    fn call_to_repeat(
        &self,
        request: &PushRequest,
        queues: &HashMap<Arc<str>, Arc<QueueRow>>,
        outcomes: &[Result<LanePushed, RequestError>],
    ) -> Option<RequestError> {
        let trouble = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let passes = |class| {
            matches!(
                class,
                ErrorClass::Unavailable
                    | ErrorClass::Overloaded
                    | ErrorClass::StorageFull
                    | ErrorClass::OutcomeUnknown
            )
        };
        let error = trouble.clone().find(|error| passes(error.class))?;
        // The repeat comes after this attempt, and takes as long.
        let window_ms = self.replicas.limits.push_again_ms().saturating_mul(3);
        let is_told_again = |item: &PushItem| {
            let window_seconds = queues[&item.queue].settings.dedup_window_seconds;
            !item.transaction_id.is_empty() && window_seconds.saturating_mul(1_000) >= window_ms
        };
        // A request id is known for minutes, and a limit may stay reached for longer.
        let lasts = trouble.clone().any(|error| error.is(ErrorCode::LimitReached));
        let has_id = request.request_id.is_some() && !lasts;
        let is_harmless = has_id || request.items.iter().all(is_told_again);
        if !is_harmless || trouble.count() == outcomes.len() {
            return None;
        }
        let message = format!(
            "some of the messages are stored and others are not ({error}); retry the same request: stored messages count as duplicates"
        );
        Some(RequestError::of(
            ErrorClass::OutcomeUnknown,
            ErrorCode::OutcomeUnknown,
            message,
        ))
    }

    fn put_together(
        &self,
        count: usize,
        parts: &[LanePart],
        outcomes: Vec<Result<LanePushed, RequestError>>,
    ) -> Result<Vec<PushReply>, RequestError> {
        if let Some(error) = whole_refusal(&outcomes) {
            return Err(error.clone());
        }
        let mut replies: Vec<Option<PushReply>> = vec![None; count];
        let mut duplicates = 0;
        for (part, outcome) in parts.iter().zip(outcomes) {
            for (at, place) in part.places.iter().enumerate() {
                replies[*place] = Some(match &outcome {
                    Err(error) => PushReply::Refused(error.clone()),
                    Ok(pushed) => {
                        let item = pushed.items[at];
                        let message_id = MessageId::new(item.wall, pushed.lane, item.offset);
                        let position = Pushed {
                            message_id,
                            lane: pushed.lane,
                            offset: item.offset,
                        };
                        if item.duplicate {
                            duplicates += 1;
                            PushReply::Duplicate(position)
                        } else {
                            PushReply::Queued(position)
                        }
                    }
                });
            }
        }
        self.replicas
            .counters
            .duplicates
            .fetch_add(duplicates, Ordering::Relaxed);
        Ok(replies
            .into_iter()
            .map(|reply| reply.expect("each item is in one part"))
            .collect())
    }

    /// Stores one part. When its leader falls silent it is sent again under the same key, so it is stored once and answered
    /// like the first time. The published clients would not do so: they repeat whole calls, and no items.
    async fn push_part(
        &self,
        part: &LanePart,
        key: RequestKey,
        mut row: Arc<QueueRow>,
        request: &PushRequest,
        encrypt: Encrypt,
    ) -> Result<LanePushed, RequestError> {
        let mut tries = 0;
        let mut retry = RetryDeadline::new(&self.replicas.limits);
        let first_sent = WallTime(self.replicas.clock.wall_us());
        let again_by = Instant::now() + Duration::from_millis(self.replicas.limits.push_again_ms());
        let mut unheard: Option<(RequestError, RetryDeadline)> = None;
        loop {
            let sealed = row.settings.encryption_enabled || encrypt == Encrypt::Always;
            let sealed = sealed.then(|| part.sealed(&request.items, &self.keyring));
            let sealed = sealed.transpose()?;
            let part = sealed.as_ref().unwrap_or(part);
            check_bytes(part.bytes())?;
            let transaction_ids = part
                .places
                .iter()
                .map(|place| &*request.items[*place].transaction_id);
            let mut ask = push_ask(part, Some(key.clone()), Arc::clone(&row), transaction_ids);
            ask.first_sent = unheard.is_some().then_some(first_sent);
            let slot = Slot::of(row.id, &part.lane);
            let At { position, answer } = match self.router.at_slot(slot, ask).await {
                Ok(answered) => answered,
                Err(error) => {
                    let (earlier, again) = unheard.take().unzip();
                    let error = after_another_attempt(earlier, error);
                    let mut again = again.unwrap_or_else(|| {
                        RetryDeadline::new(&self.replicas.limits).no_longer_than(again_by)
                    });
                    if error.class != ErrorClass::OutcomeUnknown || !again.wait().await {
                        return Err(error);
                    }
                    unheard = Some((error, again));
                    continue;
                }
            };
            tries += 1;
            match answer {
                Reply::Pushed(pushed) if pushed.items.len() == part.places.len() => {
                    note(position);
                    return Ok(pushed);
                }
                // What an earlier attempt stored may have been delivered before the queue was deleted.
                Reply::Refused(Refusal::QueueGone) if tries <= STALE_RETRIES_MAX && unheard.is_none() => {
                    // Deleted meanwhile: a push makes the queue anew.
                    Box::pin(self.router.catalog_up_to_date()).await?;
                    row = Box::pin(self.queue_for_push(&part.queue)).await?;
                }
                Reply::Refused(Refusal::PlanOutdated) if tries <= STALE_RETRIES_MAX => {
                    // Its payloads may have to be encrypted by now.
                    if Box::pin(self.router.catalog_up_to_date()).await.is_ok()
                        && let Some(known) = self.known_queue(&part.queue)
                        && known.id == row.id
                    {
                        row = Arc::new(known);
                    }
                }
                Reply::Refused(Refusal::BundlePending) if retry.wait().await => {}
                Reply::Refused(refusal) => {
                    note(position);
                    let earlier = unheard.map(|(error, _)| error);
                    return Err(after_another_attempt(earlier, refused(refusal)));
                }
                reply => return Err(unexpected(&reply)),
            }
        }
    }
}

impl AtLeader for PushAsk {
    const WRITES: bool = true;
    type Answer = At<Reply>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Reply>, RequestError> {
        replicas.check_disk()?;
        let partition = replicas.own_partition(group)?;
        let bytes = self.block.len();
        partition.ask(Ask::Push(self), bytes).await
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        vec![std::mem::take(&mut self.block)]
    }

    /// Every replica will read these frames as it applies the entry, so they are proven first.
    fn set_payload(&mut self, payload: Bytes) -> bool {
        let mut frames = codec::frames(&payload);
        let fit = self.items.iter().all(|item| {
            let frame = frames.next();
            matches!(frame, Some(Ok(frame)) if frame.bytes == item.frame_bytes)
        });
        let fit = fit && frames.next().is_none();
        self.block = payload;
        fit
    }
}

pub(super) fn push_ask<'a>(
    part: &LanePart,
    request: Option<RequestKey>,
    queue: Arc<QueueRow>,
    transaction_ids: impl Iterator<Item = &'a str>,
) -> PushAsk {
    let items = transaction_ids
        .enumerate()
        .map(|(at, transaction_id)| PushAskItem {
            key: (!transaction_id.is_empty()).then(|| DedupStore::key(queue.id, &part.lane, transaction_id)),
            same_as: part.same_as[at],
            frame_bytes: part.frame_bytes[at],
        });
    let items = items.collect();
    PushAsk {
        request,
        first_sent: None,
        queue,
        lane: Arc::clone(&part.lane),
        items,
        block: part.frames.clone(),
    }
}

/// Of a push without a request id.
fn new_key() -> RequestKey {
    RequestKey::of_gateway(rand::random())
}

fn request_key(id: &RequestId, part: u32, lane: &LanePart) -> RequestKey {
    let frames = super::spans::without_trace_ids(&lane.frames);
    let content = content_hash(&[lane.queue.as_bytes(), lane.lane.as_bytes(), &frames]);
    RequestKey {
        id: id.0.to_string(),
        part,
        content,
    }
}

/// Groups items by (queue, lane), keeping their order, and frames their payloads.
pub(super) fn split(items: &[PushItem]) -> Vec<LanePart> {
    if let [first, rest @ ..] = items
        && rest
            .iter()
            .all(|item| item.lane == first.lane && item.queue == first.queue)
    {
        return vec![lane_part(first, (0..items.len()).collect(), items)];
    }
    let mut places: Vec<(&PushItem, Vec<usize>)> = Vec::new();
    let mut known: HashMap<(&str, &str), usize> = HashMap::new();
    for (place, item) in items.iter().enumerate() {
        let at = *known.entry((&item.queue, &item.lane)).or_insert_with(|| {
            places.push((item, Vec::new()));
            places.len() - 1
        });
        places[at].1.push(place);
    }
    places
        .into_iter()
        .map(|(first, places)| lane_part(first, places, items))
        .collect()
}

/// Frames of messages with these payloads, and the length of each.
fn framed<'a>(messages: impl Iterator<Item = (&'a PushItem, &'a Bytes)> + Clone) -> (Bytes, Vec<u32>) {
    let bytes = messages
        .clone()
        .map(|(item, payload)| payload.len() + item.transaction_id.len() + 16);
    let mut frames = BytesMut::with_capacity(bytes.sum());
    let mut frame_bytes = Vec::with_capacity(messages.size_hint().0);
    for (item, payload) in messages {
        let before = frames.len();
        let producer = item.producer.as_deref();
        codec::push_frame(
            &mut frames,
            &item.transaction_id,
            item.trace_id,
            producer,
            payload,
        );
        frame_bytes.push(u32::try_from(frames.len() - before).expect("a request body is far below 4 GiB"));
    }
    (frames.freeze(), frame_bytes)
}

fn lane_part(first: &PushItem, places: Vec<usize>, items: &[PushItem]) -> LanePart {
    let (frames, frame_bytes) = framed(
        places
            .iter()
            .map(|place| (&items[*place], &items[*place].payload)),
    );
    let mut same_as = Vec::with_capacity(places.len());
    let mut seen: HashMap<&str, u32> = HashMap::new();
    for (at, place) in (0u32..).zip(&places) {
        let item = &items[*place];
        let mut earlier = None;
        if !item.transaction_id.is_empty() && places.len() > 1 {
            earlier = seen.get(&*item.transaction_id).copied();
            seen.entry(&item.transaction_id).or_insert(at);
        }
        same_as.push(earlier);
    }
    LanePart {
        queue: Arc::clone(&first.queue),
        lane: Arc::clone(&first.lane),
        places,
        frames,
        frame_bytes,
        same_as,
    }
}

/// Few producers send request ids; of a push the transaction ids do as well.
fn with_push_remedy(mut error: RequestError) -> RequestError {
    if error.class == ErrorClass::OutcomeUnknown {
        error
            .message
            .push_str(", or push with the same transaction ids; with neither it may be stored twice");
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_frame_between_nodes_would_hold_is_refused() {
        assert!(check_bytes(COMMAND_BYTES_MAX).is_ok());
        let error = check_bytes(COMMAND_BYTES_MAX + 1).unwrap_err();
        assert_eq!(error.class, ErrorClass::TooLarge);
    }

    #[test]
    fn maybe_stored_part_names_the_transaction_ids() {
        let message = |class| with_push_remedy(RequestError::of(class, ErrorCode::Retry, "why")).message;
        assert!(message(ErrorClass::OutcomeUnknown).contains("same transaction ids"));
        assert_eq!(message(ErrorClass::Overloaded), "why");
    }
}
