//! Copies a batch from an inbox to its subscribers. A copy that its queue does not take at once goes to a
//! backlog. If that has no room either, the message waits in the inbox.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use laneway_node::memory::{Class, MemoryKind, Reservation, Size};
use laneway_node::messages::consumer::Outcome;
use laneway_node::messages::{
    Controls, DeadLetterInfo, Error, ErrorCode, NewMessage, Queue, QueueRef, ResourceId,
};
use tokio::time::{Instant, sleep, timeout};

use crate::dead_letter::Mark;
use crate::error::Error as TopicError;
use crate::progress::Unsent;
use crate::queues::{Holder, named};
use crate::record::{Delivery, Notification};
use crate::status::total;
use crate::topics::Topics;
use crate::types::{Endpoint, TopicRef, is_fifo};

/// Subscribers that one batch sends to at a time.
const PARALLEL_SENDS_MAX: usize = 32;

/// A queue that takes longer counts as slow. The send may still succeed, and a standard queue then gets a
/// duplicate.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a backlog is tried before the message returns to the inbox.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG_PAUSE: Duration = Duration::from_millis(100);

/// A copy in flight exists as a message, as a command and as a log entry.
const FORMS_IN_FLIGHT: u64 = 3;

/// What a backlog stores beside the message, roughly.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// A queue message cannot carry more.
const QUEUE_ATTRIBUTES_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    Subscriber,
    /// Why each copy is there.
    DeadLetterQueue(&'a [DeadLetterInfo]),
}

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
    /// Whether the copies wait in the inbox while the project's backlogs are at its quota.
    obeys_quota: bool,
}

impl Topics {
    pub(crate) async fn fan_out(&self, project: &str, inbox: &Queue, batch: &[Notification]) -> Outcome {
        let Ok(deliveries) = self.remaining(project, inbox, batch).await else {
            return Outcome::stalled(batch.len());
        };
        let mut shares = BTreeMap::new();
        for delivery in &deliveries {
            let Delivery { notification, target } = *delivery;
            let share = shares.entry(target.subscription).or_insert_with(|| Share {
                topic: TopicRef::new(project, &notification.record.topic),
                subscription: target.subscription,
                queue: target.queue.as_deref(),
                deliveries: Vec::new(),
                obeys_quota: true,
            });
            share.deliveries.push(*delivery);
        }
        let Ok(behind) = self.behind(inbox, &shares).await else {
            return Outcome::stalled(batch.len());
        };
        let mut sends = Vec::new();
        for (id, share) in &mut shares {
            sends.push(self.deliver_share(share, behind.contains(id)));
        }
        stream::iter(sends)
            .buffer_unordered(PARALLEL_SENDS_MAX)
            .count()
            .await;
        // An inbox that alone is over the quota, because that was lowered, would never find room.
        let left: usize = shares.values().map(|share| share.deliveries.len()).sum();
        if left == deliveries.len()
            && let Some(share) = shares.values_mut().next()
            && self.backlogs_are_empty(project).await
        {
            share.obeys_quota = false;
            drop(self.move_to_backlog(share).await);
        }
        let mut unsent = Unsent::new();
        for share in shares.values() {
            unsent.extend(share.deliveries.iter().map(Delivery::id));
        }
        Outcome {
            actions: self
                .record_progress((project, inbox), batch, &deliveries, &unsent)
                .await,
            is_stalled: false,
        }
    }

    async fn backlogs_are_empty(&self, project: &str) -> bool {
        let backlogs = self.messages().local_queues(|queue| {
            Holder::of(queue).is_some_and(|(owner, holder)| owner == project && holder != Holder::Inbox)
        });
        if backlogs.is_empty() {
            return true;
        }
        let counted = timeout(COUNT_TIMEOUT, self.messages().counts(&backlogs)).await;
        matches!(counted, Ok(Ok(counts)) if counts.iter().all(|counts| total(*counts) == 0))
    }

    /// The FIFO subscriptions that may have earlier messages in their backlog, which later ones must not
    /// overtake.
    ///
    /// The inbox gives out a topic's next messages only after the earlier ones were stored, so these reads
    /// see them.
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

    /// Leaves in `share` the copies that neither the subscriber nor its backlog took.
    async fn deliver_share(&self, share: &mut Share<'_>, is_behind: bool) {
        let failures = &self.0.failures;
        if let Some(queue) = self.subscribed_queue(share)
            && !is_behind
            && !failures.is_slow(share.subscription)
        {
            let results = self
                .send_to_subscriber(&share.topic.project, &queue, &share.deliveries)
                .await;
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
            let Err(error) = self.move_to_backlog(share).await else {
                return;
            };
            let is_full = matches!(&error, TopicError::Cluster(cause) if cause.code == ErrorCode::LimitReached.as_str());
            if is_full && share.obeys_quota || started.elapsed() >= BACKLOG_TIMEOUT {
                let text = format!("cannot store copies in the backlog: {error}");
                self.report(&share.topic, share.subscription, text);
                break;
            }
            sleep(BACKLOG_PAUSE).await;
        }
    }

    /// `None` for a URL, and for a lane queue whose subscription this node does not know yet.
    fn subscribed_queue(&self, share: &Share<'_>) -> Option<Endpoint> {
        if let Some(name) = share.queue {
            return Some(Endpoint::Queue(name.to_owned()));
        }
        let directory = self.directory();
        let endpoint = &directory
            .subscription(&share.topic.project, share.subscription)?
            .value
            .endpoint;
        matches!(endpoint, Endpoint::LaneQueue(_)).then(|| endpoint.clone())
    }

    async fn move_to_backlog(&self, share: &mut Share<'_>) -> crate::error::Result<()> {
        let found = self
            .find_subscription(&share.topic.project, share.subscription)
            .await?;
        // A deleted subscription has no backlog.
        let Some(subscription) = found else {
            share.deliveries.clear();
            return Ok(());
        };
        let size =
            |one: &Delivery<'_>| (one.notification.record.message.bytes() + RECORD_OVERHEAD_BYTES) as u64;
        let bytes = share.deliveries.iter().map(size).sum();
        let _quota = if share.obeys_quota {
            Some(Box::pin(self.messages().reserve_for_backlog(&share.topic.project, bytes)).await?)
        } else {
            None
        };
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
        project: &str,
        queue: &Endpoint,
        deliveries: &[Delivery<'_>],
    ) -> Vec<Result<(), Error>> {
        let results = match queue {
            Endpoint::Queue(name) => {
                self.send_copies(&named(project, name), deliveries, Destination::Subscriber)
                    .await
            }
            Endpoint::LaneQueue(name) => {
                let _room = self.room_for(deliveries).await;
                in_time(deliveries.len(), Box::pin(self.push_copies(name, deliveries))).await
            }
            Endpoint::Url(_) => unreachable!("copies for a URL are posted"),
        };
        let delivered = results.iter().filter(|result| result.is_ok()).count();
        self.counters().delivered.fetch_add(delivered as u64, Relaxed);
        results
    }

    /// Sends one batch and returns a result for each copy.
    pub(crate) async fn send_copies(
        &self,
        queue: &QueueRef,
        deliveries: &[Delivery<'_>],
        destination: Destination<'_>,
    ) -> Vec<Result<(), Error>> {
        let _room = self.room_for(deliveries).await;
        let (mut copies, is_dead) = (Vec::new(), destination != Destination::Subscriber);
        for (at, delivery) in deliveries.iter().enumerate() {
            let record = &delivery.notification.record;
            let fits_raw = !is_dead || record.message.attributes.len() <= QUEUE_ATTRIBUTES_MAX;
            let controls = Controls {
                encrypts: record.is_encrypted,
                dead_letter: match destination {
                    Destination::Subscriber => None,
                    Destination::DeadLetterQueue(infos) => infos.get(at).cloned().map(Box::new),
                },
                ..Controls::default()
            };
            match self
                .for_queue(&queue.project, *delivery, delivery.target.raw && fits_raw)
                .await
            {
                Ok(copy) => copies.push((copy, controls)),
                Err(error) => return vec![Err(error); deliveries.len()],
            }
        }
        let send = async {
            let is_fifo_queue = self.messages().resolve(queue).await?.is_fifo();
            for ((copy, controls), delivery) in copies.iter_mut().zip(deliveries) {
                set_group(copy, delivery, is_fifo_queue, destination);
                if controls.dead_letter.is_some() {
                    copy.dedup_id = Some(Mark::for_copy(*delivery).to_string());
                }
            }
            self.messages().send(queue, copies, None).await
        };
        in_time(deliveries.len(), Box::pin(send)).await
    }

    /// Waits until the node may have these copies in flight, and charges them.
    async fn room_for(&self, deliveries: &[Delivery<'_>]) -> Reservation {
        let size = |delivery: &Delivery<'_>| FORMS_IN_FLIGHT * delivery.notification.copy_bytes();
        let mut size = Size::small(deliveries.iter().map(size).sum());
        size.payload = size.payload.min(self.0.copies.bytes_max);
        let memory = self.0.node.memory();
        let mut room = memory.reservation(Class::Work, MemoryKind::Deliveries, Some(&self.0.copies));
        let _ = room.reserve(size, Duration::MAX).await;
        room
    }
}

/// The result of each of the `count` copies that `send` sends.
async fn in_time<T>(
    count: usize,
    send: impl Future<Output = Result<Vec<Result<T, Error>>, Error>>,
) -> Vec<Result<(), Error>> {
    let too_slow = |_| {
        Err(Error::new(
            ErrorCode::OutcomeUnknown,
            "the queue did not respond in time",
        ))
    };
    match timeout(SEND_TIMEOUT, send).await.unwrap_or_else(too_slow) {
        Ok(results) => results.into_iter().map(|result| result.map(drop)).collect(),
        Err(error) => vec![Err(error); count],
    }
}

fn set_group(
    copy: &mut NewMessage,
    delivery: &Delivery<'_>,
    is_fifo_queue: bool,
    destination: Destination<'_>,
) {
    let Notification { record, stamp, .. } = delivery.notification;
    if !(is_fifo_queue && is_fifo(&record.topic)) {
        copy.tenant.clone_from(&record.message.group_id);
        return;
    }
    copy.group_id.clone_from(&record.message.group_id);
    copy.dedup_id = match destination {
        Destination::Subscriber => record.message.dedup_id.clone(),
        // Subscriptions may share a dead-letter queue, and one's copy must not pass for a repeat of
        // another's.
        Destination::DeadLetterQueue(_) => Some(format!("{}:{}", stamp.id, delivery.target.subscription)),
    };
}
