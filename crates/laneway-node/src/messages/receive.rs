//! The gateway's side of a receive.

mod batch;
mod divide;
mod groups;
pub(crate) mod oldest;
pub(super) mod repeats;
mod search;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, try_join_all};
use laneway_core::ids::{PartitionId, Slot};
use laneway_core::messages::jobs::{Confirms, Recipient};
use laneway_core::messages::{Idempotency, Receive, ResourceId};
use laneway_replica::spans::Stage;
use tokio::time::{Instant, sleep_until, timeout};

use self::batch::{Batch, Source};
use self::groups::split_off_other_groups;
use super::controls::dispatch::Outcome;
use super::idempotency::{hash128, idempotency};
use super::lease::{Found, Lease, Probe};
use super::records::context::Delivered;
use super::records::settling::Extras;
use super::validate::{self, BATCH_BYTES_MAX};
use super::{
    Error, Messages, Queue, QueueRef, Receipt, ReceiveRequest, ReceivedMessage, SettleAction, SettleError,
    SettleRequest, spans,
};
use crate::budget;
use crate::routing::fanout::batched;
use crate::routing::{RouteError, Target, unexpected};
use crate::waiting::context::ReceiveContext;
use crate::waiting::workers;

type AckedAndReceived = (Vec<Result<(), SettleError>>, Vec<Delivered>);

impl Messages {
    /// Leases visible messages. The batch may be short, but it is empty only if no partition has a visible
    /// message.
    ///
    /// Cancel safety: dropping the future releases what it has leased, unless there is a key to get it again
    /// with.
    pub async fn receive(
        &self,
        queue: &QueueRef,
        request: ReceiveRequest,
        key: Option<&str>,
    ) -> Result<Vec<ReceivedMessage>, Error> {
        let never = Box::pin(std::future::pending());
        let delivered = self
            .receive_until(queue, request, ReceiveMode::Key(key), never)
            .await?;
        Ok(delivered.into_iter().map(|it| it.received).collect())
    }

    /// Acks, each with its result if any, and receives without waiting. Both go to their partitions at once,
    /// acks first, so they share an entry where they meet. A key applies to the receive; an ack is safe to
    /// repeat without one.
    ///
    /// Errors: those of the acks. A failed receive is empty, so that it does not hide their results.
    pub fn ack_and_receive<'a>(
        &'a self,
        queue: &'a QueueRef,
        acks: Vec<(String, Extras)>,
        mut request: ReceiveRequest,
        mode: ReceiveMode<'a>,
    ) -> BoxFuture<'a, Result<AckedAndReceived, Error>> {
        Box::pin(async move {
            request.wait_seconds = Some(0);
            let other_groups = split_off_other_groups(&mut request, mode)?;
            let (receipts, extras): (Vec<_>, Vec<_>) = acks.into_iter().unzip();
            let first = receipts.first().and_then(|text| text.parse::<Receipt>().ok());
            let acked = first.map(|receipt| receipt.position.lane.slot());
            let acks = SettleRequest {
                receipts: receipts
                    .into_iter()
                    .map(|text| (text, SettleAction::Ack))
                    .collect(),
                lenient: false,
                extras,
            };
            let request = &request;
            let receive = || {
                Box::pin(self.on_queue(queue, move |queue| {
                    Receiver::start(self, queue, request, mode, acked)
                }))
            };
            let has_charge = acks.extras.iter().any(|it| it.charge.is_some());
            let settle = self.settle(queue, acks, None);
            // A charge decides what the rates still allow.
            let (results, mut receiver) = if has_charge {
                (Ok(settle.await?), receive().await)
            } else {
                join(settle, receive()).await
            };
            let results = results?;
            if let Ok(first) = &receiver
                && !first.has_result()
                && first.may_have_overtaken(acked).await
            {
                receiver = receive().await;
            }
            if let Ok(receiver) = &mut receiver {
                receiver.add_other_groups(other_groups).await;
            }
            Ok((results, receiver.map(Receiver::into_messages).unwrap_or_default()))
        })
    }

    /// [`Self::receive`] in any mode, with each message's job. `stop` ends a long poll early.
    pub fn receive_until<'a>(
        &'a self,
        queue: &'a QueueRef,
        mut request: ReceiveRequest,
        mode: ReceiveMode<'a>,
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<Vec<Delivered>, Error>> {
        Box::pin(async move {
            let other_groups = split_off_other_groups(&mut request, mode)?;
            let started = Instant::now();
            let mut receiver = self
                .on_queue(queue, |queue| Receiver::start(self, queue, &request, mode, None))
                .await?;
            let wait_seconds = request
                .wait_seconds
                .unwrap_or(receiver.queue.settings.wait_seconds);
            let mut proven = BTreeSet::new();
            if receiver.has_result() && !receiver.is_full() && wait_seconds == 0 {
                Box::pin(receiver.top_up()).await;
            } else if !receiver.has_result() && wait_seconds > 0 {
                let deadline = started + Duration::from_secs(wait_seconds.into());
                let end = async {
                    tokio::select! {
                        biased;
                        () = stop => {}
                        () = sleep_until(deadline) => {}
                    }
                };
                proven = Box::pin(receiver.long_poll(deadline, end)).await?;
            }
            if !receiver.has_result() && !receiver.is_throttled() {
                Box::pin(receiver.confirm_empty(&proven)).await?;
            }
            receiver.add_other_groups(other_groups).await;
            Ok(receiver.into_messages())
        })
    }

    /// Lists the caller among the queue's consumers, and releases the receives that it has lost.
    fn record_contact(&self, queue: &Arc<Queue>, context: &ReceiveContext, wait: Duration) {
        let source = workers::Source::Queue(queue.queue_id());
        let consumer = workers::Consumer {
            group: None,
            worker: context.worker.clone(),
        };
        self.waiters
            .workers
            .record(&queue.project, source, consumer, wait);
        if let Some(form) = &context.job_names {
            self.record_job_names(queue, Arc::clone(form), wait);
        }
        self.waiters.release_lost_receives(queue.queue_id(), &context.ids);
        self.usage.record(queue, wait);
    }
}

/// Partitions store this hash, and a retry may span an upgrade, so it must never change.
fn hash_request(
    queue: ResourceId,
    key: Option<&str>,
    request: &ReceiveRequest,
) -> Result<Option<Idempotency>, Error> {
    let content = (
        request.messages_max,
        request.wait_seconds,
        request.visibility_seconds,
    );
    idempotency(key, ("receive", queue), &content)
}

/// What a receive asks for beside its [`ReceiveRequest`].
#[derive(Clone, Copy, Debug)]
pub enum ReceiveMode<'a> {
    /// With the client's idempotency key, if any.
    Key(Option<&'a str>),
    /// A repeat of this id within five minutes returns the same messages and restarts their timeouts. Once
    /// one of them is settled, changed or timed out, the id has no effect.
    Attempt(&'a str),
    /// At most one message of each group of a FIFO queue.
    OnePerGroup,
}

/// One receive in progress.
struct Receiver<'a> {
    owner: &'a Messages,
    queue: Arc<Queue>,
    context: &'a ReceiveContext,
    /// What is still wanted.
    lease: Lease,
    batches: Vec<Batch>,
    /// The partitions that gave messages. With a timeout of zero, a second lease could repeat those.
    served: Vec<PartitionId>,
    /// What the queue's dispatcher said last, if it has one.
    outcome: Option<Outcome>,
    /// Where the next dispatch expects messages. Without it, the dispatcher asks every partition.
    hint: Option<PartitionId>,
    /// Set in a cluster, for a receive that waits or carries acks: it prefers a short batch to a late one.
    prompt_since: Option<Instant>,
    /// Unset for a part of a batch that is left out if the node has no memory for it now.
    waits_for_memory: bool,
}

impl<'a> Receiver<'a> {
    /// Takes what is visible now. `acked` is a slot in which an ack is on its way.
    async fn start(
        owner: &'a Messages,
        queue: Arc<Queue>,
        request: &'a ReceiveRequest,
        mode: ReceiveMode<'_>,
        acked: Option<Slot>,
    ) -> Result<Self, Error> {
        let ReceiveRequest {
            messages_max,
            wait_seconds,
            visibility_seconds,
            bytes_max,
            ..
        } = *request;
        let context = ReceiveContext::of(&request.context);
        let wait = Duration::from_secs(wait_seconds.unwrap_or(queue.settings.wait_seconds).into());
        owner.record_contact(&queue, context, wait);
        let replay_key = match mode {
            ReceiveMode::Key(key) => {
                owner
                    .bind_key(&queue, hash_request(queue.id, key, request)?)
                    .await?
            }
            ReceiveMode::OnePerGroup => None,
            ReceiveMode::Attempt(id) => Some(hash128(&("attempt", queue.id, id))),
        };
        let shares = if queue.single_slot {
            1
        } else {
            owner.router.partition_ids().len() as u64
        };
        let in_flight_max = owner.replicas.settings.messages_in_flight_max.div_ceil(shares);
        let lease = Lease {
            queue: queue.queue_id(),
            version: queue.version,
            replay_key,
            renews: false,
            receive: Receive {
                nonce: 0,
                messages_max,
                visibility_seconds,
                in_flight_max,
            },
            bytes_max: bytes_max.unwrap_or(u64::MAX).clamp(1, BATCH_BYTES_MAX as u64),
            expires_at_once: visibility_seconds.unwrap_or(queue.settings.visibility_seconds) == 0,
        };
        let is_prompt = owner.router.peers.is_some() && (!wait.is_zero() || acked.is_some());
        let mut receiver = Self {
            owner,
            queue,
            context,
            lease,
            batches: Vec::new(),
            served: Vec::new(),
            outcome: None,
            hint: None,
            prompt_since: is_prompt.then(Instant::now),
            waits_for_memory: true,
        };

        while lease.replay_key.is_some() {
            let renews = matches!(mode, ReceiveMode::Attempt(_));
            let Err(error) = Box::pin(receiver.take_recorded(renews)).await else {
                break;
            };
            if !owner.router.await_new_route(&error).await {
                return Err(error.into_error());
            }
            (receiver.lease, receiver.batches) = (lease, Vec::new());
        }
        if !receiver.has_result() {
            receiver.sweep(!wait.is_zero(), acked).await?;
        }
        Ok(receiver)
    }

    fn into_messages(mut self) -> Vec<Delivered> {
        let received = self.batches.iter().flat_map(|batch| &batch.messages);
        spans::record(
            &self.owner.replicas,
            received.filter_map(|it| it.received.message.span(Stage::Receive, &self.queue.name)),
        );
        let batches = self.batches.iter_mut();
        let mut messages: Vec<_> = batches
            .flat_map(|batch| std::mem::take(&mut batch.messages))
            .collect();
        if self.is_ordered_by_age() {
            oldest::merge_lanes(&mut messages);
        }
        messages
    }

    /// A receiver for a part of this one's batch, which can lease beside others.
    fn part(&self, messages_max: u32) -> Self {
        let mut lease = self.lease;
        lease.receive.messages_max = messages_max;
        Self {
            owner: self.owner,
            queue: self.queue.clone(),
            context: self.context,
            lease,
            batches: Vec::new(),
            served: Vec::new(),
            outcome: None,
            hint: None,
            prompt_since: None,
            waits_for_memory: true,
        }
    }

    fn has_result(&self) -> bool {
        !self.batches.is_empty()
    }

    fn is_throttled(&self) -> bool {
        self.outcome == Some(Outcome::Throttled)
    }

    /// A receive with a key takes from one partition only, so that one recorded reply is its whole response.
    fn is_full(&self) -> bool {
        self.lease.receive.messages_max == 0
            || self.lease.bytes_max == 0
            || self.lease.replay_key.is_some() && self.has_result()
    }

    /// Repeats the response to this key, if there was one. After a split, each half has the reply and its own
    /// messages. An attempt that `renews` drops its key if those messages are gone, so that it gets new ones.
    async fn take_recorded(&mut self, renews: bool) -> Result<(), RouteError<Error>> {
        let (router, probe) = (&self.owner.router, Probe(self.lease));
        let (table, mut origin) = (router.slots(), None);
        let probes = try_join_all(table.routes().map(|route| router.at_route(route, probe)));
        let found = batched(probes).await.map_err(|error| error.map(Error::from))?;
        for (route, found) in table.routes().zip(found) {
            if found == Found::RecordedReply {
                let partition = route.partition();
                let origin = *origin.get_or_insert(partition);
                if self.lease.receive.messages_max > 0 && table.lineage(partition).any(|id| id == origin) {
                    self.lease.renews = renews;
                    self.take_from(Source::Partition(Target::Route(route))).await?;
                }
            }
        }
        if self.lease.renews && !self.has_result() {
            self.lease.replay_key = None;
        }
        Ok(())
    }

    /// Reserves room for at least one message. A receive with a key reserves all, so that a retry gets the
    /// same batch.
    async fn reserve_memory(&self) -> Result<budget::Grant, Error> {
        let one = u64::from(self.queue.settings.message_bytes_max);
        let all = (one * u64::from(self.lease.receive.messages_max)).min(self.lease.bytes_max);
        let least = if self.lease.replay_key.is_some() {
            all
        } else {
            one.min(all)
        };
        Ok(budget::reserve(least..=all).await?)
    }

    /// Leases from whichever slots the partition has. [`Self::confirm_empty`] finds what a split has moved
    /// elsewhere.
    async fn take_from_group(&mut self, partition: PartitionId, wait: Duration) -> Result<(), Error> {
        self.take(Target::Group(partition), wait)
            .await
            .map_err(RouteError::into_error)
    }

    /// Leases in a partition, or wherever the queue's dispatcher allows.
    async fn take(&mut self, target: Target, wait: Duration) -> Result<(), RouteError<Error>> {
        // The queue may have got or lost its limits during a long poll.
        let newer = |row: &&Arc<Queue>| row.version > self.queue.version;
        if let Some(row) = self
            .owner
            .catalog(|catalog| catalog.queue(self.lease.queue).filter(newer).cloned())
        {
            (self.lease.version, self.queue) = (row.version, row);
        }
        let (needs_grant, hint) = (self.queue.needs_grants(), self.hint.take());
        self.take_from(if needs_grant {
            Source::Dispatcher(wait, hint)
        } else {
            Source::Partition(target)
        })
        .await
    }

    async fn take_from(&mut self, source: Source) -> Result<(), RouteError<Error>> {
        self.outcome = None;
        self.lease.receive.nonce = self.context.ids.new_nonce();
        let grant = if self.waits_for_memory {
            self.reserve_memory().await?
        } else if let Ok(grant) = timeout(Duration::ZERO, self.reserve_memory()).await {
            grant?
        } else {
            return Ok(());
        };
        let target = match &source {
            Source::Partition(target) => Some(*target),
            Source::Dispatcher(..) | Source::Granted(_) => None,
        };
        let batch = Batch {
            owner: self.owner.clone(),
            queue: Arc::clone(&self.queue),
            lease: Lease {
                bytes_max: grant.bytes(),
                ..self.lease
            },
            messages: Vec::new(),
        };
        // The task outlives a cancelled receive, so that its batch is dropped and thereby released.
        let filled = tokio::spawn(Box::pin(batch.fill(source, self.recipient()))).await;
        let batch;
        (batch, self.outcome) = filled.map_err(|error| Error::from(unexpected(&error)))??;
        let Some(batch) = batch else { return Ok(()) };
        let sizes = batch
            .messages
            .iter()
            .map(|it| it.received.message.body.len() as u64);
        grant.keep(sizes.sum());
        if let Some(target) = target {
            self.served.push(target.partition());
            if self.owner.repeats.record(&batch.messages) {
                self.owner.repeats.defer(self.lease.queue, target.partition());
            }
        }
        self.add(batch);
        Ok(())
    }

    fn recipient(&self) -> Recipient {
        Recipient {
            name: self.context.worker.as_ref().map(|worker| worker.name()),
            // A lease of no length cannot be confirmed.
            confirms: if self.lease.expires_at_once {
                Confirms::Nothing
            } else {
                self.context.confirms.clone()
            },
        }
    }

    fn add(&mut self, batch: Batch) {
        for message in batch.messages.iter().map(|it| &it.received.message) {
            let bytes = validate::message_bytes(&message.body, &message.attributes);
            self.lease.bytes_max = self.lease.bytes_max.saturating_sub(bytes as u64);
            self.lease.receive.messages_max = self.lease.receive.messages_max.saturating_sub(1);
        }
        // A recorded reply is final, even if its messages are gone.
        if !batch.messages.is_empty() || self.lease.replay_key.is_some() {
            self.batches.push(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receive_has_the_replay_key_that_release_0_9_gave_it() {
        let queue = ResourceId(0x01a2_f6b2_c0a6_7000_8000_0000_0000_0001);
        let request = ReceiveRequest {
            messages_max: 1,
            wait_seconds: Some(0),
            ..ReceiveRequest::default()
        };
        let given = hash_request(queue, Some("once"), &request).unwrap().unwrap();
        assert_eq!(hash128(&given), 0xa10d_5dd2_f551_3426_47eb_1b0a_a82e_cb15);
    }
}
