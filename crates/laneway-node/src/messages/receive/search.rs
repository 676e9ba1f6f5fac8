//! Finding the partitions that have messages: a sweep, a long poll, and the proof that there are none.

use std::pin::pin;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::{PartitionId, Slot};
use laneway_replica::ready::{Consumer, ReadyKey};
use tokio::time::Instant;

use super::Receiver;
use crate::messages::controls::dispatch::{self, Outcome};
use crate::messages::idempotency::hash64;
use crate::messages::lease::{Found, Probe};
use crate::messages::{Error, ErrorCode, QueueRef};
use crate::routing::{RetryDeadline, RouteError, Target};
use crate::waiting::Interest;

/// Partitions that a receive tries in turn to fill its batch.
const SWEEP_PARTITIONS_MAX: usize = 16;

impl Receiver<'_> {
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
    pub(super) async fn sweep(&mut self, waits: bool, acked: Option<Slot>) -> Result<(), Error> {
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

    pub(super) async fn long_poll(
        &mut self,
        deadline: Instant,
        end: impl Future<Output = ()>,
    ) -> Result<(), Error> {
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
                result.or_else(|error| (error.code == ErrorCode::NoLeader).then_some(()).ok_or(error))?;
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
    pub(super) async fn confirm_empty(&mut self) -> Result<(), Error> {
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
}
