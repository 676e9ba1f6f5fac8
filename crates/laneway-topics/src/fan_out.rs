//! Copies a batch from an inbox to its subscribers. A copy that its queue does not take at once goes to a backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use laneway_node::internal::Job;
use laneway_node::messages::{
    Error, ErrorCode, MessageId, NewMessage, Queue, QueueRef, ResourceId, SettleAction,
};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use crate::dispatcher::Outcome;
use crate::queues::{Holder, named};
use crate::record::{Delivery, Notification};
use crate::status::total;
use crate::topics::{COPIES_BYTES_MAX, Topics};
use crate::types::TopicRef;

/// Subscribers that one batch sends to at a time.
const PARALLEL_SENDS_MAX: usize = 32;

/// A queue that takes longer counts as slow. The send may still succeed, and a standard queue then gets a duplicate.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a backlog is tried before the message returns to the inbox, from where all its copies are sent again.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG_PAUSE: Duration = Duration::from_millis(100);

/// The size of an envelope without its message, roughly.
const COPY_OVERHEAD_BYTES: usize = 1_024;

/// Whether sending the same copy again would fail the same way.
pub(crate) fn is_permanent(error: &Error) -> bool {
    matches!(
        error.code,
        ErrorCode::QueueNotFound | ErrorCode::InvalidRequest | ErrorCode::MessageTooLarge
    )
}

/// The copies of a batch for one subscription, in order. Never empty.
struct Share<'a> {
    topic: TopicRef,
    subscription: ResourceId,
    queue: Option<&'a str>,
    deliveries: Vec<Delivery<'a>>,
}

impl Topics {
    pub(crate) async fn fan_out(&self, project: &str, inbox: &Queue, batch: &[Notification]) -> Outcome {
        let mut shares = BTreeMap::new();
        for delivery in batch.iter().flat_map(Notification::deliveries) {
            let Delivery { notification, target } = delivery;
            let share = shares.entry(target.subscription).or_insert_with(|| Share {
                topic: TopicRef::new(project, &notification.record.topic),
                subscription: target.subscription,
                queue: target.queue.as_deref(),
                deliveries: Vec::new(),
            });
            share.deliveries.push(delivery);
        }
        let Ok(behind) = self.behind(inbox, &shares).await else {
            return Outcome::stalled(batch.len());
        };
        let mut sends = Vec::new();
        for (id, share) in shares {
            sends.push(self.deliver_share(share, behind.contains(&id)));
        }
        let unsent: Vec<MessageId> = stream::iter(sends)
            .buffer_unordered(PARALLEL_SENDS_MAX)
            .concat()
            .await;
        let unsent = BTreeSet::from_iter(unsent);
        let action = |notification: &Notification| {
            if !unsent.contains(&notification.stamp.id) {
                return SettleAction::Ack;
            }
            // Each round repeats the copies of the other subscribers, so the rounds get rarer.
            SettleAction::Nack {
                delay_seconds: Some(notification.receive_count.saturating_pow(2).min(60)),
                error: None,
            }
        };
        Outcome {
            actions: batch.iter().map(action).collect(),
            is_stalled: false,
        }
    }

    /// The FIFO subscriptions that may have earlier messages in their backlog, which later ones must not overtake.
    ///
    /// The inbox gives out a topic's next messages only after the earlier ones were stored, so these reads see them.
    async fn behind(
        &self,
        inbox: &Queue,
        shares: &BTreeMap<ResourceId, Share<'_>>,
    ) -> Result<BTreeSet<ResourceId>, Error> {
        if !inbox.is_fifo() || shares.is_empty() {
            return Ok(BTreeSet::new());
        }
        // This brings the catalog up to date, with any backlog that another node has just created.
        Box::pin(self.messages().queue(&QueueRef::from(inbox))).await?;
        let (mut ids, mut backlogs) = (Vec::new(), Vec::new());
        for (id, share) in shares {
            if let Some(backlog) = self.existing(&share.topic, Holder::QueueBacklog(*id)) {
                ids.push(*id);
                backlogs.push(backlog);
            }
        }
        if !backlogs.is_empty()
            && let Ok(Ok(counts)) = timeout(COUNT_TIMEOUT, self.messages().counts(&backlogs)).await
        {
            let mut held = counts.into_iter().map(total);
            ids.retain(|_| held.next() != Some(0));
        }
        Ok(ids.into_iter().collect())
    }

    /// Returns the messages that neither the subscriber nor its backlog took.
    async fn deliver_share(&self, mut share: Share<'_>, is_behind: bool) -> Vec<MessageId> {
        let failures = &self.0.failures;
        if let Some(queue) = share.queue
            && !is_behind
            && !failures.is_slow(share.subscription)
        {
            let queue = named(&share.topic.project, queue);
            let results = self.send_to_subscriber(&queue, &share.deliveries).await;
            if results
                .iter()
                .any(|result| result.as_ref().is_err_and(|error| !is_permanent(error)))
            {
                failures.set_slow(share.subscription, true);
            }
            let mut results = results.into_iter();
            share
                .deliveries
                .retain(|_| !matches!(results.next(), Some(Ok(()))));
        }
        let started = Instant::now();
        while !share.deliveries.is_empty() {
            let Err(error) = self.move_to_backlog(&mut share).await else {
                return Vec::new();
            };
            if started.elapsed() >= BACKLOG_TIMEOUT {
                let text = format!("cannot store copies in the backlog: {error}");
                self.report(&share.topic, share.subscription, text);
                break;
            }
            sleep(BACKLOG_PAUSE).await;
        }
        let ids = share
            .deliveries
            .iter()
            .map(|delivery| delivery.notification.stamp.id);
        ids.collect()
    }

    async fn move_to_backlog(&self, share: &mut Share<'_>) -> crate::error::Result<()> {
        let found = self
            .find_subscription(&share.topic.project, share.subscription)
            .await?;
        // A deleted subscription has no backlog.
        let Some(subscription) = found else { return Ok(()) };
        let backlog = self.open(&share.topic, Holder::backlog(&subscription)).await?;
        let _room = self.room_for(&share.deliveries).await;
        let to_message = |delivery: &Delivery<'_>| delivery.to_backlog(backlog.is_fifo());
        let messages = share.deliveries.iter().map(to_message).collect();
        let (mut results, mut failure) = (self.store(&backlog, messages, None).await?.into_iter(), None);
        share.deliveries.retain(|_| {
            let error = results.next().and_then(Result::err);
            error.map(|error| failure = Some(error)).is_some()
        });
        failure.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Sends copies to the subscribed queue, and counts those that it takes.
    pub(crate) async fn send_to_subscriber(
        &self,
        queue: &QueueRef,
        deliveries: &[Delivery<'_>],
    ) -> Vec<Result<(), Error>> {
        let render = |delivery: Delivery<'_>, is_fifo| self.for_queue(delivery, delivery.target.raw, is_fifo);
        let results = self.send_copies(queue, deliveries, render).await;
        let delivered = results.iter().filter(|result| result.is_ok()).count();
        self.counters().delivered.fetch_add(delivered as u64, Relaxed);
        results
    }

    /// Sends one batch and returns a result for each copy. `render` is told whether the queue is FIFO.
    pub(crate) async fn send_copies(
        &self,
        queue: &QueueRef,
        deliveries: &[Delivery<'_>],
        render: impl Fn(Delivery<'_>, bool) -> NewMessage,
    ) -> Vec<Result<(), Error>> {
        let _room = self.room_for(deliveries).await;
        let send = async {
            let is_fifo = self.messages().resolve(queue).await?.is_fifo();
            let copy = |delivery: &Delivery<'_>| {
                let job = Job {
                    encrypts: delivery.notification.record.is_encrypted,
                    ..Job::default()
                };
                (render(*delivery, is_fifo), job)
            };
            let copies = deliveries.iter().map(copy).collect();
            self.messages().send_jobs(queue, copies, None).await
        };
        let too_slow = |_| {
            Err(Error::new(
                ErrorCode::OutcomeUnknown,
                "the queue did not respond in time",
            ))
        };
        match timeout(SEND_TIMEOUT, Box::pin(send))
            .await
            .unwrap_or_else(too_slow)
        {
            Ok(results) => results.into_iter().map(|result| result.map(drop)).collect(),
            Err(error) => vec![Err(error); deliveries.len()],
        }
    }

    async fn room_for(&self, deliveries: &[Delivery<'_>]) -> SemaphorePermit<'_> {
        let size =
            |delivery: &Delivery<'_>| delivery.notification.record.message.bytes() + COPY_OVERHEAD_BYTES;
        let bytes = u32::try_from(deliveries.iter().map(size).sum::<usize>()).unwrap_or(u32::MAX);
        let room = self.0.copies.acquire_many(bytes.min(COPIES_BYTES_MAX)).await;
        room.expect("the semaphore is never closed")
    }
}
