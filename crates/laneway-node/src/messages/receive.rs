//! The gateway's side of a receive: choosing partitions, and long polls.

mod groups;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::{PartitionId, Slot};
use laneway_core::messages::Receive;
use laneway_replica::ready::{Consumer, ReadyKey};
use laneway_replica::spans::Stage;
use tokio::time::{Instant, sleep_until};

use self::groups::split_off_other_groups;
use super::header::Header;
use super::idempotency::{hash64, hash128, idempotency};
use super::jobs::dispatch;
use super::jobs::dispatch::Outcome;
use super::lease::{Found, Lease, Probe};
use super::records::{Delivered, JobContext};
use super::spans;
use super::validate::{self, BATCH_BYTES_MAX};
use super::{
    Error, ErrorCode, Messages, Queue, QueueRef, Receipt, ReceiveRequest, ReceivedMessage, SettleAction,
    SettleError, SettleRequest,
};
use crate::budget;
use crate::routing::{RetryDeadline, RouteError, Target, unexpected};
use crate::waiting::{Interest, workers};

/// Partitions that a receive tries in turn to fill its batch.
const SWEEP_PARTITIONS_MAX: usize = 16;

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
        self.receive_until(queue, request, key, std::future::pending())
            .await
    }

    /// Like [`Self::receive`], but `stop` ends a long poll early.
    pub async fn receive_until(
        &self,
        queue: &QueueRef,
        request: ReceiveRequest,
        key: Option<&str>,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<Vec<ReceivedMessage>, Error> {
        self.receive_jobs(queue, request, key, stop)
            .await
            .map(without_jobs)
    }

    /// Like [`Self::receive_until`], with the context of each message that is a job.
    #[doc(hidden)]
    pub async fn receive_jobs(
        &self,
        queue: &QueueRef,
        request: ReceiveRequest,
        key: Option<&str>,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<Vec<Delivered>, Error> {
        self.receive_with(queue, request, Retry::Key(key), 0, Box::pin(stop))
            .await
    }

    /// Like [`Self::receive_jobs`], with at most one message of each group of a FIFO queue.
    #[doc(hidden)]
    pub async fn receive_one_per_group(
        &self,
        queue: &QueueRef,
        mut request: ReceiveRequest,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<Vec<Delivered>, Error> {
        let other_groups = split_off_other_groups(&mut request)?;
        self.receive_with(queue, request, Retry::Key(None), other_groups, Box::pin(stop))
            .await
    }

    /// Like [`Self::receive_until`], but repeating `attempt` within five minutes returns the same messages
    /// and restarts their timeouts. Once one of them is settled, changed or timed out, the id has no effect.
    pub async fn receive_attempt(
        &self,
        queue: &QueueRef,
        request: ReceiveRequest,
        attempt: Option<&str>,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<Vec<ReceivedMessage>, Error> {
        self.receive_with(
            queue,
            request,
            attempt.map_or(Retry::Key(None), Retry::Attempt),
            0,
            Box::pin(stop),
        )
        .await
        .map(without_jobs)
    }

    /// Acks, each with its result if any, and receives without waiting. Both go to their partitions at once,
    /// acks first, so they share an entry where they meet. `key` applies to the receive; an ack is safe to
    /// repeat without one. With `one_per_group` there must be no key.
    ///
    /// Errors: those of the acks. A failed receive is empty, so that it does not hide their results.
    #[doc(hidden)]
    pub fn ack_and_receive<'a>(
        &'a self,
        queue: &'a QueueRef,
        acks: Vec<(String, Option<Bytes>)>,
        mut request: ReceiveRequest,
        key: Option<&'a str>,
        one_per_group: bool,
    ) -> BoxFuture<'a, Result<AckedAndReceived, Error>> {
        Box::pin(async move {
            request.wait_seconds = Some(0);
            validate::receive(&request)?;
            let other_groups = if one_per_group {
                split_off_other_groups(&mut request)?
            } else {
                0
            };
            let (receipts, values): (Vec<_>, Vec<_>) = acks.into_iter().unzip();
            let first = receipts.first().and_then(|text| text.parse::<Receipt>().ok());
            let acked = first.map(|receipt| receipt.position.lane.slot());
            let acks = SettleRequest {
                receipts: receipts
                    .into_iter()
                    .map(|text| (text, SettleAction::Ack))
                    .collect(),
                lenient: false,
            };
            let receive = || {
                Box::pin(self.on_queue(queue, move |queue| {
                    Receiver::start(self, queue, request, Retry::Key(key), acked)
                }))
            };
            let (results, mut receiver) = join(self.report(queue, acks, values, None), receive()).await;
            let results = results?;
            // At a remote leader the receive can overtake the acks that free its FIFO group or make room
            // under a limit.
            let needs_acks =
                |queue: &Queue| queue.is_fifo() || queue.limit().is_set() || queue.key_limit().is_set();
            if matches!(&receiver, Ok(receiver) if !receiver.has_result() && needs_acks(&receiver.queue)) {
                receiver = receive().await;
            }
            if let Ok(receiver) = &mut receiver {
                receiver.add_other_groups(other_groups).await;
            }
            Ok((results, receiver.map(Receiver::into_messages).unwrap_or_default()))
        })
    }

    fn receive_with<'a>(
        &'a self,
        queue: &'a QueueRef,
        request: ReceiveRequest,
        retry: Retry<'a>,
        other_groups: u32,
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<Vec<Delivered>, Error>> {
        Box::pin(async move {
            validate::receive(&request)?;
            let started = Instant::now();
            let mut receiver = self
                .on_queue(queue, |queue| Receiver::start(self, queue, request, retry, None))
                .await?;
            let wait_seconds = request
                .wait_seconds
                .unwrap_or(receiver.queue.settings.wait_seconds);
            if !receiver.has_result() && wait_seconds > 0 {
                let deadline = started + Duration::from_secs(wait_seconds.into());
                let end = async {
                    tokio::select! {
                        biased;
                        () = stop => {}
                        () = sleep_until(deadline) => {}
                    }
                };
                Box::pin(receiver.long_poll(deadline, end)).await?;
            }
            if !receiver.has_result() && !receiver.is_throttled() {
                Box::pin(receiver.confirm_empty()).await?;
            }
            receiver.add_other_groups(other_groups).await;
            Ok(receiver.into_messages())
        })
    }
}

fn without_jobs(delivered: Vec<Delivered>) -> Vec<ReceivedMessage> {
    delivered.into_iter().map(|(message, _)| message).collect()
}

/// How a client marks the retry of a receive.
#[derive(Clone, Copy)]
enum Retry<'a> {
    Key(Option<&'a str>),
    Attempt(&'a str),
}

/// One receive in progress.
struct Receiver<'a> {
    owner: &'a Messages,
    queue: Arc<Queue>,
    /// What is still wanted.
    lease: Lease,
    batches: Vec<Batch>,
    /// What the queue's dispatcher said last, if it has one.
    outcome: Option<Outcome>,
}

/// Who leases a batch.
#[derive(Clone, Copy)]
enum Source {
    Partition(Target),
    /// With how long it may wait for a limit.
    Dispatcher(Duration),
}

impl<'a> Receiver<'a> {
    /// Takes what is visible now. `acked` is a slot in which an ack is on its way.
    async fn start(
        owner: &'a Messages,
        queue: Arc<Queue>,
        request: ReceiveRequest,
        retry: Retry<'_>,
        acked: Option<Slot>,
    ) -> Result<Self, Error> {
        let ReceiveRequest {
            messages_max,
            wait_seconds,
            visibility_seconds,
            bytes_max,
        } = request;
        let wait = Duration::from_secs(wait_seconds.unwrap_or(queue.settings.wait_seconds).into());
        let source = workers::Source::Queue(queue.queue_id());
        owner.waiters.workers.record(&queue.project, source, None, wait);
        owner.usage.record(&queue, wait);
        let replay_key = match retry {
            Retry::Key(key) => {
                let content = (messages_max, wait_seconds, visibility_seconds);
                owner
                    .bind_key(&queue, idempotency(key, ("receive", queue.id), &content)?)
                    .await?
            }
            Retry::Attempt(id) => Some(hash128(&("attempt", queue.id, id))),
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
        let mut receiver = Self {
            owner,
            queue,
            lease,
            batches: Vec::new(),
            outcome: None,
        };

        while lease.replay_key.is_some() {
            let renews = matches!(retry, Retry::Attempt(_));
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
            received.filter_map(|received| received.message.span(Stage::Receive, &self.queue.name)),
        );
        let batches = self.batches.iter_mut();
        batches
            .flat_map(|batch| {
                std::mem::take(&mut batch.messages)
                    .into_iter()
                    .zip(std::mem::take(&mut batch.jobs))
            })
            .collect()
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
        let found = probes.await.map_err(|error| error.map(Error::from))?;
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

    /// The partitions that are worth a call; at least one.
    fn candidates(&self, waits: bool) -> Vec<PartitionId> {
        let (router, replicas) = (&self.owner.router, &self.owner.replicas);
        if self.queue.single_slot && !self.queue.is_fifo() {
            // Sends go to one partition. The long poll or the final probe finds what was moved in elsewhere.
            return vec![router.partition_of_slot(self.queue.home_slot())];
        }
        if !waits || self.lease.replay_key.is_some() {
            return router.partition_ids().collect();
        }
        // The long poll finds what the board does not show yet.
        let mut ready = self.ready_partitions();
        if ready.is_empty() {
            // One leader is asked all the same, since it may know that the queue was deleted.
            ready.extend(router.partition_ids().max_by_key(|id| replicas.leads(*id)));
        }
        ready
    }

    fn ready_partitions(&self) -> Vec<PartitionId> {
        self.owner.waiters.ready_partitions(&ReadyKey {
            consumer: Consumer::Messages,
            queue: self.lease.queue,
        })
    }

    /// The partition in which an ack may free a FIFO group, unless work is ready elsewhere, which must not
    /// starve.
    fn partition_to_follow(&self, acked: Option<Slot>) -> Option<PartitionId> {
        let slot = acked.filter(|_| self.queue.is_fifo() && self.lease.replay_key.is_none())?;
        // This keeps the board current for partitions that have no replica here.
        drop(
            self.owner
                .waiters
                .wait_for(Interest::new([self.lease.queue], Consumer::Messages)),
        );
        let partition = self.owner.router.partition_of_slot(slot);
        self.ready_partitions()
            .iter()
            .all(|ready| *ready == partition)
            .then_some(partition)
    }

    /// Tries the partitions that have a leader: the preferred ones first, and otherwise starting at a random
    /// one.
    async fn sweep(&mut self, waits: bool, acked: Option<Slot>) -> Result<(), Error> {
        let mut partitions = match self.partition_to_follow(acked) {
            Some(partition) => vec![partition],
            None => self.candidates(waits),
        };
        let first = self
            .lease
            .replay_key
            .map_or_else(rand::random, |key| hash64(&key))
            % partitions.len() as u64;
        partitions.rotate_left(usize::try_from(first).expect("below the length"));
        // A retry with a key must take the same order at any node.
        if self.lease.replay_key.is_none() {
            // Empty local partitions must not use up the sweep.
            let (prefer, ready) = (self.owner.waiters.preference(), self.ready_partitions());
            partitions.sort_by_key(|partition| !(prefer(*partition) && ready.contains(partition)));
        }
        let mut errors = Vec::new();
        for partition in partitions.into_iter().take(SWEEP_PARTITIONS_MAX) {
            if self.is_full() || self.outcome.is_some_and(|outcome| outcome != Outcome::More) {
                break;
            }
            if self.owner.router.why_unavailable(partition).is_some() {
                continue;
            }
            match self.take_from_group(partition, Duration::ZERO).await {
                Err(error) if error.code == ErrorCode::NoLeader && self.queue.needs_grants() => break,
                Err(error) if error.code == ErrorCode::NoLeader => {}
                Err(error) if self.lease.replay_key.is_some() => return Err(error),
                result => errors.extend(result.err()),
            }
        }
        Error::worst(errors)
            .filter(|_| !self.has_result())
            .map_or(Ok(()), Err)
    }

    async fn long_poll(&mut self, deadline: Instant, end: impl Future<Output = ()>) -> Result<(), Error> {
        let waiters = &self.owner.waiters;
        let _slot = waiters.parking_slot()?;
        let waiter = waiters.wait_for(Interest::new([self.lease.queue], Consumer::Messages));
        let by_id = QueueRef::from(&*self.queue);
        let mut end = pin!(end);
        while !self.has_result() && end.as_mut().now_or_never().is_none() {
            self.owner.find(&by_id)?;
            if let Some(ticket) = waiter.take(|_, _| true, waiters.preference()) {
                let dispatcher = self
                    .is_throttled()
                    .then(|| self.owner.dispatcher(self.lease.queue));
                let (_permit, wait) = match &dispatcher {
                    None => (None, Duration::ZERO),
                    Some(dispatcher) => tokio::select! {
                        biased;
                        () = &mut end => break,
                        permit = dispatcher.waiting.acquire() => (permit.ok(), dispatch::WAIT_MAX.min(deadline - Instant::now())),
                    },
                };
                let result = self.take_from_group(ticket.partition, wait).await;
                match (&result, self.outcome) {
                    (Ok(()), None | Some(Outcome::Empty)) => ticket.finish(self.has_result()),
                    // The dispatcher chose the partition, so the ticket's still has its work.
                    (Ok(()), Some(_)) => drop(ticket),
                    (Err(_), _) => ticket.fail(),
                }
                ignore_no_leader(result)?;
                continue;
            }
            tokio::select! {
                biased;
                () = &mut end => break,
                () = waiter.changed() => {}
            }
        }
        Ok(())
    }

    /// Returns with a result, or when every partition has confirmed that it has nothing.
    async fn confirm_empty(&mut self) -> Result<(), Error> {
        let router = &self.owner.router;
        loop {
            let Err(error) = Box::pin(self.probe_all()).await else {
                return Ok(());
            };
            if !router.await_new_route(&error).await {
                return Err(error.into_error());
            }
        }
    }

    async fn probe_all(&mut self) -> Result<(), RouteError<Error>> {
        let router = &self.owner.router;
        let probe = Probe(self.lease);
        let ask = |route| router.at_route(route, probe).map(move |found| (route, found));
        let mut probes: FuturesUnordered<_> = router.slots().routes().map(ask).collect();
        let mut backoff = RetryDeadline::new(&self.owner.replicas.limits);
        let mut timed_out = None;
        while let Some((route, found)) = probes.next().await {
            if found.map_err(|error| error.map(Error::from))? == Found::Nothing {
                continue;
            }
            if let Some(error) = timed_out {
                return Err(RouteError::from(error));
            }
            // If the route is outdated, the next probe of this partition reports it.
            let taken = self.take(Target::Route(route), Duration::ZERO).await;
            let unavailable = match taken.map_err(RouteError::into_error) {
                Err(error) if error.code != ErrorCode::NoLeader => return Err(error.into()),
                taken => taken.err(),
            };
            if self.has_result() || self.is_throttled() {
                break;
            }
            // A split may have used up the time, so one more probe gets the chance to report it.
            if !backoff.wait().await {
                timed_out = Some(unavailable.unwrap_or_else(|| self.busy()));
            }
            probes.push(ask(route));
        }
        Ok(())
    }

    /// A partition keeps finding messages that no lease gets.
    fn busy(&self) -> Error {
        let text = if self.queue.needs_grants() {
            "the queue is busy with a split, or with expired or exhausted messages; retry"
        } else {
            "the queue is busy with expired or exhausted messages; retry"
        };
        Error::new(ErrorCode::RateLimited, text)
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
        let needs_grant = self.queue.needs_grants();
        self.take_from(if needs_grant {
            Source::Dispatcher(wait)
        } else {
            Source::Partition(target)
        })
        .await
    }

    async fn take_from(&mut self, source: Source) -> Result<(), RouteError<Error>> {
        self.outcome = None;
        self.lease.receive.nonce = rand::random();
        let grant = self.reserve_memory().await?;
        let batch = Batch {
            owner: self.owner.clone(),
            queue: Arc::clone(&self.queue),
            lease: Lease {
                bytes_max: grant.bytes(),
                ..self.lease
            },
            messages: Vec::new(),
            jobs: Vec::new(),
        };
        // The task outlives a cancelled receive, so that its batch is dropped and thereby released.
        let filled = tokio::spawn(batch.fill(source)).await;
        let batch;
        (batch, self.outcome) = filled.map_err(|error| Error::from(unexpected(&error)))??;
        let Some(batch) = batch else { return Ok(()) };
        grant.keep(
            batch
                .messages
                .iter()
                .map(|received| received.message.body.len() as u64)
                .sum(),
        );
        for ReceivedMessage { message, .. } in &batch.messages {
            let bytes = validate::message_bytes(&message.body, &message.attributes);
            self.lease.bytes_max = self.lease.bytes_max.saturating_sub(bytes as u64);
            self.lease.receive.messages_max = self.lease.receive.messages_max.saturating_sub(1);
        }
        // A recorded reply is final, even if its messages are gone.
        if !batch.messages.is_empty() || self.lease.replay_key.is_some() {
            self.batches.push(batch);
        }
        Ok(())
    }
}

fn ignore_no_leader(result: Result<(), Error>) -> Result<(), Error> {
    result.or_else(|error| {
        if error.code == ErrorCode::NoLeader {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Messages leased in one partition. Those still in it when it is dropped are released.
struct Batch {
    owner: Messages,
    queue: Arc<Queue>,
    lease: Lease,
    messages: Vec<ReceivedMessage>,
    /// One for each message that was opened.
    jobs: Vec<Option<JobContext>>,
}

impl Batch {
    async fn fill(mut self, source: Source) -> Result<(Option<Self>, Option<Outcome>), RouteError<Error>> {
        let Messages { router, replicas, .. } = &self.owner;
        let (leased, outcome) = match source {
            Source::Partition(target) => {
                let leased = router.at_target(&**replicas, Instant::now(), target, self.lease);
                (leased.await.map_err(|error| error.map(Error::from))??, None)
            }
            Source::Dispatcher(wait) => {
                let (leased, outcome) = Box::pin(self.owner.dispatch(&self.queue, self.lease, wait)).await?;
                (leased, Some(outcome))
            }
        };
        let Some(messages) = leased else {
            return Ok((None, outcome));
        };
        self.messages = messages;
        self.open()?;
        Ok((Some(self), outcome))
    }

    /// Decrypts the messages. From one that this node cannot decrypt on, they are released, which costs them
    /// no attempt.
    fn open(&mut self) -> Result<(), Error> {
        for at in 0..self.messages.len() {
            let message = &mut self.messages[at].message;
            let mut job = JobContext::take(&mut message.attributes);
            Header::take(&mut message.attributes);
            let progress = job.as_mut().and_then(|job| job.progress.as_mut());
            let opened = progress.map_or(Ok(()), |progress| self.owner.keyring.open_body(progress));
            if let Err(error) = opened.and_then(|()| self.owner.keyring.open_body(&mut message.body)) {
                drop(Self {
                    owner: self.owner.clone(),
                    queue: Arc::clone(&self.queue),
                    lease: self.lease,
                    messages: self.messages.split_off(at),
                    jobs: Vec::new(),
                });
                return if at == 0 { Err(error.into()) } else { Ok(()) };
            }
            self.jobs.push(job);
        }
        Ok(())
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if self.messages.is_empty() || self.lease.replay_key.is_some() {
            return;
        }
        let receipts = self.messages.iter().map(|message| message.receipt).collect();
        let (owner, queue, lenient) = (
            self.owner.clone(),
            Arc::clone(&self.queue),
            self.lease.expires_at_once,
        );
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { owner.release_undelivered(&queue, receipts, lenient).await });
        }
    }
}
