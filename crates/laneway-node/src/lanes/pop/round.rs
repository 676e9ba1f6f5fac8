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
use crate::routing::after_another_attempt;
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
            if pinned(&self.request.source).is_none() && !self.lanes.router.hears_of_leader(ticket.partition)
            {
                ticket.fail();
                continue;
            }
            match self.claim(place, false).await {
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
            let ((), outdated) = router.with_table(router.slots(), self.ask_leaders_once()).await;
            if !outdated || self.batch.is_some() {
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
        let mut pending: BTreeSet<_> = match (pinned(&self.request.source), interest.only_queue()) {
            (Some(lane), Some(queue)) => [router.partition_of_slot(Slot::of(queue, lane))].into(),
            _ => router.partition_ids().collect(),
        };
        let queue = self.batch.as_ref().map(|batch| batch.queue);
        pending.retain(|id| queue.is_none_or(|queue| self.wants((queue, *id))));
        let probe = &Probe {
            queries: vec![(interest.consumer.clone(), queue.or_else(|| interest.only_queue()))],
            linearizable: queue.is_none(),
        };
        let leader_by = self.patience.leader_by(Instant::now());
        let ask = |id| async move { (id, router.at_leader_by(leader_by, id, probe.clone()).await) };
        let mut reports: FuturesUnordered<_> = pending.iter().copied().map(ask).collect();
        // Claimed messages do not wait for an election.
        while self.batch.is_none()
            || !self.is_full() && pending.iter().any(|id| router.lack_of(*id).is_none())
        {
            let Some((partition, report)) = reports.next().await else {
                return;
            };
            pending.remove(&partition);
            let Ok(mut report) = report.map_err(|error| self.record(error)) else {
                continue;
            };
            self.positions.push(report.position);
            self.catalog_version = self.catalog_version.max(report.answer.catalog_version);
            report.answer.ready.shuffle(&mut rand::rng());
            for (key, _) in report.answer.ready {
                if interest.covers(key.queue) && self.wants((key.queue, partition)) {
                    self.claim((key.queue, partition), self.batch.is_none()).await;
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
    async fn claim(&mut self, place: (QueueId, PartitionId), confirmed: bool) -> Option<bool> {
        let queue = self.sources.queue(place.0)?;
        let mut batch = self.batch.take().unwrap_or_else(|| Batch {
            queue: queue.id,
            room: Room::new(self.request, queue),
            reply: empty(self.request, std::slice::from_ref(queue)),
        });
        let mut claim = batch
            .room
            .claim(&self.lanes.replicas, self.request, queue, place.1);
        claim.confirmed = confirmed;
        let now = Instant::now();
        let leader_by = if batch.reply.lanes.is_empty() {
            self.patience.leader_by(now)
        } else {
            now
        };
        let result = self.lanes.claim_at_leader(place.1, claim, leader_by).await;
        let claimed = result.as_ref().ok().map(Option::is_some);
        match result {
            Ok(Some(reply)) => batch.room.take(reply, &mut batch.reply),
            Ok(None) => {}
            Err(error) => self.record(error),
        }
        if claimed != Some(false) {
            self.done.insert(place);
        }
        self.batch = (!batch.reply.lanes.is_empty()).then_some(batch);
        claimed
    }

    fn record(&mut self, error: RequestError) {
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
