//! Keeps every other node informed of what this gateway's requests wait for.
//!
//! A watch is for a node, not for a partition, so it outlasts elections. Each renewal sends only the changes,
//! and returns the leader's current state, which repairs a lost notice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::Flag;
use laneway_replica::ready::Consumer;
use tokio::time::{Instant, sleep, timeout};

use super::board::{POLLS_MAX, Place};
use super::probe::PERIOD;
use super::protocol::{Demand, Listing, SEND_TIMEOUT, Watch};
use super::workers::Source;
use super::{Query, Waiters};
use crate::routing::AtNode;

/// Queues that are added within this time share one renewal.
const ADD_PAUSE: Duration = Duration::from_millis(5);

/// Over a slower link, waiting for a turn would delay jobs, and a report could come too late.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);

/// Bounds how far one distant node delays the widening of offers.
const ROUND_TRIP_CAP: Duration = Duration::from_millis(100);

/// What this node watches at one moment.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    demands: BTreeMap<Query, Demand>,
    replicas: Vec<PartitionId>,
}

impl AtNode for Watch {
    type Host = Waiters;
    type Answer = Option<Listing>;

    async fn run(self, waiters: &Waiters, from: u16) -> Result<Option<Listing>, String> {
        let router = &waiters.router;
        let led = router.partition_ids().filter(|id| router.serves(*id)).collect();
        let listing = waiters.feed.turns.lock().watch(from, self);
        Ok(listing.map(|listing| Listing { led, ..listing }))
    }
}

/// What a peer has confirmed.
#[derive(Clone, Debug)]
pub(super) struct Confirmed {
    pub(super) version: u64,
    snapshot: Arc<Snapshot>,
}

impl Confirmed {
    pub(super) fn contains(&self, query: &Query) -> bool {
        self.snapshot.demands.contains_key(query)
    }
}

/// This node's watch at each peer.
#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<u16, Link>);

#[derive(Debug, Default)]
struct Link {
    confirmed: Option<Confirmed>,
    led: Vec<PartitionId>,
    /// Until then, the peer's silence means that it has nothing to tell.
    trusted_until: Option<Instant>,
    /// When each report arrived. One lasts until a renewal that began later does not list it.
    reports: BTreeMap<Place, Instant>,
    /// The shortest of late, so that a busy moment does not count.
    round_trip: Option<Duration>,
}

impl Link {
    fn trusted_demand(&self, queue: QueueId, now: Instant) -> Option<Demand> {
        let confirmed = self
            .confirmed
            .as_ref()
            .filter(|_| self.trusted_until > Some(now))?;
        let demands = &confirmed.snapshot.demands;
        demands.get(&(Consumer::Messages, Some(queue))).copied()
    }

    fn renew(&mut self, started: Instant, confirmed: Confirmed, listing: &Listing) {
        let took = started.elapsed();
        let rising = |last: Duration| last + last / 4 + Duration::from_millis(1);
        let round_trip = self.round_trip.map_or(took, |last| took.min(rising(last)));
        self.round_trip = Some(round_trip);
        self.confirmed = Some(confirmed);
        self.led.clone_from(&listing.led);
        let is_prompt = round_trip <= ROUND_TRIP_MAX && !listing.is_behind;
        self.trusted_until = is_prompt.then(|| started + 2 * PERIOD);
        self.reports.retain(|_, arrived| *arrived >= started);
        for place in &listing.notice.reports {
            self.reports.entry(*place).or_insert(started);
        }
    }
}

impl Links {
    pub(super) fn add_reports(&mut self, node: u16, places: Vec<Place>) {
        let now = Instant::now();
        let reports = &mut self.0.entry(node).or_default().reports;
        reports.extend(places.into_iter().map(|place| (place, now)));
    }

    pub(super) fn confirmed(&self, node: u16) -> Option<Confirmed> {
        self.0.get(&node)?.confirmed.clone()
    }

    /// Whether leaders give this node turns for the queue.
    pub(super) fn gets_turns(&self, queue: QueueId) -> bool {
        let now = Instant::now();
        self.0
            .values()
            .any(|link| link.trusted_demand(queue, now).is_some())
    }
}

impl Watch {
    fn new(base: Option<&Confirmed>, next: &Snapshot) -> Self {
        let empty = BTreeMap::new();
        let old = base.map_or(&empty, |base| &base.snapshot.demands);
        let removed = old.keys().filter(|query| !next.demands.contains_key(query));
        let mut changes: Vec<_> = removed.map(|query| (query.clone(), None)).collect();
        let has_same_queries = changes.is_empty() && old.len() == next.demands.len();
        for (query, demand) in &next.demands {
            if old.get(query) != Some(demand) {
                changes.push((query.clone(), Some(*demand)));
            }
        }
        let base = base.map(|base| base.version);
        Self {
            base,
            version: base.filter(|_| has_same_queries).unwrap_or_else(rand::random),
            changes,
            replicas: next.replicas.clone(),
        }
    }
}

impl Waiters {
    /// A node whose workers miss jobs offers no polls, so that the others hear of each message too.
    pub(super) fn demand(&self, queue: QueueId, polls: usize) -> Demand {
        let Some(row) = self.replicas.catalog.machine().messages().queue(queue).cloned() else {
            return Demand::default();
        };
        let has_misses = self.workers.has(&row.project, &Source::Misses(queue));
        let polls = u8::try_from(polls).unwrap_or(u8::MAX).min(POLLS_MAX);
        Demand {
            polls: if has_misses { 0 } else { polls },
            has_priorities: row.has(Flag::Priorities),
        }
    }

    fn snapshot(&self) -> Snapshot {
        let mut polls: BTreeMap<_, _> = self.recent.borrow().since(0).map(|query| (query, 0)).collect();
        polls.extend(self.board.lock().waiter_counts());
        let demand = |(query, polls): (Query, usize)| match query {
            (Consumer::Messages, Some(queue)) => Some((query, self.demand(queue, polls))),
            // Only one partition has the lane, so a proof names it there.
            (Consumer::Lane { .. }, _) => None,
            _ => Some((query, Demand::default())),
        };
        let replicas = self.router.partition_ids();
        Snapshot {
            demands: polls.into_iter().filter_map(demand).collect(),
            replicas: replicas.filter(|id| self.router.is_local(*id)).collect(),
        }
    }

    /// Starts a renewal at every peer once in each period, and when a queue is added. Runs until aborted.
    pub(super) async fn publish_watched(self: Arc<Self>) {
        loop {
            if self.router.peers.is_some() {
                let next = self.snapshot();
                if !next.demands.is_empty() || !self.snapshots.borrow().demands.is_empty() {
                    self.snapshots.send_replace(Arc::new(next));
                }
            }
            sleep(ADD_PAUSE).await;
            drop(timeout(PERIOD - ADD_PAUSE, self.queue_added.notified()).await);
        }
    }

    /// Runs until aborted.
    pub(super) async fn renew_watch(&self, node: u16) {
        let mut snapshots = self.snapshots.subscribe();
        while snapshots.changed().await.is_ok() {
            let snapshot = Arc::clone(&snapshots.borrow_and_update());
            let base = self.feed.links.lock().confirmed(node);
            let (watch, started) = (Watch::new(base.as_ref(), &snapshot), Instant::now());
            let response = self.router.ask_node(node, SEND_TIMEOUT, &watch).await;
            let mut links = self.feed.links.lock();
            let link = links.0.entry(node).or_default();
            let Ok(Some(listing)) = response else {
                link.confirmed = None;
                if response.is_ok() && base.is_some() {
                    snapshots.mark_changed();
                }
                continue;
            };
            let confirmed = Confirmed {
                version: watch.version,
                snapshot,
            };
            link.renew(started, confirmed, &listing);
            let round_trips = links.0.values().filter(|link| link.confirmed.is_some());
            let longest = round_trips.filter_map(|link| link.round_trip).max();
            drop(links);
            self.feed.turns.lock().round_trip = longest.unwrap_or_default().min(ROUND_TRIP_CAP);
            for (place, count) in listing.notice.counts {
                if watch.replicas.binary_search(&place.1).is_err() {
                    self.board.publish_messages(place, count);
                }
            }
        }
    }

    /// The partitions in which a message of a queue with priorities may have been waiting for longer than
    /// its report takes: those that were reported, and those whose leader's silence proves nothing.
    pub(crate) fn maybe_waiting(&self, queue: QueueId) -> BTreeSet<PartitionId> {
        let (router, now) = (&self.router, Instant::now());
        let mut partitions: BTreeSet<_> = self.feed.turns.lock().reported(queue).collect();
        let remote = router.partition_ids().filter(|id| !self.replicas.leads(*id));
        let leaders: Vec<_> = remote.map(|id| (id, router.leader_of(id))).collect();
        let links = self.feed.links.lock();
        for (id, leader) in leaders {
            let is_quiet = leader.and_then(|node| links.0.get(&node)).is_some_and(|link| {
                link.trusted_demand(queue, now)
                    .is_some_and(|it| it.has_priorities)
                    && link.led.binary_search(&id).is_ok()
                    && !link.reports.contains_key(&(queue, id))
            });
            if !is_quiet {
                partitions.insert(id);
            }
        }
        partitions
    }
}
