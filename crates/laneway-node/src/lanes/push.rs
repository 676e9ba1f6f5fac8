//! Push. A request becomes one command per lane, called a part, and its replies keep the request's order.

mod call;

use std::collections::{HashMap, HashSet};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::RequestKey;
use laneway_core::ids::MessageId;
use laneway_core::reply::{Pushed as LanePushed, Refusal, Reply};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_raft::FeatureLevel;
use laneway_replica::clock::Clock;
use laneway_replica::partition::{PushAsk, PushAskItem};
use laneway_replica::position::{At, note};
use laneway_storage::dedup::DedupStore;
use laneway_storage::{Buffer, codec};
use tokio::time::Instant;

use super::names::check_request_id;
use super::whole::{Explanations, error_if_all_failed};
use super::{Lanes, STALE_RETRIES_MAX};
use crate::api::{
    ErrorClass, ErrorCode, PushItem, PushReply, PushRequest, Pushed, QUEUE_MODE_GROUP, RequestError,
    RequestId,
};
use crate::encryption::Keyring;
use crate::hash::content_hash;
use crate::routing::join::join_all;
use crate::routing::parts::Part;
use crate::routing::{RetryDeadline, after_another_attempt, refused, retry_message, unexpected};

pub(crate) use call::PushLanes;

/// The largest command. A log entry holds a batch of commands plus one more, and must fit into one frame
/// between nodes.
pub(super) const COMMAND_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The most parts of one push that are in flight. A partition admits more than this, so a push cannot
/// overload it alone.
const PARTS_IN_FLIGHT_MAX: usize = 4_096;

/// The most queues that one push creates at a time. Each call takes kilobytes.
const QUEUES_IN_FLIGHT_MAX: usize = 1_024;

/// A frame's header, trace id and the length of its producer's name.
const FRAME_OVERHEAD_BYTES_MAX: usize = codec::FRAME_HEADER_BYTES + size_of::<u128>() + size_of::<u16>();

/// When a push encrypts its payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encrypt {
    IfQueueDoes,
    Always,
}

/// The items of one request that go to one lane.
pub(crate) struct LanePart {
    pub(crate) queue: Arc<str>,
    pub(crate) lane: Arc<str>,
    /// The items' indexes in the request.
    pub(crate) indexes: Vec<usize>,
    frames: Bytes,
    frame_bytes: Vec<u32>,
    /// For each item, the first earlier item of this part with the same transaction id.
    same_as: Vec<Option<u32>>,
}

impl LanePart {
    /// The part's size in a log entry.
    pub(crate) fn bytes(&self) -> usize {
        self.frames.len()
    }

    /// Points the items' payloads into the frames, so that the request's body can be freed.
    fn share_payloads(&self, items: &mut [PushItem]) {
        let mut end = 0;
        for (index, frame_bytes) in self.indexes.iter().zip(&self.frame_bytes) {
            end += *frame_bytes as usize;
            let payload = &mut items[*index].payload;
            *payload = self.frames.slice(end - payload.len()..end);
        }
    }

    /// A copy of the part with encrypted payloads.
    pub(crate) fn encrypted(&self, items: &[PushItem], keyring: &Keyring) -> Result<Self, RequestError> {
        let items = self.indexes.iter().map(|index| &items[*index]);
        let payloads = items.clone().map(|item| keyring.seal(&self.queue, &item.payload));
        let payloads: Vec<Bytes> = payloads.collect::<Result<_, _>>()?;
        let (frames, frame_bytes) = encode_frames(items.zip(&payloads));
        Ok(Self {
            frames,
            frame_bytes,
            queue: Arc::clone(&self.queue),
            lane: Arc::clone(&self.lane),
            indexes: self.indexes.clone(),
            same_as: self.same_as.clone(),
        })
    }
}

/// Commands over [`COMMAND_BYTES_MAX`] are refused.
pub(crate) fn check_bytes(bytes: usize) -> Result<(), RequestError> {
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

    pub(crate) async fn push_with(
        &self,
        mut request: PushRequest,
        encrypt: Encrypt,
    ) -> Result<Vec<PushReply>, RequestError> {
        check_request_id(request.request_id.as_ref())?;
        for run in request.items.chunk_by(is_same_lane) {
            // Every queue has the queue-mode group, so its name counts towards the limit.
            self.check_names(&run[0].queue, &[&run[0].lane, QUEUE_MODE_GROUP])?;
            for item in run {
                self.check_transaction_id(&item.transaction_id)?;
            }
        }
        if request.items.is_empty() {
            return Ok(Vec::new());
        }
        self.router.check_gateway_disk()?;
        let parts = group_by_lane(&request.items);
        for part in &parts {
            check_bytes(part.bytes())?;
            part.share_payloads(&mut request.items);
        }
        // This follows all checks, so that a refused push creates no queue.
        let queues = self.queues_for_push(&request.items).await?;
        let id = request.request_id.as_ref();
        let keys = (0u32..).zip(&parts).map(|(number, part)| match id {
            Some(id) => request_key(id, number, part),
            None => new_key(),
        });
        let keys: Vec<RequestKey> = keys.collect();
        let outcomes = self.push_parts(&request, &parts, &keys, &queues, encrypt).await;
        if let Some(error) = self.retryable_partial_failure(&request, &queues, &outcomes) {
            return Err(error);
        }
        self.merge_replies(request.items.len(), &parts, outcomes)
    }

    /// Pushes the parts concurrently. Parts that were rejected as overloaded are retried after the others,
    /// for as long as each round makes progress.
    async fn push_parts(
        &self,
        request: &PushRequest,
        parts: &[LanePart],
        keys: &[RequestKey],
        queues: &HashMap<Arc<str>, Arc<QueueRow>>,
        encrypt: Encrypt,
    ) -> Vec<Result<LanePushed, RequestError>> {
        let pushes = parts.iter().zip(keys).map(|(part, key)| PartPush {
            part,
            key,
            queue: &queues[&part.queue],
            items: &request.items,
            encrypt,
        });
        let pushes: Vec<PartPush<'_>> = pushes.collect();
        let deadline = Instant::now() + Duration::from_millis(self.replicas.limits.leader_wait_ms);
        let mut outcomes = self.push_each(&pushes).await;
        let mut tried = parts.len();
        loop {
            let was_overloaded =
                |at: &usize| matches!(&outcomes[*at], Err(error) if error.is(ErrorCode::Overloaded));
            let overloaded: Vec<usize> = (0..parts.len()).filter(was_overloaded).collect();
            if overloaded.is_empty() || overloaded.len() == tried || Instant::now() >= deadline {
                return outcomes;
            }
            tried = overloaded.len();
            let again: Vec<PartPush<'_>> = overloaded.iter().map(|at| pushes[*at]).collect();
            let retried = Box::pin(self.push_each(&again)).await;
            for (at, outcome) in overloaded.into_iter().zip(retried) {
                outcomes[at] = outcome;
            }
        }
    }

    /// Makes the first attempts together, and then retries each part that needs it.
    async fn push_each(&self, pushes: &[PartPush<'_>]) -> Vec<Result<LanePushed, RequestError>> {
        let (mut outcomes, mut explanations) = (Vec::with_capacity(pushes.len()), Explanations::default());
        for pushes in pushes.chunks(PARTS_IN_FLIGHT_MAX) {
            let started = (WallTime(self.replicas.clock.wall_us()), Instant::now());
            let mut asks = Vec::with_capacity(pushes.len());
            let mut built = Vec::with_capacity(pushes.len());
            for push in pushes {
                built.push(self.ask_for(push, push.queue).map(|ask| asks.push(ask)));
            }
            let mut replies = self.router.at_slots(asks).await.into_iter();
            let mut retries = Vec::new();
            for (push, built) in pushes.iter().zip(built) {
                let reply = built.and_then(|()| replies.next().expect("one reply for each part"));
                match stored(push.part, reply) {
                    Break(pushed) => outcomes.push(Some(Ok(pushed))),
                    Continue(reply) => {
                        // Unboxed, the block below and `join_all` would each double its kilobytes.
                        let (at, retry) = (outcomes.len(), Box::pin(self.retry_part(push, started, reply)));
                        retries.push(async move { (at, retry.await) });
                        outcomes.push(None);
                    }
                }
            }
            for (at, outcome) in join_all(retries).await {
                outcomes[at] = Some(outcome.map_err(|error| explanations.copy(&with_retry_advice(error))));
            }
        }
        outcomes.into_iter().flatten().collect()
    }

    /// The request to the leader. Its frames are encrypted if `queue` needs that, and else compressed.
    fn ask_for(&self, push: &PartPush<'_>, queue: &Arc<QueueRow>) -> Result<PushAsk, RequestError> {
        let encrypts = queue.settings.encryption_enabled || push.encrypt == Encrypt::Always;
        let encrypted = encrypts.then(|| push.part.encrypted(push.items, &self.keyring));
        let encrypted = encrypted.transpose()?;
        let part = encrypted.as_ref().unwrap_or(push.part);
        check_bytes(part.bytes())?;
        let transaction_ids = part
            .indexes
            .iter()
            .map(|index| &*push.items[*index].transaction_id);
        let mut ask = push_ask(part, Some(push.key.clone()), Arc::clone(queue), transaction_ids);
        if !encrypts
            && ask.items.len() > 1
            && self.router.feature_level() >= FeatureLevel::RELEASE_0_10
            && codec::is_repetitive(&ask.block)
            && let Some(block) = codec::compress_block(&ask.block)
        {
            ask.block = block;
        }
        Ok(ask)
    }

    /// The rows of all queues that `items` name. Missing queues are created concurrently, so that they share
    /// log entries of the catalog.
    pub(crate) async fn queues_for_push(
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
        let names = Vec::from_iter(names);
        let mut rows = HashMap::new();
        for names in names.chunks(QUEUES_IN_FLIGHT_MAX) {
            let mut calls = Vec::with_capacity(names.len());
            for name in names {
                calls.push(self.queue_for_push(name));
            }
            let found = join_all(calls).await;
            for (name, row) in names.iter().zip(found) {
                rows.insert(Arc::clone(name), row?);
            }
        }
        Ok(rows)
    }

    /// The error for a request that was stored only in part and is safe to retry as a whole. Such a request
    /// fails, because most clients check the status of the request but not those of its items.
    fn retryable_partial_failure(
        &self,
        request: &PushRequest,
        queues: &HashMap<Arc<str>, Arc<QueueRow>>,
        outcomes: &[Result<LanePushed, RequestError>],
    ) -> Option<RequestError> {
        let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let is_transient = |class| {
            matches!(
                class,
                ErrorClass::Unavailable
                    | ErrorClass::Overloaded
                    | ErrorClass::StorageFull
                    | ErrorClass::OutcomeUnknown
            )
        };
        let error = errors.clone().find(|error| is_transient(error.class))?;
        // The dedup window must cover this attempt and the client's retry, which can take as long.
        let window_ms = self.replicas.limits.push_again_ms().saturating_mul(3);
        let is_deduplicated = |item: &PushItem| {
            let window_seconds = queues[&item.queue].settings.dedup_window_seconds;
            !item.transaction_id.is_empty() && window_seconds.saturating_mul(1_000) >= window_ms
        };
        // A request id is remembered only for minutes, and a limit may stay reached for longer.
        let limit_reached = errors.clone().any(|error| error.is(ErrorCode::LimitReached));
        let has_id = request.request_id.is_some() && !limit_reached;
        let is_safe_to_retry = has_id || request.items.iter().all(is_deduplicated);
        if !is_safe_to_retry || errors.count() == outcomes.len() {
            return None;
        }
        let message = retry_message(
            "some of the messages are stored and others are not (stored messages count as duplicates if the same request is sent again)",
            error,
        );
        Some(RequestError::of(
            ErrorClass::OutcomeUnknown,
            ErrorCode::OutcomeUnknown,
            message,
        ))
    }

    /// Returns one reply per item in request order, or an error if every part failed.
    fn merge_replies(
        &self,
        count: usize,
        parts: &[LanePart],
        outcomes: Vec<Result<LanePushed, RequestError>>,
    ) -> Result<Vec<PushReply>, RequestError> {
        if let Some(error) = error_if_all_failed(&outcomes) {
            return Err(error.clone());
        }
        let mut replies: Vec<Option<PushReply>> = vec![None; count];
        let (mut duplicates, mut explanations) = (0, Explanations::default());
        for (part, outcome) in parts.iter().zip(outcomes) {
            for (at, index) in part.indexes.iter().enumerate() {
                replies[*index] = Some(match &outcome {
                    Err(error) => PushReply::Refused(explanations.copy(error)),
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

    /// Goes on with a part whose first attempt, made at `started`, has not stored it. After an unknown
    /// outcome it is sent again under the same key, so it is stored once and gets the first attempt's reply.
    /// The gateway must do this, because the published clients retry only whole requests, never items.
    async fn retry_part(
        &self,
        push: &PartPush<'_>,
        (first_sent, started): (WallTime, Instant),
        mut reply: Result<At<Reply>, RequestError>,
    ) -> Result<LanePushed, RequestError> {
        let (part, limits) = (push.part, &self.replicas.limits);
        let (mut row, mut tries) = (Arc::clone(push.queue), 0);
        let mut retry = RetryDeadline::new(limits);
        let resend_deadline = started + Duration::from_millis(limits.push_again_ms());
        let mut unknown_outcome: Option<(RequestError, RetryDeadline)> = None;
        loop {
            tries += u32::from(reply.is_ok());
            match reply.map(|At { position, answer }| (position, answer)) {
                Err(error) => {
                    let (earlier, resend) = unknown_outcome.take().unzip();
                    let error = after_another_attempt(earlier, error);
                    let first = || RetryDeadline::new(limits).no_longer_than(resend_deadline);
                    let mut resend = resend.unwrap_or_else(first);
                    if error.class != ErrorClass::OutcomeUnknown || !resend.wait().await {
                        return Err(error);
                    }
                    unknown_outcome = Some((error, resend));
                }
                // Not after an unknown outcome: that attempt's messages may have been delivered before the
                // queue was deleted.
                Ok((_, Reply::Refused(Refusal::QueueGone)))
                    if tries <= STALE_RETRIES_MAX && unknown_outcome.is_none() =>
                {
                    // The queue was deleted meanwhile, and a push creates it again.
                    Box::pin(self.router.catalog_up_to_date()).await?;
                    row = Box::pin(self.queue_for_push(&part.queue)).await?;
                }
                Ok((_, Reply::Refused(Refusal::PlanOutdated))) if tries <= STALE_RETRIES_MAX => {
                    // The queue's settings have changed, and may now require encryption.
                    if Box::pin(self.router.catalog_up_to_date()).await.is_ok()
                        && let Some(known) = self.known_queue(&part.queue)
                        && known.id == row.id
                    {
                        row = Arc::new(known);
                    }
                }
                Ok((_, Reply::Refused(Refusal::BundlePending))) if retry.wait().await => {}
                Ok((position, Reply::Refused(refusal))) => {
                    note(position);
                    let earlier = unknown_outcome.map(|(error, _)| error);
                    return Err(after_another_attempt(earlier, refused(refusal)));
                }
                Ok((_, reply)) => return Err(unexpected(&reply)),
            }
            let mut ask = self.ask_for(push, &row)?;
            ask.first_sent = unknown_outcome.is_some().then_some(first_sent);
            reply = match stored(part, self.router.at_slot(ask.slot(), ask).await) {
                Break(pushed) => return Ok(pushed),
                Continue(reply) => reply,
            };
        }
    }
}

/// A part, and all that an attempt to store it needs.
#[derive(Clone, Copy)]
struct PartPush<'a> {
    part: &'a LanePart,
    key: &'a RequestKey,
    queue: &'a Arc<QueueRow>,
    /// Those of the whole request.
    items: &'a [PushItem],
    encrypt: Encrypt,
}

/// Breaks with the result if the attempt has stored the part.
fn stored(
    part: &LanePart,
    reply: Result<At<Reply>, RequestError>,
) -> ControlFlow<LanePushed, Result<At<Reply>, RequestError>> {
    match reply {
        Ok(At {
            position,
            answer: Reply::Pushed(pushed),
        }) if pushed.items.len() == part.indexes.len() => {
            note(position);
            Break(pushed)
        }
        other => Continue(other),
    }
}

pub(crate) fn push_ask<'a>(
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

/// A random key for a push without a request id, so that the gateway's own retries are deduplicated.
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

fn is_same_lane(one: &PushItem, other: &PushItem) -> bool {
    // Neighbours usually share their names.
    let is_same = |one: &Arc<str>, other: &Arc<str>| Arc::ptr_eq(one, other) || one == other;
    is_same(&one.lane, &other.lane) && is_same(&one.queue, &other.queue)
}

/// Groups items by queue and lane, keeping their order, and encodes their frames.
pub(crate) fn group_by_lane(items: &[PushItem]) -> Vec<LanePart> {
    if let [first, rest @ ..] = items
        && rest.iter().all(|item| is_same_lane(item, first))
    {
        return vec![lane_part(first, (0..items.len()).collect(), items)];
    }
    let mut lanes: Vec<(&PushItem, Vec<usize>)> = Vec::new();
    let mut known: HashMap<(&str, &str), usize> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let at = *known.entry((&item.queue, &item.lane)).or_insert_with(|| {
            lanes.push((item, Vec::new()));
            lanes.len() - 1
        });
        lanes[at].1.push(index);
    }
    lanes
        .into_iter()
        .map(|(first, indexes)| lane_part(first, indexes, items))
        .collect()
}

/// Encodes each item with the given payload. Returns the frames and the length of each.
fn encode_frames<'a>(messages: impl Iterator<Item = (&'a PushItem, &'a Bytes)> + Clone) -> (Bytes, Vec<u32>) {
    let bytes = messages.clone().map(|(item, payload)| {
        let producer = item.producer.as_deref().map_or(0, str::len);
        FRAME_OVERHEAD_BYTES_MAX + item.transaction_id.len() + producer + payload.len()
    });
    let mut frames = Buffer::with_capacity(bytes.sum());
    let mut frame_bytes = Vec::with_capacity(messages.size_hint().0);
    for (item, payload) in messages {
        let before = frames.as_ref().len();
        let (id, producer) = (&item.transaction_id, item.producer.as_deref());
        frames.put(|mut out| codec::push_frame(&mut out, id, item.trace_id, producer, payload));
        let bytes = frames.as_ref().len() - before;
        frame_bytes.push(u32::try_from(bytes).expect("a request body is far below 4 GiB"));
    }
    (frames.into(), frame_bytes)
}

fn lane_part(first: &PushItem, indexes: Vec<usize>, items: &[PushItem]) -> LanePart {
    let (frames, frame_bytes) = encode_frames(
        indexes
            .iter()
            .map(|index| (&items[*index], &items[*index].payload)),
    );
    let mut same_as = vec![None; indexes.len()];
    if indexes.len() > 1 {
        let ids = indexes.iter().map(|index| &*items[*index].transaction_id);
        let mut ids: Vec<(&str, u32)> = ids.zip(0..).filter(|(id, _)| !id.is_empty()).collect();
        // Ids that grow with time, as most clients make them, are sorted already.
        ids.sort_unstable();
        for same in ids.chunk_by(|one, next| one.0 == next.0) {
            for (_, at) in &same[1..] {
                same_as[*at as usize] = Some(same[0].1);
            }
        }
    }
    LanePart {
        queue: Arc::clone(&first.queue),
        lane: Arc::clone(&first.lane),
        indexes,
        frames,
        frame_bytes,
        same_as,
    }
}

/// Tells the client that transaction ids also make a retry safe, because few producers send request ids.
fn with_retry_advice(mut error: RequestError) -> RequestError {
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
    fn command_too_large_for_a_peer_frame_is_refused() {
        assert!(check_bytes(COMMAND_BYTES_MAX).is_ok());
        let error = check_bytes(COMMAND_BYTES_MAX + 1).unwrap_err();
        assert_eq!(error.class, ErrorClass::TooLarge);
    }

    #[test]
    fn unknown_outcome_advises_transaction_ids() {
        let message = |class| with_retry_advice(RequestError::of(class, ErrorCode::Retry, "why")).message;
        assert!(message(ErrorClass::OutcomeUnknown).contains("same transaction ids"));
        assert_eq!(message(ErrorClass::Overloaded), "why");
    }
}
