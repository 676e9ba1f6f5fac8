//! One attempt to fill a pop's response. It claims only where work is reported, and at most once per queue
//! and partition.
//!
//! Work is reported in two ways: by the board, which is this node's view of where messages are ready (see
//! `waiting`), and by asking the leaders.

mod divide;

use std::collections::BTreeSet;

use futures_util::stream::{FuturesUnordered, StreamExt};
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId, Slot};
use laneway_core::journal::Position;
use laneway_replica::position::note;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::room::Capacity;
use super::sources::{PopQueue, Sources};
use super::{LeaderTimeout, empty_reply, named_lane};
use crate::api::{ErrorClass, ErrorCode, PopLanes, RequestError};
use crate::lanes::rates::{Grant, Permit};
use crate::lanes::{Lanes, PopReply, PopRequest};
use crate::routing::{Route, RouteError, Target, after_another_attempt};
use crate::waiting::context::ReceiveContext;
use crate::waiting::{Probe, Waiter};

pub(super) struct Round<'a> {
    lanes: &'a Lanes,
    request: &'a PopRequest,
    sources: &'a Sources,
    timeout: LeaderTimeout,
    /// All messages of a response come from one queue.
    batch: Option<Batch>,
    /// The queues and partitions whose claim returned messages or failed. One that was empty may be tried
    /// again.
    done: BTreeSet<(QueueId, PartitionId)>,
    /// An error that may clear while the pop waits.
    transient: Option<RequestError>,
    /// An error that ends the pop, unless it has messages.
    fatal: Option<RequestError>,
    /// The version of the slot table, if a partition rejected a route from it.
    outdated_version: Option<u16>,
    /// The log positions at which the leaders reported no work.
    positions: Vec<Position>,
    /// The newest catalog version that a leader reported.
    pub(super) catalog_version: CatalogVersion,
    /// The tokens reserved on queues where the group has a rate.
    pub(super) grants: Vec<Grant>,
    /// The queues on which the group's rate allows nothing now.
    pub(super) throttled: BTreeSet<QueueId>,
}

/// The messages claimed so far.
struct Batch {
    queue: QueueId,
    capacity: Capacity,
    reply: PopReply,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        lanes: &'a Lanes,
        request: &'a PopRequest,
        sources: &'a Sources,
        timeout: LeaderTimeout,
    ) -> Self {
        Self {
            lanes,
            request,
            sources,
            timeout,
            batch: None,
            done: BTreeSet::new(),
            transient: None,
            fatal: None,
            outdated_version: None,
            positions: Vec::new(),
            catalog_version: sources.version,
            grants: Vec::new(),
            throttled: BTreeSet::new(),
        }
    }

    /// Claims where the board shows work. A pop that `is_prompt` prefers a short batch to a late one.
    pub(super) async fn claim_ready(&mut self, waiter: &Waiter<'_>, is_prompt: bool) {
        let divides = is_prompt
            && self.lanes.router.peers.is_some()
            && matches!(self.request.lanes, PopLanes::UpTo(2..))
            && named_lane(&self.request.source).is_none();
        let started = divides.then(Instant::now);
        let mut tried = BTreeSet::new();
        // Once the pop has messages, it does not delay them for work that became ready after their claim
        // began.
        let mut ready_by = u64::MAX;
        let prefer = self.lanes.waiters.preference();
        while !self.is_full() {
            let accept = |source, since| since < ready_by && self.wants(source) && !tried.contains(&source);
            let Some(ticket) = waiter.take(accept, prefer) else {
                return;
            };
            let source = (ticket.queue, ticket.partition);
            tried.insert(source);
            // Other partitions may have work while this one elects a leader.
            if named_lane(&self.request.source).is_none() && !self.lanes.router.knows_leader(ticket.partition)
            {
                ticket.fail();
                continue;
            }
            if let Some(started) = started {
                if self.batch.is_some() && self.lanes.waiters.is_late(ticket.partition) {
                    continue;
                }
                let version = ticket.version;
                let found_none = Box::pin(self.claim_divided(waiter, ticket, &mut tried, started)).await;
                if self.batch.is_some() {
                    if found_none == Some(true) {
                        return;
                    }
                    ready_by = ready_by.min(version);
                }
                continue;
            }
            // The board names a partition, not slots, so the claim needs no route and takes whatever is ready
            // there.
            match self
                .claim(ticket.queue, Target::Group(ticket.partition), false)
                .await
            {
                Some(true) => {
                    ready_by = ready_by.min(ticket.version);
                    ticket.finish(true);
                }
                // Other consumers are taking the rest, so respond with what is claimed.
                Some(false) if self.batch.is_some() => return ticket.finish(false),
                Some(false) => ticket.finish(false),
                // The work stays on the board for the pop that gets the next tokens.
                None if self.throttled.contains(&ticket.queue) => {}
                None => ticket.fail(),
            }
        }
    }

    /// Claims in these partitions, until the pop has messages.
    pub(super) async fn claim_if_empty(&mut self, partitions: &[PartitionId]) {
        let Some(queue) = self.sources.interest.only_queue() else {
            return;
        };
        for &partition in partitions {
            if self.batch.is_none() && self.wants((queue, partition)) {
                self.claim(queue, Target::Group(partition), false).await;
            }
        }
    }

    /// Asks all leaders at once for work that the board does not show yet, and claims it.
    ///
    /// An empty response needs linearizable reads: a deposed leader finds nothing, too.
    pub(super) async fn ask_leaders(&mut self, waiter: &Waiter<'_>) {
        let router = &*self.lanes.router;
        loop {
            let before = (self.done.clone(), self.transient.clone());
            Box::pin(self.ask_leaders_once(waiter)).await;
            let Some(version) = self.outdated_version.take() else {
                return;
            };
            if self.batch.is_some() || !Box::pin(router.await_table_beyond(version)).await {
                return;
            }
            self.done = before.0;
            self.transient = self
                .transient
                .take()
                .filter(|error| error.class == ErrorClass::OutcomeUnknown)
                .or(before.1);
        }
    }

    async fn ask_leaders_once(&mut self, waiter: &Waiter<'_>) {
        if self.is_full() {
            return;
        }
        let (router, interest) = (&*self.lanes.router, &self.sources.interest);
        let table = router.slots();
        let mut pending: BTreeSet<Route> = match (named_lane(&self.request.source), interest.only_queue()) {
            (Some(lane), Some(queue)) => [table.route(Slot::of(queue, lane))].into(),
            _ => table.routes().collect(),
        };
        let queue = self.batch.as_ref().map(|batch| batch.queue);
        pending.retain(|route| queue.is_none_or(|queue| self.wants((queue, route.partition()))));
        for (route, read) in self.lanes.waiters.proven_empty(waiter) {
            if pending.remove(&route) {
                self.positions.push(read.position);
                self.catalog_version = self.catalog_version.max(read.answer);
            }
        }
        let probe = Probe {
            queries: vec![(interest.consumer.clone(), queue.or_else(|| interest.only_queue()))],
            linearizable: queue.is_none(),
        };
        let leader_by = self.timeout.leader_by(Instant::now());
        let mut reports = FuturesUnordered::new();
        for (route, report) in router.at_routes(leader_by, pending.iter().copied(), probe) {
            reports.push(async move { (route, report.await) });
        }
        // Once the pop has messages, it does not wait for partitions that have no leader.
        while self.batch.is_none()
            || !self.is_full()
                && pending
                    .iter()
                    .any(|route| router.why_unavailable(route.partition()).is_none())
        {
            let Some((route, report)) = reports.next().await else {
                return;
            };
            pending.remove(&route);
            let Ok(mut report) = report.map_err(|error| self.record_error(error)) else {
                continue;
            };
            self.positions.push(report.position);
            self.catalog_version = self.catalog_version.max(report.answer.catalog_version);
            report.answer.ready.shuffle(&mut rand::rng());
            for (key, _) in report.answer.ready {
                if interest.covers(key.queue) && self.wants((key.queue, route.partition())) {
                    self.claim(key.queue, Target::Route(route), self.batch.is_none())
                        .await;
                }
            }
        }
    }

    fn is_full(&self) -> bool {
        let bytes_max = self.lanes.replicas.limits.pop_bytes_max;
        self.batch
            .as_ref()
            .is_some_and(|batch| !batch.capacity.has_room(bytes_max))
    }

    fn wants(&self, source: (QueueId, PartitionId)) -> bool {
        self.batch.as_ref().is_none_or(|batch| batch.queue == source.0)
            && !self.done.contains(&source)
            && !self.throttled.contains(&source.0)
    }

    /// How many messages the pop may take from `queue`. `None` if the group's rate allows none.
    async fn allowance(&mut self, queue: QueueId) -> Option<u32> {
        if let Some(grant) = self.grants.iter().find(|grant| grant.queue() == queue) {
            return Some(grant.tokens);
        }
        // Other queues may have work while the partition of this one's bucket elects a leader.
        let leader_by = |now| match self.sources.interest.only_queue() {
            Some(_) => self.timeout.leader_by(now),
            None => now,
        };
        match self.lanes.permit(queue, self.request, false, leader_by).await {
            Ok(Permit::Unlimited) => return Some(self.request.batch),
            Ok(Permit::Granted(grant)) => {
                self.grants.push(grant);
                return self.grants.last().map(|grant| grant.tokens);
            }
            Ok(Permit::Throttled { .. }) => {}
            Err(error) => self.record_error(error.into()),
        }
        self.throttled.insert(queue);
        None
    }

    /// Claims from one partition. Returns whether it got messages, or `None` after an error or if it is
    /// throttled.
    async fn claim(&mut self, queue: QueueId, target: Target, confirmed: bool) -> Option<bool> {
        let queue = self.sources.queue(queue)?;
        let mut batch = self.open_batch(queue).await?;
        let mut claim = batch.capacity.claim(
            &self.lanes.replicas,
            self.request,
            &ReceiveContext::of(&self.request.context).ids,
            queue,
            target.partition(),
        );
        claim.confirmed = confirmed;
        let leader_by = self.leader_by(!batch.reply.lanes.is_empty());
        let result = self.lanes.claim_at_leader(target, claim, leader_by).await;
        let claimed = self.record_claim(&mut batch, (queue.id, target.partition()), result);
        self.batch = (!batch.reply.lanes.is_empty()).then_some(batch);
        claimed
    }

    /// Takes the batch so far, or starts one. `None` if the group's rate allows no message.
    async fn open_batch(&mut self, queue: &PopQueue) -> Option<Batch> {
        if self.batch.is_some() {
            return self.batch.take();
        }
        let messages = self.allowance(queue.id).await?;
        Some(Batch {
            queue: queue.id,
            capacity: Capacity::new(
                self.request,
                &ReceiveContext::of(&self.request.context).ids,
                queue,
                messages,
            ),
            reply: empty_reply(self.request, std::slice::from_ref(queue)),
        })
    }

    /// A claim waits for an election only if that holds up no other messages.
    fn leader_by(&self, has_others: bool) -> Instant {
        let now = Instant::now();
        if has_others {
            now
        } else {
            self.timeout.leader_by(now)
        }
    }

    fn record_claim(
        &mut self,
        batch: &mut Batch,
        source: (QueueId, PartitionId),
        result: Result<Option<PopReply>, RouteError>,
    ) -> Option<bool> {
        let claimed = result.as_ref().ok().map(Option::is_some);
        match result {
            Ok(Some(reply)) => batch.capacity.add(reply, &mut batch.reply),
            Ok(None) => {}
            Err(error) => self.record_error(error),
        }
        if claimed != Some(false) {
            self.done.insert(source);
        }
        claimed
    }

    fn record_error(&mut self, error: RouteError) {
        self.outdated_version = error.outdated_version().or(self.outdated_version);
        let error = error.into_error();
        match error.class {
            // A deleted queue is empty.
            _ if error.is(ErrorCode::QueueDeleted) => {}
            // A claim with an unknown outcome is released in the background, and auto-ack has settled nothing
            // yet.
            ErrorClass::Unavailable | ErrorClass::OutcomeUnknown => {
                self.transient = Some(after_another_attempt(self.transient.take(), error))
            }
            _ => self.fatal = Some(error),
        }
    }

    /// The claimed messages, if any. They take precedence over an error, which the next pop will meet again.
    ///
    /// If the group's rate no longer allows them, they are released, which costs them no attempt.
    pub(super) async fn take_reply(&mut self) -> Result<Option<PopReply>, RequestError> {
        let mut grants = std::mem::take(&mut self.grants).into_iter();
        if let Some(Batch { queue, reply, .. }) = self.batch.take() {
            let Some(grant) = grants.find(|grant| grant.queue() == queue) else {
                return Ok(Some(reply));
            };
            let messages = reply.lanes.iter().map(|lane| lane.messages.len()).sum();
            match Box::pin(grant.spend(messages)).await {
                Ok(true) => return Ok(Some(reply)),
                Ok(false) => {}
                Err(error) => self.record_error(error.into()),
            }
            self.throttled.insert(queue);
        }
        self.fatal.take().map_or(Ok(None), Err)
    }

    /// The reply when [`Self::ask_leaders`] found nothing. After a transient error it is that error, because
    /// there may be messages.
    pub(super) fn into_empty_reply(self) -> Result<PopReply, RequestError> {
        if let Some(error) = self.transient {
            return Err(error);
        }
        if self.throttled.is_empty() {
            self.positions.into_iter().for_each(note);
        }
        Ok(empty_reply(self.request, &self.sources.queues))
    }
}
