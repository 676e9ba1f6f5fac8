//! Forwards readiness and the ends of jobs to subscribed gateways that have no replica of the partition.
//!
//! Delivery is best effort. Every renewal of a subscription returns the current state, which repairs a lost
//! update. Message queues use [`Turns`] instead of subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_replica::ready::{Consumer, FEW, ReadyKey, ReadySink};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::board::Place;
use super::protocol::SEND_TIMEOUT;
use super::turns::{HOLD_MAX, Turns};
use super::watch::Links;
use super::{Board, Probe, Query, Waiters};
use crate::api::RequestError;
use crate::routing::{AtLeader, AtNode, Done, Router};

const SUBSCRIPTION_TTL: Duration = Duration::from_secs(3);

/// The first update goes out at once. Those that follow within this time share one call.
pub(super) const BATCH_PAUSE: Duration = Duration::from_millis(10);

/// Bounds the subscriptions to ends to a few MiB. A gateway that is refused polls instead.
const AWAITED_MAX: usize = 65_536;

/// Receives what the local replicas publish.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    pub(super) board: Arc<Board>,
    pub(super) turns: Mutex<Turns>,
    pub(super) links: Mutex<Links>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// When each node's subscription expires.
    subscribers: BTreeMap<(PartitionId, Query), BTreeMap<u16, Instant>>,
    /// The same for the end of a job or workflow, or the write of a key, by its id and the node.
    awaited: BTreeMap<(u128, u16), Instant>,
    outboxes: BTreeMap<u16, Outbox>,
    next_sweep: Option<Instant>,
}

#[derive(Debug, Default)]
struct Outbox {
    updates: ReadyUpdates,
    ends: EndedJobs,
    filled: Arc<Notify>,
}

impl State {
    /// When a subscription that starts now expires. It also drops the expired ones now and then.
    fn next_expiry(&mut self) -> Instant {
        let now = Instant::now();
        if self.next_sweep.is_none_or(|at| at <= now) {
            self.next_sweep = Some(now + SUBSCRIPTION_TTL);
            self.subscribers
                .retain(|_, nodes| nodes.values().any(|expires| *expires > now));
            self.awaited.retain(|_, expires| *expires > now);
        }
        now + SUBSCRIPTION_TTL
    }
}

/// Jobs and workflows that have ended, and keys that were written. Only a node that has subscribed gets it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EndedJobs(Vec<(PartitionId, u128)>);

/// The newest count of each key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadyUpdates(BTreeMap<(PartitionId, ReadyKey), usize>);

impl Feed {
    fn tell_subscribers(&self, partition: PartitionId, key: &ReadyKey, count: usize) {
        let State {
            subscribers,
            outboxes,
            ..
        } = &mut *self.state.lock();
        if subscribers.is_empty() {
            return;
        }
        let matching =
            [Some(key.queue), None].map(|queue| subscribers.get(&(partition, (key.consumer.clone(), queue))));
        let now = Instant::now();
        for (node, expires) in matching.into_iter().flatten().flatten() {
            if *expires > now
                && let Some(Outbox { updates, filled, .. }) = outboxes.get_mut(node)
            {
                updates.0.insert((partition, key.clone()), count);
                filled.notify_one();
            }
        }
    }

    fn publish_as_follower(&self, place: Place, count: usize) {
        self.turns.lock().withdraw(place);
        if !(1..=FEW).contains(&count) || !self.links.lock().gets_turns(place.0) {
            self.board.publish_messages(place, count);
        } else {
            self.publish_held(place, count);
        }
    }

    fn publish_held(&self, place: Place, count: usize) {
        if let Some(until) = self.board.publish_held(place, count, Instant::now() + HOLD_MAX) {
            self.turns.lock().hold(place, until);
        }
    }

    /// Draws one of the cluster's polls. If local ones always went first, a broken worker at the leader's
    /// node would use up every attempt while healthy workers wait elsewhere.
    fn draws_remote_poll(&self, place: Place) -> bool {
        let local = self.board.lock().polls_for(place);
        let remote = self.turns.lock().remote_polls(place.0);
        local > 0 && rand::random_range(0..local + remote) < remote
    }
}

impl ReadySink for Feed {
    fn publish(&self, partition: PartitionId, key: &ReadyKey, count: usize) {
        if key.consumer == Consumer::Messages {
            self.publish_as_follower((key.queue, partition), count);
        } else {
            self.board.publish(partition, key, count);
            self.tell_subscribers(partition, key, count);
        }
    }

    fn publish_as_leader(&self, partition: PartitionId, key: &ReadyKey, count: usize, has_retry: bool) {
        if key.consumer != Consumer::Messages {
            return self.publish(partition, key, count);
        }
        let place = (key.queue, partition);
        let polls = if has_retry && self.draws_remote_poll(place) {
            self.publish_held(place, count);
            0
        } else {
            self.board.publish_messages(place, count)
        };
        self.turns.lock().offer(place, count, polls);
    }

    fn wake_early(&self, partition: PartitionId, key: &ReadyKey) {
        self.board.publish(partition, key, 1);
        if key.consumer != Consumer::Messages {
            self.tell_subscribers(partition, key, 1);
        }
    }

    fn offer_early(&self, partition: PartitionId, queue: QueueId) -> bool {
        let place = (queue, partition);
        let has_local_poll = self.board.lock().polls_for(place) > 0;
        !has_local_poll && self.turns.lock().offer_early(place)
    }

    fn ended(&self, partition: PartitionId, id: u128) -> bool {
        let mut state = self.state.lock();
        let awaited = state.awaited.len();
        while let Some((&key, _)) = state.awaited.range((id, 0)..=(id, u16::MAX)).next() {
            state.awaited.remove(&key);
            if let Some(outbox) = state.outboxes.get_mut(&key.1) {
                outbox.ends.0.push((partition, id));
                outbox.filled.notify_one();
            }
        }
        state.awaited.len() < awaited
    }

    fn has_waiters(&self, key: &ReadyKey, count: usize) -> bool {
        self.board.has_waiters(key, count)
    }

    fn watched_lanes(&self, queue: QueueId) -> Vec<Consumer> {
        let wanted = |(consumer, of): (&Consumer, Option<QueueId>)| {
            (of == Some(queue) && matches!(consumer, Consumer::Lane { .. })).then(|| consumer.clone())
        };
        let mut lanes: Vec<_> = self.board.lock().watched().filter_map(wanted).collect();
        let state = self.state.lock();
        lanes.extend(
            state
                .subscribers
                .keys()
                .filter_map(|(_, query)| wanted((&query.0, query.1))),
        );
        lanes
    }

    fn reset(&self, partition: PartitionId) {
        self.board.reset(partition);
        self.turns.lock().withdraw_all(partition);
    }
}

impl Feed {
    fn subscribe(&self, node: u16, partition: PartitionId, queries: &[Query]) {
        let mut state = self.state.lock();
        let expires = state.next_expiry();
        for query in queries {
            state
                .subscribers
                .entry((partition, query.clone()))
                .or_default()
                .insert(node, expires);
        }
    }

    /// Runs until aborted.
    pub(super) async fn send_to(&self, router: &Router, node: u16) {
        let filled = Arc::clone(&self.state.lock().outboxes.entry(node).or_default().filled);
        loop {
            filled.notified().await;
            let (updates, ends) = {
                let mut state = self.state.lock();
                let outbox = state.outboxes.entry(node).or_default();
                (
                    std::mem::take(&mut outbox.updates),
                    std::mem::take(&mut outbox.ends),
                )
            };
            if !updates.0.is_empty() {
                drop(router.ask_node(node, SEND_TIMEOUT, &updates).await);
            }
            if !ends.0.is_empty() {
                drop(router.ask_node(node, SEND_TIMEOUT, &ends).await);
            }
            if !updates.0.is_empty() || !ends.0.is_empty() {
                tokio::time::sleep(BATCH_PAUSE).await;
            }
        }
    }
}

/// Starts or renews subscriptions, and returns what is ready now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Subscribe {
    pub(super) node: u16,
    pub(super) queries: Vec<(Consumer, Option<QueueId>)>,
}

impl AtLeader<Waiters> for Subscribe {
    const WRITES: bool = false;
    type Answer = Vec<(ReadyKey, usize)>;

    async fn run(self, waiters: &Waiters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        waiters.feed.subscribe(self.node, group, &self.queries);
        let probe = Probe {
            queries: self.queries,
            linearizable: false,
        };
        Ok(probe.run(&waiters.replicas, group).await?.answer.ready)
    }
}

/// Asks to be told when a job or workflow ends. Returns whether there was room.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SubscribeEnd {
    node: u16,
    id: u128,
}

impl AtLeader<Waiters> for SubscribeEnd {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, waiters: &Waiters, _: PartitionId) -> Result<bool, RequestError> {
        Ok(waiters.add_end_subscriber(self.node, self.id))
    }
}

impl Waiters {
    /// Tells `node` of the next signal of `id`, if that comes within seconds. Returns whether there was room.
    pub(crate) fn add_end_subscriber(&self, node: u16, id: u128) -> bool {
        let mut state = self.feed.state.lock();
        let expires = state.next_expiry();
        let has_room = state.awaited.len() < AWAITED_MAX;
        if has_room {
            state.awaited.insert((id, node), expires);
        }
        has_room
    }

    /// Returns whether the partition's handle on this node will signal the end of `id` in the next seconds.
    pub(crate) async fn subscribe_end(&self, slot: Slot, id: u128) -> bool {
        let route = self.router.slots().route(slot);
        if self.replicas.partition(route.partition()).is_some() {
            return true;
        }
        let node = self.router.local.identity().node;
        let call = self
            .router
            .at_route_with(self, Instant::now(), route, SubscribeEnd { node, id });
        Box::pin(call).await.unwrap_or(false)
    }
}

impl AtNode for EndedJobs {
    type Host = Waiters;
    type Answer = Done;

    async fn run(self, waiters: &Waiters, _: u16) -> Result<Done, String> {
        for (partition, id) in self.0 {
            if let Some(handle) = waiters.replicas.handle(partition) {
                handle.ends.signal(id);
            }
        }
        Ok(Done)
    }
}

impl AtNode for ReadyUpdates {
    type Host = Waiters;
    type Answer = Done;

    async fn run(self, waiters: &Waiters, _: u16) -> Result<Done, String> {
        for ((partition, key), count) in self.0 {
            waiters.board.publish(partition, &key, count);
        }
        Ok(Done)
    }
}
