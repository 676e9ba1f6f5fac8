//! Decides which nodes a leader tells of its ready messages. It only keeps state; [`super::notices`] sends.
//!
//! An *offer* is a queue's ready messages in a partition that this node leads. The polls of this node go
//! first, and then as many nodes in turn as the rest needs. An offer that they cannot take is *open*: every
//! watching node follows its count.
//!
//! **Invariant.** An offer is open or has a time at which it widens, so every watching node hears of a
//! message that stays.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_replica::ready::{Consumer, FEW};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Query;
use super::board::Place;
use super::protocol::{Demand, Listing, Notice, Watch};

/// An offer widens if no lease follows within this time and [`WIDEN_ROUND_TRIPS`].
const WIDEN_AFTER: Duration = Duration::from_millis(25);
const WIDEN_ROUND_TRIPS: u32 = 4;

/// An offer that lasts this long is reported to all nodes that dispatch by priority.
pub(crate) const REPORT_AFTER: Duration = Duration::from_millis(40);

/// The longest that a follower waits for its turn.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(100);

const WATCH_TTL: Duration = Duration::from_secs(3);

/// Keeps a notice small enough for the control connection.
const NOTICE_ITEMS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Turns {
    offers: BTreeMap<Place, Offer>,
    /// The offers that have yet to widen or to be reported.
    pending: BTreeSet<Place>,
    /// When each wait of this node's polls for their turn ends.
    holds: BTreeMap<Place, Instant>,
    peers: BTreeMap<u16, Peer>,
    /// The node that had the last turn.
    last_turn: u16,
    /// To the farthest node.
    pub(super) round_trip: Duration,
    /// When the timer fires next. An earlier deadline notifies `rearm`.
    timer: Option<Instant>,
    pub(super) rearm: Arc<Notify>,
}

#[derive(Debug)]
struct Offer {
    count: usize,
    /// The nodes that have had a turn.
    told: BTreeSet<u16>,
    /// Polls of this node were expected to take some of it.
    counts_on_local: bool,
    /// Its message is not committed yet.
    is_early: bool,
    /// `None` once it is open.
    widen_at: Option<Instant>,
    /// `None` once it is reported.
    report_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Peer {
    watched: Option<Watched>,
    counts: BTreeMap<Place, usize>,
    reports: BTreeSet<Place>,
    /// When the first notice left that has no response yet.
    unanswered_since: Option<Instant>,
    signals: Arc<Signals>,
}

/// Wakes the task that sends a peer's notices.
#[derive(Debug, Default)]
pub(super) struct Signals {
    pub(super) filled: Notify,
    /// The next notice must not wait for others to share its call.
    pub(super) urgent: Notify,
}

/// What a peer watches.
#[derive(Debug, Default)]
struct Watched {
    demands: BTreeMap<Query, Demand>,
    /// The polls that notices have found since the last renewal, which override the demands.
    found: BTreeMap<QueueId, u8>,
    /// The queries of the current version and of the one before, which a proof under way may still name.
    versions: [(u64, Arc<[Query]>); 2],
    /// Sorted.
    replicas: Vec<PartitionId>,
    expires: Option<Instant>,
}

impl Peer {
    fn watched(&self, now: Instant) -> Option<&Watched> {
        self.watched.as_ref().filter(|it| it.expires > Some(now))
    }

    fn demand(&self, queue: QueueId, now: Instant) -> Option<Demand> {
        let watched = self.watched(now)?;
        let demand = *watched.demands.get(&(Consumer::Messages, Some(queue)))?;
        let polls = watched.found.get(&queue).copied().unwrap_or(demand.polls);
        Some(Demand { polls, ..demand })
    }

    fn is_stalled(&self, timeout: Duration, now: Instant) -> bool {
        self.unanswered_since.is_some_and(|since| since + timeout <= now)
    }

    fn send_count(&mut self, place: Place, count: usize, is_urgent: bool) {
        let has_replica = |it: &Watched| it.replicas.binary_search(&place.1).is_ok();
        if !(1..=FEW).contains(&count) && self.watched.as_ref().is_some_and(has_replica) {
            self.counts.remove(&place);
            return;
        }
        self.counts.insert(place, count);
        self.signal(is_urgent);
    }

    fn signal(&self, is_urgent: bool) {
        self.signals.filled.notify_one();
        if is_urgent {
            self.signals.urgent.notify_one();
        }
    }
}

fn places_of(queue: QueueId) -> std::ops::RangeInclusive<Place> {
    (queue, PartitionId(0))..=(queue, PartitionId(u16::MAX))
}

impl Turns {
    fn widen_after(&self) -> Duration {
        WIDEN_AFTER + WIDEN_ROUND_TRIPS * self.round_trip
    }

    fn arm(&mut self, at: Instant) {
        if self.timer.is_none_or(|timer| at < timer) {
            self.timer = Some(at);
            self.rearm.notify_one();
        }
    }

    /// The polls of the queue on the other nodes that can get a turn.
    pub(super) fn remote_polls(&self, queue: QueueId) -> usize {
        let (now, timeout) = (Instant::now(), self.widen_after());
        let peers = self.peers.values().filter(|peer| !peer.is_stalled(timeout, now));
        let demands = peers.filter_map(|peer| peer.demand(queue, now));
        demands.map(|demand| usize::from(demand.polls)).sum()
    }

    /// Records a leader's count, for which `local_polls` of this node are ready.
    pub(super) fn offer(&mut self, place: Place, count: usize, local_polls: usize) {
        let now = Instant::now();
        let widen_at = now + self.widen_after();
        if count > 0 && !self.offers.contains_key(&place) {
            let offer = Offer {
                count,
                told: BTreeSet::new(),
                counts_on_local: false,
                is_early: false,
                widen_at: Some(widen_at),
                report_at: Some(now + REPORT_AFTER),
            };
            self.offers.insert(place, offer);
            self.pending.insert(place);
            self.arm(widen_at.min(now + REPORT_AFTER));
        }
        let Some(offer) = self.offers.get_mut(&place) else {
            return;
        };
        if std::mem::take(&mut offer.is_early) && count == offer.count {
            return;
        }
        if count < std::mem::replace(&mut offer.count, count) {
            offer.widen_at = offer.widen_at.map(|_| widen_at);
        }
        for (node, peer) in &mut self.peers {
            let is_told = offer.widen_at.is_none() || offer.told.contains(node);
            if is_told && peer.demand(place.0, now).is_some() {
                peer.send_count(place, count, false);
            }
        }
        if count == 0 {
            self.withdraw(place);
        } else {
            self.cover(place, local_polls);
        }
    }

    /// Gives a turn for a message that is about to be proposed. Returns whether a node has a poll for it.
    pub(super) fn offer_early(&mut self, place: Place) -> bool {
        if self.offers.contains_key(&place) || self.remote_polls(place.0) == 0 {
            return false;
        }
        self.offer(place, 1, 0);
        self.offers.entry(place).and_modify(|offer| offer.is_early = true);
        true
    }

    /// Ends an offer without a notice, which could overtake one of the next leader.
    pub(super) fn withdraw(&mut self, place: Place) {
        self.offers.remove(&place);
        self.pending.remove(&place);
    }

    pub(super) fn withdraw_all(&mut self, partition: PartitionId) {
        self.offers.retain(|place, _| place.1 != partition);
        self.pending.retain(|place| place.1 != partition);
    }

    /// Gives turns for the messages that `local_polls` leave.
    pub(super) fn cover(&mut self, place: Place, local_polls: usize) {
        let Some(offer) = self.offers.get_mut(&place) else {
            return;
        };
        offer.counts_on_local = local_polls > 0;
        if offer.count > local_polls {
            let messages = offer.count - local_polls;
            self.give_turns(place, messages, None);
        }
    }

    /// The queue's offers that only polls of this node may know of.
    pub(super) fn counting_on_local(&self, queue: QueueId) -> Vec<Place> {
        let offers = self.offers.range(places_of(queue));
        let local = offers.filter(|(_, offer)| offer.counts_on_local && offer.widen_at.is_some());
        local.map(|(place, _)| *place).collect()
    }

    /// Doubles the number of nodes that have had a turn.
    fn widen(&mut self, place: Place) {
        let widen_at = Instant::now() + self.widen_after();
        if let Some(offer) = self.offers.get_mut(&place).filter(|it| it.widen_at.is_some()) {
            offer.widen_at = Some(widen_at);
            let (messages, nodes) = (offer.count, offer.told.len().max(1));
            self.give_turns(place, messages, Some(nodes));
        }
    }

    /// Tells the next nodes that have polls for `messages`, among them `new_nodes` that had no turn. If there
    /// are too few, it opens the offer.
    fn give_turns(&mut self, place: Place, mut messages: usize, new_nodes: Option<usize>) {
        let (now, timeout) = (Instant::now(), self.widen_after());
        let Some(offer) = self.offers.get_mut(&place).filter(|it| it.widen_at.is_some()) else {
            return;
        };
        let later = self.peers.iter().filter(|(node, _)| **node > self.last_turn);
        let mut chosen = Vec::new();
        for (node, peer) in later.chain(self.peers.range(..=self.last_turn)) {
            let polls = peer.demand(place.0, now).map_or(0, |demand| demand.polls);
            if polls == 0 || peer.is_stalled(timeout, now) || new_nodes.is_some() && offer.told.contains(node)
            {
                continue;
            }
            chosen.push(*node);
            messages = messages.saturating_sub(polls.into());
            if messages == 0 && chosen.len() >= new_nodes.unwrap_or(0) {
                self.last_turn = *node;
                for (_, peer) in self.peers.iter_mut().filter(|(node, _)| chosen.contains(node)) {
                    peer.send_count(place, offer.count, true);
                }
                offer.told.extend(chosen);
                return;
            }
        }
        self.open(place);
    }

    fn open(&mut self, place: Place) {
        let now = Instant::now();
        if let Some(offer) = self.offers.get_mut(&place)
            && offer.widen_at.take().is_some()
        {
            for peer in self.peers.values_mut() {
                if peer.demand(place.0, now).is_some() {
                    peer.send_count(place, offer.count, offer.count <= FEW);
                }
            }
        }
    }

    /// Whether `node` will get a turn for the offer, or hear that it is open, unless it is leased first.
    pub(super) fn will_tell(&self, node: u16, place: Place) -> bool {
        let peer = self.peers.get(&node);
        peer.is_some_and(|peer| peer.demand(place.0, Instant::now()).is_some())
            && self.offers.get(&place).is_some_and(|it| it.widen_at.is_some())
    }

    pub(super) fn open_all(&mut self, queue: QueueId) {
        let places = Vec::from_iter(self.offers.range(places_of(queue)).map(|(place, _)| *place));
        places.into_iter().for_each(|place| self.open(place));
    }

    /// The partitions here whose messages of the queue have lasted for [`REPORT_AFTER`].
    pub(super) fn reported(&self, queue: QueueId) -> impl Iterator<Item = PartitionId> {
        let offers = self.offers.range(places_of(queue));
        offers.filter_map(|(place, offer)| offer.report_at.is_none().then_some(place.1))
    }

    /// Has [`Self::expire`] return the place at `until`.
    pub(super) fn hold(&mut self, place: Place, until: Instant) {
        self.holds.insert(place, until);
        self.arm(until);
    }

    /// Widens and reports the offers that are due. Returns the holds that have ended, and when to call again.
    pub(super) fn expire(&mut self) -> (Vec<Place>, Option<Instant>) {
        let now = Instant::now();
        let mut deadlines = Vec::new();
        for place in std::mem::take(&mut self.pending) {
            if self.offers[&place].widen_at.is_some_and(|at| at <= now) {
                self.widen(place);
            }
            let offer = self.offers.get_mut(&place).expect("a pending offer exists");
            if offer.report_at.take_if(|at| *at <= now).is_some() {
                for peer in self.peers.values_mut() {
                    if peer.demand(place.0, now).is_some_and(|it| it.has_priorities) {
                        peer.reports.insert(place);
                        peer.signal(true);
                    }
                }
            }
            if let Some(next) = offer.widen_at.into_iter().chain(offer.report_at).min() {
                self.pending.insert(place);
                deadlines.push(next);
            }
        }
        let ended = self.holds.extract_if(.., |_, until| *until <= now);
        let ended = ended.map(|(place, _)| place).collect();
        self.timer = deadlines.iter().chain(self.holds.values()).min().copied();
        (ended, self.timer)
    }

    pub(super) fn signals(&mut self, node: u16) -> Arc<Signals> {
        Arc::clone(&self.peers.entry(node).or_default().signals)
    }

    /// Takes what `node` has yet to hear. Pass it to [`Self::notice_failed`] or [`Self::notice_answered`].
    pub(super) fn next_notice(&mut self, node: u16) -> Option<Notice> {
        let (peer, now) = (self.peers.get_mut(&node)?, Instant::now());
        if peer.watched(now).is_none() {
            *peer = Peer {
                signals: Arc::clone(&peer.signals),
                ..Peer::default()
            };
        }
        let counts = std::iter::from_fn(|| peer.counts.pop_first()).take(NOTICE_ITEMS_MAX);
        let reports = std::iter::from_fn(|| peer.reports.pop_first()).take(NOTICE_ITEMS_MAX);
        let notice = Notice {
            counts: counts.collect(),
            reports: reports.collect(),
        };
        if notice.counts.is_empty() && notice.reports.is_empty() {
            peer.unanswered_since = None;
            return None;
        }
        if !peer.counts.is_empty() || !peer.reports.is_empty() {
            peer.signal(true);
        }
        peer.unanswered_since.get_or_insert(now);
        Some(notice)
    }

    /// Queues the notice again, except for counts that have changed since.
    pub(super) fn notice_failed(&mut self, node: u16, notice: Notice) {
        let peer = self.peers.entry(node).or_default();
        for (place, count) in notice.counts {
            if self.offers.get(&place).map_or(0, |offer| offer.count) == count {
                peer.counts.entry(place).or_insert(count);
            }
        }
        peer.reports.extend(notice.reports);
    }

    /// `polls` is how many were ready there for each count. A turn that found none passes on at once.
    pub(super) fn notice_answered(&mut self, node: u16, notice: &Notice, polls: &[u8]) {
        let peer = self.peers.entry(node).or_default();
        peer.unanswered_since = None;
        let mut declined = Vec::new();
        for (&(place, count), &polls) in notice.counts.iter().zip(polls) {
            // The poll that took the last message is away, but will soon be back.
            if let Some(watched) = peer.watched.as_mut().filter(|_| count > 0) {
                watched.found.insert(place.0, polls);
                if polls == 0 && self.offers.get(&place).is_some_and(|it| it.told.contains(&node)) {
                    declined.push(place);
                }
            }
        }
        declined.into_iter().for_each(|place| self.widen(place));
    }

    /// Applies a peer's changes. `None` if they are to a version that this node does not have.
    pub(super) fn watch(&mut self, node: u16, watch: Watch) -> Option<Listing> {
        let (peer, now) = (self.peers.entry(node).or_default(), Instant::now());
        if watch.base.is_none() {
            peer.watched = Some(Watched::default());
        } else if watch.base != peer.watched(now).map(|it| it.versions[0].0) {
            return None;
        }
        let is_behind = peer.is_stalled(REPORT_AFTER, now);
        let watched = peer.watched.as_mut()?;
        for (query, demand) in watch.changes {
            match demand {
                Some(demand) => watched.demands.insert(query, demand),
                None => watched.demands.remove(&query),
            };
        }
        if watch.base != Some(watch.version) {
            watched.versions.swap(0, 1);
            watched.versions[0] = (watch.version, watched.demands.keys().cloned().collect());
        }
        watched.found.clear();
        watched.replicas = watch.replicas;
        watched.expires = Some(now + WATCH_TTL);
        let mut listing = Listing {
            is_behind,
            ..Listing::default()
        };
        for (place, offer) in &self.offers {
            let Some(demand) = peer.demand(place.0, now) else {
                continue;
            };
            if offer.widen_at.is_none() {
                listing.notice.counts.push((*place, offer.count));
            }
            if offer.report_at.is_none() && demand.has_priorities {
                listing.notice.reports.push(*place);
            }
        }
        Some(listing)
    }

    /// What `node` watched in that version.
    pub(super) fn queries(&self, node: u16, version: u64) -> Option<Arc<[Query]>> {
        let versions = &self.peers.get(&node)?.watched.as_ref()?.versions;
        let found = versions.iter().find(|(known, _)| *known == version);
        found.map(|(_, queries)| Arc::clone(queries))
    }
}
