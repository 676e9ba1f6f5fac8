//! The producer's task: it forms requests from the lanes that have none in flight.
//!
//! Small requests leave in rounds, one after the other. The senders that a round's responses wake then share
//! the next round, where sending to each node as soon as it is free would split them into ever smaller
//! requests and log entries. Under a light load, a send that no response has caused starts a round at once.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use laneway_wire::routing::Routing;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::batch::{Batch, Item};
use super::routes::{self, Routes};
use super::sticky::Sticky;
use crate::{LanewayError, Queue};

/// First attempts in flight to one node.
const REQUESTS_PER_NODE_MAX: usize = 2;

/// The same under a light load, which is fewer messages in first attempts than [`LIGHT_MESSAGES`].
const LIGHT_REQUESTS_PER_NODE_MAX: usize = 8;
const LIGHT_MESSAGES: usize = 32;

/// A send this soon after a response probably comes from a sender that the response woke.
const REACTION_TIME: Duration = Duration::from_micros(200);

/// So many messages for one node do not wait for the next round.
const MESSAGES_ENOUGH: usize = 100;

/// A round holds back the next for this long at most, so that a slow node does not stop the others.
const ROUND_MAX: Duration = Duration::from_millis(20);

/// With so many requests being retried, no new ones are formed.
const RETRYING_MAX: usize = 32;

/// How often the task yields to senders that are about to run, before it forms requests.
const YIELDS_MAX: usize = 3;

/// The lane, FIFO group or unique key. Messages without one have no order.
type Key = Option<String>;

enum Event {
    /// A first attempt has ended, with the next key prefix or a batch to retry.
    Attempted {
        node: usize,
        round: u64,
        keys: Vec<Key>,
        messages: usize,
        outcome: Result<Option<String>, Box<(Batch, LanewayError)>>,
    },
    Recovered(Vec<Key>),
    Routing(usize, Option<Routing>),
}

struct Dispatcher {
    queue: Queue,
    /// Waiting messages. A key is here while it is in a node's `ready` or has a request in flight, and never
    /// both.
    lanes: HashMap<Key, VecDeque<Item>>,
    nodes: Vec<Node>,
    retrying: usize,
    /// The messages in first attempts.
    in_flight: usize,
    responded_at: Instant,
    /// Messages without a lane or group would overtake each other more often outside the rounds.
    has_ungrouped: bool,
    round: Round,
    routes: Routes,
    sticky: Sticky,
    tasks: JoinSet<Event>,
}

struct Round {
    number: u64,
    /// Its first attempts in flight.
    requests: usize,
    deadline: Instant,
}

#[derive(Default)]
struct Node {
    ready: VecDeque<Key>,
    requests: usize,
    is_refreshing: bool,
}

/// Runs until all producers are dropped and their messages are sent.
pub(super) async fn run(queue: Queue, mut items: UnboundedReceiver<Item>) {
    let mut dispatcher = Dispatcher {
        nodes: (0..queue.cluster.node_count()).map(|_| Node::default()).collect(),
        queue,
        lanes: HashMap::new(),
        retrying: 0,
        in_flight: 0,
        has_ungrouped: false,
        responded_at: Instant::now(),
        round: Round {
            number: 0,
            requests: 0,
            deadline: Instant::now(),
        },
        routes: Routes::default(),
        sticky: Sticky::default(),
        tasks: JoinSet::new(),
    };
    loop {
        let mut sent_at = None;
        tokio::select! {
            Some(item) = items.recv() => {
                sent_at = Some(Instant::now());
                dispatcher.add(item);
            }
            Some(event) = dispatcher.tasks.join_next() => match event {
                Ok(event) => dispatcher.on_event(event),
                // The runtime is shutting down.
                Err(_) => return,
            },
            () = sleep_until(dispatcher.round.deadline), if dispatcher.is_holding_back() => dispatcher.round.requests = 0,
            else => return,
        }
        // A sender can react to a response before this task has seen it.
        while let Some(event) = dispatcher.tasks.try_join_next() {
            let Ok(event) = event else { return };
            dispatcher.on_event(event);
        }
        // One response wakes many senders, whose next messages should share a request.
        for _ in 0..YIELDS_MAX {
            tokio::task::yield_now().await;
            if items.is_empty() {
                break;
            }
            while let Ok(item) = items.try_recv() {
                dispatcher.add(item);
            }
        }
        if dispatcher.is_light() && sent_at.is_some_and(|at| at > dispatcher.responded_at + REACTION_TIME) {
            dispatcher.round.requests = 0;
        }
        dispatcher.start_requests();
    }
}

impl Dispatcher {
    fn add(&mut self, item: Item) {
        self.has_ungrouped |= item.message.lane.is_none();
        match self.lanes.entry(item.message.order_key().cloned()) {
            Entry::Occupied(lane) => lane.into_mut().push_back(item),
            Entry::Vacant(lane) => {
                let key = lane.key().clone();
                lane.insert(VecDeque::from([item]));
                self.schedule(key);
            }
        }
    }

    /// Queues a lane for its leader, or forgets it if it has no messages.
    fn schedule(&mut self, key: Key) {
        if self.lanes[&key].is_empty() {
            self.lanes.remove(&key);
            return;
        }
        let leader = key
            .as_deref()
            .map_or(self.sticky.node, |lane| self.routes.leader(lane));
        self.nodes[self.queue.cluster.choose(leader)].ready.push_back(key);
    }

    fn on_event(&mut self, event: Event) {
        let keys = match event {
            Event::Attempted {
                node,
                round,
                keys,
                messages,
                outcome,
            } => {
                if round == self.round.number {
                    self.round.requests = self.round.requests.saturating_sub(1);
                }
                self.nodes[node].requests -= 1;
                self.in_flight -= messages;
                self.responded_at = Instant::now();
                match outcome {
                    Ok(Some(prefix)) => self.sticky.on_response(node, self.nodes.len(), prefix, messages),
                    Ok(None) => {}
                    Err(failed) => return self.recover(node, keys, failed.0, failed.1),
                }
                keys
            }
            Event::Recovered(keys) => {
                self.retrying -= 1;
                keys
            }
            Event::Routing(node, routing) => {
                self.nodes[node].is_refreshing = false;
                routing
                    .into_iter()
                    .for_each(|routing| self.routes.update(node, routing));
                return;
            }
        };
        keys.into_iter().for_each(|key| self.schedule(key));
    }

    fn recover(&mut self, node: usize, keys: Vec<Key>, batch: Batch, error: LanewayError) {
        self.retrying += 1;
        self.tasks.spawn(async move {
            Box::pin(batch.recover(error)).await;
            Event::Recovered(keys)
        });
        self.routes.suspect();
        self.sticky = Sticky::default();
        // The lanes that wait for this node may now be better off elsewhere.
        for key in std::mem::take(&mut self.nodes[node].ready) {
            self.schedule(key);
        }
    }

    fn is_light(&self) -> bool {
        self.in_flight < LIGHT_MESSAGES && !self.has_ungrouped
    }

    fn is_holding_back(&self) -> bool {
        self.round.requests > 0 && self.nodes.iter().any(|node| !node.ready.is_empty())
    }

    /// Whether the node has room for a request, and at least so many messages wait for it.
    fn is_due(&self, node: &Node, messages_min: usize) -> bool {
        let waiting = node
            .ready
            .iter()
            .take(messages_min)
            .map(|key| self.lanes[key].len());
        let limit = if self.is_light() {
            LIGHT_REQUESTS_PER_NODE_MAX
        } else {
            REQUESTS_PER_NODE_MAX
        };
        node.requests < limit && waiting.sum::<usize>() >= messages_min
    }

    fn start_requests(&mut self) {
        let mut messages_min = MESSAGES_ENOUGH;
        if self.round.requests == 0 {
            self.round.number += 1;
            self.round.deadline = Instant::now() + ROUND_MAX;
            messages_min = 1;
        }
        while self.retrying < RETRYING_MAX
            && let Some(node) = self.nodes.iter().position(|node| self.is_due(node, messages_min))
        {
            let (batch, keys) = self.next_batch(node);
            if batch.is_empty() {
                keys.into_iter().for_each(|key| self.schedule(key));
                continue;
            }
            if !keys.is_empty() && self.nodes.len() > 1 && self.routes.take_due() {
                self.refresh_routes();
            }
            self.nodes[node].requests += 1;
            self.in_flight += batch.len();
            self.round.requests += 1;
            let round = self.round.number;
            self.tasks.spawn(async move {
                let messages = batch.len();
                let outcome = batch.send(node).await;
                Event::Attempted {
                    node,
                    round,
                    keys,
                    messages,
                    outcome,
                }
            });
        }
    }

    /// Fills a request, and returns it with the lanes that must wait for its result.
    fn next_batch(&mut self, node: usize) -> (Batch, Vec<Key>) {
        let now = Instant::now();
        let mut batch = Batch::new(&self.queue, self.sticky.key_prefix(node, now));
        let mut keys = Vec::new();
        while !batch.is_full()
            && let Some(key) = self.nodes[node].ready.pop_front()
        {
            let waiting = self.lanes.get_mut(&key).expect("a ready lane has an entry");
            while !batch.is_full()
                && let Some(item) = waiting.pop_front()
            {
                if item.deadline > now {
                    batch.add(item);
                } else {
                    let text =
                        "the message was not sent, because earlier ones took all of its delivery timeout";
                    item.finish(Err(LanewayError::new("delivery_timeout", text).transient()));
                }
            }
            if key.is_some() {
                keys.push(key);
            } else {
                self.schedule(key);
            }
        }
        (batch, keys)
    }

    fn refresh_routes(&mut self) {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if !std::mem::replace(&mut node.is_refreshing, true) {
                let queue = self.queue.clone();
                self.tasks
                    .spawn(async move { Event::Routing(index, routes::fetch(&queue, index).await) });
            }
        }
    }
}
