//! Finding the partitions that have messages: a sweep, a long poll, and the proof that there are none.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::messages::Flag;
use laneway_replica::ready::{Consumer, ReadyKey};
use tokio::time::{Instant, sleep};

use super::Receiver;
use crate::messages::controls::dispatch::{self, Outcome};
use crate::messages::idempotency::hash64;
use crate::messages::lease::{Found, Probe};
use crate::messages::{Error, ErrorCode, QueueRef};
use crate::routing::fanout::batched;
use crate::routing::{RetryDeadline, Route, RouteError, Target};
use crate::waiting::{Interest, Waiter};

/// Partitions that a receive tries in order to fill its batch.
const SWEEP_PARTITIONS_MAX: usize = 16;

impl Receiver<'_> {
    fn query(&self) -> (Consumer, Option<QueueId>) {
        (Consumer::Messages, Some(self.lease.queue))
    }

    fn has_one_slot(&self) -> bool {
        self.queue.single_slot && !self.queue.is_fifo()
    }

    /// The partitions that are worth a call, in the order in which to try them.
    fn candidates(&self, waits: bool, acked: Option<Slot>) -> Vec<PartitionId> {
        let (router, replicas) = (&self.owner.router, &self.owner.replicas);
        let yields = |partition| self.owner.repeats.take_yield(self.lease.queue, partition);
        if self.has_one_slot() {
            // Sends go to one partition. The long poll or the final probe finds what was moved in elsewhere.
            let home = router.partition_of_slot(self.queue.home_slot());
            if self.lease.replay_key.is_some() || !yields(home) {
                return vec![home];
            }
            // Neither of those happens while a message keeps coming back.
            self.owner.waiters.follow(self.query());
            let others = self
                .ready_partitions()
                .into_iter()
                .map(|(id, _)| id)
                .filter(|id| *id != home);
            let mut partitions = rotated(others.collect(), rand::random());
            partitions.push(home);
            return partitions;
        }
        if let Some(key) = self.lease.replay_key {
            // A retry with a key must take the same order at any node.
            return rotated(router.partition_ids().collect(), hash64(&key));
        }
        if self.queue.needs_grants() && !waits {
            // The dispatcher chooses the partitions, so these only count its calls.
            return router.partition_ids().take(SWEEP_PARTITIONS_MAX).collect();
        }
        let ready = self
            .ready_partitions()
            .into_iter()
            .map(|(partition, _)| partition);
        let mut ready = rotated(ready.collect(), rand::random());
        let prefer = self.owner.waiters.preference();
        // Preferring this node's partitions would give their groups more turns.
        let is_fair = self.queue.has(Flag::FairGroups);
        ready.sort_by_cached_key(|partition| (yields(*partition), is_fair || !prefer(*partition)));
        // An ack may free a FIFO group. Its partition comes last, so that the others do not starve.
        let acked = acked.filter(|_| self.queue.is_fifo() || ready.is_empty());
        let acked = acked
            .map(|slot| router.partition_of_slot(slot))
            .filter(|id| !ready.contains(id));
        ready.extend(acked);
        if ready.is_empty() && !self.has_result() {
            // One leader is asked all the same, since it may know that the queue was deleted.
            let local = router.partition_ids().find(|id| replicas.leads(*id));
            ready.push(local.unwrap_or_else(|| router.partition_of_slot(self.queue.home_slot())));
        }
        ready
    }

    pub(super) fn ready_partitions(&self) -> Vec<(PartitionId, usize)> {
        self.owner.waiters.ready_partitions(&ReadyKey {
            consumer: Consumer::Messages,
            queue: self.lease.queue,
        })
    }

    /// Whether the board decides where the receive leases.
    pub(super) fn uses_board(&self) -> bool {
        !self.has_one_slot() && !self.queue.needs_grants() && self.lease.replay_key.is_none()
    }

    /// Leases where the board shows work. `acked` is a slot in which an ack is on its way.
    pub(super) async fn sweep(&mut self, waits: bool, acked: Option<Slot>) -> Result<(), Error> {
        let (router, waiters) = (&self.owner.router, &self.owner.waiters);
        let is_prompt =
            !self.has_one_slot() && self.lease.replay_key.is_none() && (waits || self.prompt_since.is_some());
        if (self.uses_board() || is_prompt) && waiters.follow(self.query()) {
            waiters.refresh(self.query(), |id| !router.is_local(id)).await;
        }
        if is_prompt {
            let needs_grants = self.queue.needs_grants();
            let ack_frees = self.queue.is_fifo() || self.queue.limits_groups();
            match (&self.ready_partitions()[..], acked) {
                ([], None) if self.is_catalog_current() => return Ok(()),
                ([], Some(_)) if needs_grants && !ack_frees => return Ok(()),
                ([], Some(slot)) if needs_grants => {
                    return self.dispatch_near(router.partition_of_slot(slot)).await;
                }
                (&[(partition, 1)], _) if needs_grants => return self.dispatch_near(partition).await,
                _ => {}
            }
        }
        if self.uses_board() && self.is_ordered_by_age() {
            Box::pin(self.take_oldest()).await?;
        }
        let mut errors = Vec::new();
        if self.may_divide_grants() {
            let error = Box::pin(self.take_grants()).await.err();
            errors.extend(error.filter(|error| error.code != ErrorCode::NoLeader));
        }
        self.take_ready(waits, acked, errors).await
    }

    /// Whether a partition that this node leads shows that its catalog has missed no deletion of the queue.
    fn is_catalog_current(&self) -> bool {
        let replicas = &self.owner.replicas;
        let led = self.owner.router.partition_ids().find(|id| replicas.leads(*id));
        let copied = led.and_then(|id| Some(*replicas.partition(id)?.catalog_version.borrow()));
        copied.is_some_and(|version| version <= replicas.catalog.version().0)
            && self.owner.find(&QueueRef::from(&*self.queue)).is_ok()
    }

    /// Asks the dispatcher once, for a lone message or for what an ack may free.
    async fn dispatch_near(&mut self, partition: PartitionId) -> Result<(), Error> {
        self.hint = Some(partition);
        let result = Box::pin(self.take_from_group(partition, Duration::ZERO)).await;
        result.or_else(|error| (error.code == ErrorCode::NoLeader).then_some(()).ok_or(error))
    }

    /// Whether an empty receive is worth repeating after its acks. At a remote leader it can overtake those
    /// that free its FIFO group or make room under a limit.
    pub(super) async fn may_have_overtaken(&self, acked: Option<Slot>) -> bool {
        if self.queue.limit().is_set() || self.queue.limits_groups() {
            return true;
        }
        let Some(slot) = acked.filter(|_| self.queue.is_fifo()) else {
            return self.queue.is_fifo();
        };
        let partition = self.owner.router.partition_of_slot(slot);
        !self.uses_board() || !self.ready_partitions().is_empty() || self.unleased(partition).await != Some(0)
    }

    /// Adds to a short batch what the local replicas do not show yet. An error only leaves it short.
    pub(super) async fn top_up(&mut self) {
        if self.uses_board() {
            let may_lag = |id| !self.owner.replicas.leads(id) && !self.served.contains(&id);
            self.owner.waiters.refresh(self.query(), may_lag).await;
            drop(self.take_ready(false, None, Vec::new()).await);
        }
    }

    /// Without a result, it fails with the worst of its own errors and the earlier `errors`.
    async fn take_ready(
        &mut self,
        waits: bool,
        acked: Option<Slot>,
        mut errors: Vec<Error>,
    ) -> Result<(), Error> {
        let mut partitions = self.candidates(waits, acked);
        partitions.retain(|partition| !self.served.contains(partition));
        partitions.truncate(SWEEP_PARTITIONS_MAX);
        let mut partitions = VecDeque::from(partitions);
        while let Some(partition) = partitions.pop_front() {
            if self.is_full() || self.outcome.is_some_and(|outcome| outcome != Outcome::More) {
                break;
            }
            if self.owner.router.why_unavailable(partition).is_some() {
                continue;
            }
            if self.may_divide() {
                if self.has_result() && self.avoids(partition) {
                    continue;
                }
                let shares = self.divide(partition, &mut partitions).await;
                if shares.len() > 1 || self.has_result() {
                    let filled = Box::pin(self.take_at_once(&shares, &mut errors)).await;
                    if self.prompt_since.is_none() {
                        partitions.extend(filled);
                    }
                    continue;
                }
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

    /// Without a result, it returns the routes that are already known to be empty.
    pub(super) async fn long_poll(
        &mut self,
        deadline: Instant,
        end: impl Future<Output = ()>,
    ) -> Result<BTreeSet<Route>, Error> {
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
                // A throttled receive may wait for longer than a hint is good.
                self.hint = dispatcher.is_none().then_some(ticket.partition);
                let result = self.take_from_group(ticket.partition, wait).await;
                match (&result, self.outcome) {
                    (Ok(()), None | Some(Outcome::Empty)) => ticket.finish(self.has_result()),
                    (Ok(()), Some(_)) if self.has_message_of(ticket.partition) => ticket.finish(true),
                    // The dispatcher chose the partition, so the ticket's still has its work.
                    (Ok(()), Some(_)) => drop(ticket),
                    (Err(_), _) => ticket.fail(),
                }
                result.or_else(|error| (error.code == ErrorCode::NoLeader).then_some(()).ok_or(error))?;
                continue;
            }
            tokio::select! {
                biased;
                () = &mut end => break,
                () = waiter.changed() => {}
            }
            if let Some(pause) = self.owner.hesitation(&self.queue) {
                waiters.wake_all_nodes(self.lease.queue);
                sleep(pause).await;
            }
        }
        waiters.pass_turn(self.lease.queue);
        // The worker's next receive then finds the board current.
        waiters.follow(self.query());
        Ok(self.proven_empty(&waiter))
    }

    fn has_message_of(&self, partition: PartitionId) -> bool {
        let mut messages = self.batches.iter().flat_map(|batch| &batch.messages);
        let slot = messages.next().map(|it| it.received.receipt.position.lane.slot());
        slot.is_some_and(|slot| self.owner.router.partition_of_slot(slot) == partition)
    }

    fn proven_empty(&self, waiter: &Waiter<'_>) -> BTreeSet<Route> {
        // The shared proof does not look for recorded replies.
        if self.has_result() || self.lease.replay_key.is_some() {
            return BTreeSet::new();
        }
        let known = self.owner.replicas.catalog.version();
        if self.owner.find(&QueueRef::from(&*self.queue)).is_err() {
            return BTreeSet::new();
        }
        // A queue's id is the version that created it, so these versions have it with older settings.
        let outdated = self.lease.queue.0..self.lease.version.0;
        let mut proven = self.owner.waiters.proven_empty(waiter);
        // In a catalog that is newer than this node's, the queue may be deleted.
        proven.retain(|_, read| read.answer <= known && !outdated.contains(&read.answer.0));
        proven.into_keys().collect()
    }

    /// Returns with a result, or when every partition but the `proven` has confirmed that it has nothing.
    pub(super) async fn confirm_empty(&mut self, proven: &BTreeSet<Route>) -> Result<(), Error> {
        let router = &self.owner.router;
        loop {
            let Err(error) = batched(Box::pin(self.probe_all(proven))).await else {
                return Ok(());
            };
            if !router.await_new_route(&error).await {
                return Err(error.into_error());
            }
        }
    }

    async fn probe_all(&mut self, proven: &BTreeSet<Route>) -> Result<(), RouteError<Error>> {
        let router = &self.owner.router;
        let probe = Probe(self.lease);
        let ask = |route| router.at_route(route, probe).map(move |found| (route, found));
        let mut probes: FuturesUnordered<_> = router
            .slots()
            .routes()
            .filter(|route| !proven.contains(route))
            .map(ask)
            .collect();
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
}

fn rotated(mut partitions: Vec<PartitionId>, by: u64) -> Vec<PartitionId> {
    let first = by % partitions.len().max(1) as u64;
    partitions.rotate_left(usize::try_from(first).expect("below the length"));
    partitions
}
