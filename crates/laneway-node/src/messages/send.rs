//! Sending messages: one command per partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::internal::jobs::{Due, Flag};
use laneway_core::internal::workflows::JobId;
use laneway_core::messages::{Idempotency, MessageReply, Rejection, Sent, uuid_v7};
use laneway_raft::FeatureLevel;
use laneway_replica::spans::{Span, Stage};
use tokio::time::Instant;

use super::idempotency::{hash64, idempotency, slot_of_key};
use super::jobs::job::Job;
use super::routed::{Routed, command, sizes};
use super::validate::{self, BATCH_BYTES_MAX};
use super::{
    Error, ErrorCode, MessageId, Messages, NewMessage, Queue, QueueRef, SentMessage, WallTime, spans,
};
use crate::routing::{Route, RouteTable};

/// How often a send is validated again because the queue changed under it.
const REVALIDATIONS_MAX: u32 = 8;

/// With the id of its job, if it was sent as one.
type SendResult = Result<(SentMessage, Option<JobId>), Error>;

/// Messages, and either no jobs or one for each.
type Batch<'a> = (&'a [NewMessage], &'a [Job]);

impl Messages {
    /// Stores messages, and returns one result for each once they are durable on a quorum.
    ///
    /// An invalid message fails alone. So do the messages of a failed partition, unless no partition
    /// succeeded.
    pub async fn send(
        &self,
        queue: &QueueRef,
        messages: Vec<NewMessage>,
        key: Option<&str>,
    ) -> Result<Vec<Result<SentMessage, Error>>, Error> {
        self.send_batch(queue, (&messages, &[]), key)
            .await
            .map(without_jobs)
    }

    /// Like [`Self::send`]. An invalid job control fails the whole request, and nothing is stored.
    #[doc(hidden)]
    pub async fn send_jobs(
        &self,
        queue: &QueueRef,
        messages: Vec<(NewMessage, Job)>,
        key: Option<&str>,
    ) -> Result<Vec<Result<SentMessage, Error>>, Error> {
        self.send_kept(queue, messages, key).await.map(without_jobs)
    }

    /// Like [`Self::send_jobs`], with the job id of each message that has `keep`. A duplicate has that of the
    /// first.
    #[doc(hidden)]
    pub async fn send_kept(
        &self,
        queue: &QueueRef,
        messages: Vec<(NewMessage, Job)>,
        key: Option<&str>,
    ) -> Result<Vec<SendResult>, Error> {
        let (mut messages, mut jobs): (Vec<_>, Vec<_>) = messages.into_iter().unzip();
        let mut too_long = Vec::new();
        if !self.has_jobs() {
            // Until an upgrade is finalized, a delay works as it did in 0.2.
            for (index, (message, job)) in messages.iter_mut().zip(&mut jobs).enumerate() {
                if let Some(Due::AfterSeconds(seconds)) = job.due {
                    (message.delay_seconds, job.due) = (Some(seconds), None);
                    too_long.extend((!validate::DELAY_SECONDS.contains(&seconds)).then_some(index));
                }
            }
        }
        if jobs.iter().all(|job| *job == Job::default()) {
            jobs.clear();
        } else if has_keep(&jobs) {
            self.check_level_at(FeatureLevel::RELEASE_0_4, "keep").await?;
        } else {
            self.check_level("deliverAt, priority, uniqueKey or ttl").await?;
        }
        let mut results = self.send_batch(queue, (&messages, &jobs), key).await?;
        for index in too_long {
            if let Some(Err(error)) = results.get_mut(index) {
                error.message += "; a delay above 900 seconds needs feature level 3: upgrade every node, then run laneway ctl cluster finalize";
            }
        }
        Ok(results)
    }

    fn send_batch<'a>(
        &'a self,
        queue: &'a QueueRef,
        batch @ (messages, _): Batch<'a>,
        key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<SendResult>, Error>> {
        Box::pin(async move {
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
            let mut results = self
                .on_queue(queue, |queue| self.send_to(queue, batch, key))
                .await?;
            let duplicates = results.iter().flatten().filter(|(sent, _)| sent.duplicate);
            let unsure: Vec<_> = duplicates.filter_map(|(_, job)| *job).collect();
            if !unsure.is_empty() {
                let missing = Box::pin(self.missing_jobs(unsure)).await;
                for (_, job) in results.iter_mut().flatten() {
                    job.take_if(|id| missing.contains(id));
                }
            }
            if let Some(started) = started
                && let Ok(queue) = self.find(queue)
            {
                let sent = messages.iter().zip(&results).filter_map(|(message, result)| {
                    let (sent, _) = result.as_ref().ok().filter(|(sent, _)| !sent.duplicate)?;
                    let parent = spans::find(&message.stored_attributes())?;
                    Some(
                        Span::new(Stage::Send, parent, &queue.name, sent.id).with_duration(started.elapsed()),
                    )
                });
                spans::record(&self.replicas, sent);
            }
            Ok(results)
        })
    }

    /// Checks the job controls, and returns the queue's row to send by.
    pub(super) async fn prepare(
        &self,
        queue: Arc<Queue>,
        (messages, jobs): Batch<'_>,
    ) -> Result<Arc<Queue>, Error> {
        for (index, (message, job)) in messages.iter().zip(jobs).enumerate() {
            self.check_controls(&queue, message, job)
                .map_err(|error| Error::new(error.code, format!("messages[{index}]: {error}")))?;
        }
        let enables_priorities = jobs.iter().any(|job| job.priority > 0) && !queue.has(Flag::Priorities);
        if enables_priorities {
            self.enable_priorities(queue.queue_id()).await;
        }
        // No partition sees a rejected message, so nothing else would notice that the settings are stale.
        let is_invalid = |message| validate::message(&queue, message, self.attribute_prefix()).is_err();
        if messages.iter().any(is_invalid) {
            return self.queue(&QueueRef::from(&*queue)).await;
        }
        Ok(if enables_priorities {
            self.find(&QueueRef::from(&*queue))?
        } else {
            queue
        })
    }

    async fn send_to(
        &self,
        queue: Arc<Queue>,
        batch @ (messages, _): Batch<'_>,
        key: Option<&str>,
    ) -> Result<Vec<SendResult>, Error> {
        let idempotency = hash_request(key, &queue, batch)?;
        let mut queue = self.prepare(queue, batch).await?;
        let mut results = vec![None; messages.len()];
        let mut failures = Vec::new();
        let mut table = self.router.slots();
        let mut parts = self.route(&table, &queue, batch, idempotency, &mut results);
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
                record(&queue, part, &sent, &mut results);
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
            parts = self.route(&table, &queue, batch, idempotency, &mut results);
        }
        let results: Vec<_> = results.into_iter().flatten().collect();
        match Error::worst(failures) {
            Some(error) if results.iter().all(Result::is_err) => Err(error),
            _ => Ok(results),
        }
    }

    /// The time for the labels of [`super::send_order`]. A send to one lane needs none.
    pub(super) fn label_time(&self, parts: &BTreeMap<Route, Vec<Routed<'_>>>) -> Option<WallTime> {
        let mut lanes = parts.values().flatten().map(|routed| &routed.lane);
        let first = lanes.next()?;
        (lanes.any(|lane| lane != first) && self.has_jobs()).then(|| self.now())
    }

    /// Groups the messages that have no result yet by partition and lane. Invalid ones get their error.
    pub(super) fn route<'a>(
        &self,
        table: &RouteTable,
        queue: &Queue,
        (messages, jobs): Batch<'a>,
        idempotency: Option<Idempotency>,
        results: &mut [Option<SendResult>],
    ) -> BTreeMap<Route, Vec<Routed<'a>>> {
        let batch_hash = idempotency.map_or_else(rand::random, |given| hash64(&given.key));
        let no_job = Job::default();
        let mut parts: BTreeMap<_, Vec<Routed<'_>>> = BTreeMap::new();
        for (index, (message, result)) in messages.iter().zip(results).enumerate() {
            if result.is_some() {
                continue;
            }
            let job = jobs.get(index).unwrap_or(&no_job);
            let routed = validate::message(queue, message, self.attribute_prefix())
                .and_then(|()| Routed::new(self, queue, (index, message, job), idempotency, batch_hash));
            let routed = match routed {
                Ok(routed) => routed,
                Err(error) => {
                    *result = Some(Err(error));
                    continue;
                }
            };
            let part = parts.entry(table.route(routed.lane.0)).or_default();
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
            .filter(|part| !part.iter().any(Routed::is_conditional))
        {
            // Lanes keep the order of their first messages, which is the order in which they become ready.
            let lanes: Vec<_> = part.iter().map(|routed| routed.lane.clone()).collect();
            part.sort_by_cached_key(|routed| lanes.iter().position(|lane| *lane == routed.lane));
        }
        parts
    }
}

fn has_keep(jobs: &[Job]) -> bool {
    jobs.iter().any(|job| job.keep_seconds.is_some())
}

/// A send hashes as it did in the first release that could make it, so its retry can span an upgrade.
fn hash_request(
    key: Option<&str>,
    queue: &Queue,
    batch @ (messages, jobs): Batch<'_>,
) -> Result<Option<Idempotency>, Error> {
    let scope = ("send", queue.id);
    match jobs {
        [] => idempotency(key, scope, &messages),
        _ if !has_keep(jobs) => idempotency(key, scope, &batch),
        _ => {
            let keeps: Vec<_> = jobs.iter().map(|job| job.keep_seconds).collect();
            idempotency(key, scope, &(batch, keeps))
        }
    }
}

fn without_jobs(results: Vec<SendResult>) -> Vec<Result<SentMessage, Error>> {
    results.into_iter().map(|result| Ok(result?.0)).collect()
}

fn record(
    queue: &Queue,
    part: &[Routed<'_>],
    reply: &Result<Vec<Sent>, Error>,
    results: &mut [Option<SendResult>],
) {
    for (at, routed) in part.iter().enumerate() {
        let result = reply.as_ref().map_err(Error::clone).map(|sent| SentMessage {
            id: MessageId(uuid_v7(sent[at].wall, routed.envelope.id_seed)),
            seq: sent[at].offset.0,
            duplicate: sent[at].duplicate,
        });
        let job_id = |id| {
            routed
                .keep_seconds
                .map(|_| JobId::of(routed.lane.0, queue.queue_id(), id))
        };
        let result = result.map(|sent| (sent, job_id(sent.id)));
        for &index in &routed.duplicates {
            let as_duplicate = |(sent, job)| {
                (
                    SentMessage {
                        duplicate: true,
                        ..sent
                    },
                    job,
                )
            };
            results[index] = Some(result.clone().map(as_duplicate));
        }
        results[routed.index] = Some(result);
    }
}
