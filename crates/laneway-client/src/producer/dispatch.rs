//! The producer's task: it forms requests from the lanes that have none in flight.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use laneway_wire::routing::Routing;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::batch::{Batch, Item};
use super::routes::{self, Routes};
use crate::{LanewayError, Queue};

/// First attempts in flight to one node. Sends that arrive meanwhile form the next request.
const REQUESTS_PER_NODE_MAX: usize = 2;

/// With so many requests being retried, no new ones are formed.
const RETRYING_MAX: usize = 32;

/// How often the task yields to senders that are about to run, before it forms requests.
const YIELDS_MAX: usize = 3;

/// The lane or FIFO group. Messages without one have no order.
type Key = Option<String>;

enum Event {
    /// A first attempt has ended, perhaps with a batch to retry.
    Attempted(usize, Vec<Key>, Option<(Batch, LanewayError)>),
    Recovered(Vec<Key>),
    Routing(usize, Option<Routing>),
}

struct Dispatcher {
    queue: Queue,
    /// Waiting messages. A key is here while it is in a node's `ready` or has a request in flight, and never both.
    lanes: HashMap<Key, VecDeque<Item>>,
    nodes: Vec<Node>,
    retrying: usize,
    routes: Routes,
    tasks: JoinSet<Event>,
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
        routes: Routes::default(),
        tasks: JoinSet::new(),
    };
    loop {
        tokio::select! {
            Some(item) = items.recv() => dispatcher.add(item),
            Some(event) = dispatcher.tasks.join_next() => match event {
                Ok(event) => dispatcher.on_event(event),
                // The runtime is shutting down.
                Err(_) => return,
            },
            else => return,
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
        dispatcher.start_requests();
    }
}

impl Dispatcher {
    fn add(&mut self, item: Item) {
        match self.lanes.entry(item.message.lane.clone()) {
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
        let leader = key.as_deref().and_then(|lane| self.routes.leader(lane));
        self.nodes[self.queue.cluster.choose(leader)].ready.push_back(key);
    }

    fn on_event(&mut self, event: Event) {
        let keys = match event {
            Event::Attempted(node, keys, failed) => {
                self.nodes[node].requests -= 1;
                if let Some((batch, error)) = failed {
                    return self.recover(node, keys, batch, error);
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
        // The lanes that wait for this node may now be better off elsewhere.
        for key in std::mem::take(&mut self.nodes[node].ready) {
            self.schedule(key);
        }
    }

    fn start_requests(&mut self) {
        let has_room = |node: &Node| node.requests < REQUESTS_PER_NODE_MAX && !node.ready.is_empty();
        while self.retrying < RETRYING_MAX
            && let Some(node) = self.nodes.iter().position(has_room)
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
            self.tasks
                .spawn(async move { Event::Attempted(node, keys, batch.send(node).await) });
        }
    }

    /// Fills a request, and returns it with the lanes that must wait for its result.
    fn next_batch(&mut self, node: usize) -> (Batch, Vec<Key>) {
        let (mut batch, mut keys, now) = (Batch::new(&self.queue), Vec::new(), Instant::now());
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
