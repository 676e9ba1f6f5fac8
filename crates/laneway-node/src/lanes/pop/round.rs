//! One attempt to fill a pop's response. It claims only where work is reported, and at most once per queue and partition.

use std::collections::BTreeSet;

use futures_util::stream::{FuturesUnordered, StreamExt};
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId, Slot};
use laneway_core::journal::Position;
use laneway_replica::position::note;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::room::Room;
use super::sources::Sources;
use super::{Patience, empty, pinned};
use crate::api::{ErrorClass, ErrorCode, PopRequest, RequestError};
use crate::lanes::{Lanes, PopReply};
use crate::routing::{Route, RouteError, Target, after_another_attempt};
use crate::waiting::{Probe, Waiter};

pub(super) struct Round<'a> {
    lanes: &'a Lanes,
    request: &'a PopRequest,
    sources: &'a Sources,
    patience: Patience,
    /// All messages of a response come from one queue.
    batch: Option<Batch>,
    /// Places whose claim succeeded or failed; not those that were empty.
    done: BTreeSet<(QueueId, PartitionId)>,
    /// An error that may pass while the pop waits.
    transient: Option<RequestError>,
    /// An error that ends the pop, unless it has messages.
    fatal: Option<RequestError>,
    /// The version of the slot table, if a partition rejected a route from it.
    outdated_version: Option<u16>,
    /// The log positions that an empty response rests on.
    positions: Vec<Position>,
    /// The newest catalog version that a leader reported.
    pub(super) catalog_version: CatalogVersion,
}

struct Batch {
    queue: QueueId,
    room: Room,
    reply: PopReply,
}

impl<'a> Round<'a> {
    pub(super) fn new(
        lanes: &'a Lanes,
        request: &'a PopRequest,
        sources: &'a Sources,
        patience: Patience,
    ) -> Self {
        Self {
            lanes,
            request,
            sources,
            patience,
            batch: None,
            done: BTreeSet::new(),
            transient: None,
            fatal: None,
            outdated_version: None,
            positions: Vec::new(),
            catalog_version: sources.version,
        }
    }

    /// Claims where the board shows work.
    pub(super) async fn claim_ready(&mut self, waiter: &Waiter<'_>) {
        let mut tried = BTreeSet::new();
        // Claimed messages are not held back for work that became ready after their claim began.
        let mut ready_by = u64::MAX;
        while !self.is_full() {
            let accept = |place, since| since < ready_by && self.wants(place) && !tried.contains(&place);
            let Some(ticket) = waiter.take(accept) else { return };
            let place = (ticket.queue, ticket.partition);
            tried.insert(place);
            // Other partitions may have work while this one elects a leader.
            if pinned(&self.request.source).is_none() && !self.lanes.router.knows_leader(ticket.partition) {
                ticket.fail();
                continue;
            }
            // The board names a partition, not slots: whatever is ready there will do.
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
                None => ticket.fail(),
            }
        }
    }

    /// Asks all leaders at once for work that the board does not show yet, and claims it.
    ///
    /// An empty response needs linearizable reads: a deposed leader finds nothing, too.
    pub(super) async fn ask_leaders(&mut self) {
        let router = &*self.lanes.router;
        loop {
            let before = (self.done.clone(), self.transient.clone());
            Box::pin(self.ask_leaders_once()).await;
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

    async fn ask_leaders_once(&mut self) {
        if self.is_full() {
            return;
        }
        let (router, interest) = (&*self.lanes.router, &self.sources.interest);
        let table = router.slots();
        let mut pending: BTreeSet<Route> = match (pinned(&self.request.source), interest.only_queue()) {
            (Some(lane), Some(queue)) => [table.route(Slot::of(queue, lane))].into(),
            _ => table.routes().collect(),
        };
        let queue = self.batch.as_ref().map(|batch| batch.queue);
        pending.retain(|route| queue.is_none_or(|queue| self.wants((queue, route.partition()))));
        let probe = &Probe {
            queries: vec![(interest.consumer.clone(), queue.or_else(|| interest.only_queue()))],
            linearizable: queue.is_none(),
        };
        let leader_by = self.patience.leader_by(Instant::now());
        let ask = |route| async move { (route, router.at_route_by(leader_by, route, probe.clone()).await) };
        let mut reports: FuturesUnordered<_> = pending.iter().copied().map(ask).collect();
        // Claimed messages do not wait for an election.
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
            let Ok(mut report) = report.map_err(|error| self.record(error)) else {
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
            .is_some_and(|batch| !batch.room.is_left(bytes_max))
    }

    fn wants(&self, place: (QueueId, PartitionId)) -> bool {
        self.batch.as_ref().is_none_or(|batch| batch.queue == place.0) && !self.done.contains(&place)
    }

    /// Returns whether it got messages, or `None` after an error.
    async fn claim(&mut self, queue: QueueId, target: Target, confirmed: bool) -> Option<bool> {
        let queue = self.sources.queue(queue)?;
        let mut batch = self.batch.take().unwrap_or_else(|| Batch {
            queue: queue.id,
            room: Room::new(self.request, queue),
            reply: empty(self.request, std::slice::from_ref(queue)),
        });
        let mut claim = batch
            .room
            .claim(&self.lanes.replicas, self.request, queue, target.partition());
        claim.confirmed = confirmed;
        let now = Instant::now();
        let leader_by = if batch.reply.lanes.is_empty() {
            self.patience.leader_by(now)
        } else {
            now
        };
        let result = self.lanes.claim_at_leader(target, claim, leader_by).await;
        let claimed = result.as_ref().ok().map(Option::is_some);
        match result {
            Ok(Some(reply)) => batch.room.take(reply, &mut batch.reply),
            Ok(None) => {}
            Err(error) => self.record(error),
        }
        if claimed != Some(false) {
            self.done.insert((queue.id, target.partition()));
        }
        self.batch = (!batch.reply.lanes.is_empty()).then_some(batch);
        claimed
    }

    fn record(&mut self, error: RouteError) {
        self.outdated_version = error.outdated_version().or(self.outdated_version);
        let error = error.into_error();
        match error.class {
            // A deleted queue is empty.
            _ if error.is(ErrorCode::QueueDeleted) => {}
            // A claim with an unknown outcome is released in the background, and auto-ack has settled nothing yet.
            ErrorClass::Unavailable | ErrorClass::OutcomeUnknown => {
                self.transient = Some(after_another_attempt(self.transient.take(), error))
            }
            _ => self.fatal = Some(error),
        }
    }

    /// The claimed messages, if any. They take precedence over an error, which the next pop will meet again.
    pub(super) fn take_reply(&mut self) -> Result<Option<PopReply>, RequestError> {
        match self.batch.take() {
            Some(batch) => Ok(Some(batch.reply)),
            None => self.fatal.take().map_or(Ok(None), Err),
        }
    }

    /// Call after [`Self::ask_leaders`] found nothing.
    pub(super) fn into_empty_reply(self) -> Result<PopReply, RequestError> {
        if let Some(error) = self.transient {
            return Err(error);
        }
        self.positions.into_iter().for_each(note);
        Ok(empty(self.request, &self.sources.queues))
    }
}
