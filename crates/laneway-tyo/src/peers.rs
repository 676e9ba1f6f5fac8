//! One ordered stream to each other node: directory changes, and plain messages for its sockets.
//!
//! A failed call is not repeated, so plain messages arrive at most once. The next call carries all of this
//! node's registrations.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use laneway_node::background::Task;
use laneway_node::relay::RelayHandler;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::broker::{Broker, lock};
use crate::directory::{Address, Directory, Registration};
use crate::fields::{Json, to_json};
use crate::subscription::Subscription;

const HEARTBEAT: Duration = Duration::from_millis(200);
/// A peer that is silent for this long is forgotten with its sockets.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const FLUSH_WAIT: Duration = Duration::from_secs(1);
/// Above this, producers wait.
const OUTBOX_BYTES_HIGH: usize = 4 << 20;
/// Above this, plain messages are dropped.
const OUTBOX_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Register(Registration),
    Unsubscribe(Arc<Subscription>),
    Disconnect,
}

#[derive(Debug, Serialize, Deserialize)]
enum Update {
    Change(Address, Change),
    /// An envelope, for these sockets under these event names.
    Deliver(Vec<(String, Vec<String>)>, Json),
    Notify {
        socket: String,
        event: String,
        payload: Json,
    },
}

#[derive(Serialize, Deserialize)]
struct Batch<T> {
    snapshot: Option<Vec<(Address, Vec<Registration>)>>,
    connections: usize,
    updates: Vec<T>,
}

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Encoded updates and their total size.
    queue: Mutex<(Vec<Json>, usize)>,
    filled: Notify,
    /// Whether a call is under way.
    sending: AtomicBool,
}

impl Outbox {
    fn push(&self, update: &Update) {
        let encoded = to_json(update);
        let (updates, bytes) = &mut *lock(&self.queue);
        if *bytes < OUTBOX_BYTES_MAX || matches!(update, Update::Change(..)) {
            *bytes += encoded.get().len();
            updates.push(encoded);
            self.filled.notify_one();
        }
    }
}

impl Broker {
    /// Changes the directory on every node.
    pub(crate) fn announce(&self, directory: &mut Directory, address: &Address, change: Change) {
        apply_change(directory, address, &change);
        let update = Update::Change(address.clone(), change);
        lock(&self.outboxes)
            .values()
            .for_each(|outbox| outbox.push(&update));
    }

    pub(crate) fn deliver(&self, mut targets: Vec<(Address, Vec<String>)>, envelope: &Json) {
        while let Some(node) = targets.first().map(|(address, _)| address.node) {
            let sockets = targets
                .extract_if(.., |(address, _)| address.node == node)
                .map(|(address, events)| (address.socket, events));
            self.send_to(node, Update::Deliver(sockets.collect(), envelope.clone()));
        }
    }

    pub(crate) fn notify(&self, to: &Address, event: String, payload: &serde_json::Value) {
        self.send_to(
            to.node,
            Update::Notify {
                socket: to.socket.clone(),
                event,
                payload: to_json(payload),
            },
        );
    }

    pub(crate) async fn wait_for_outboxes(&self) {
        while lock(&self.outboxes)
            .values()
            .any(|outbox| lock(&outbox.queue).1 > OUTBOX_BYTES_HIGH)
        {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Gives the last plain messages and disconnects a moment to reach the other nodes.
    pub(crate) async fn flush_outboxes(&self) {
        let is_busy = |outbox: &Arc<Outbox>| lock(&outbox.queue).1 > 0 || outbox.sending.load(SeqCst);
        let started = Instant::now();
        while lock(&self.outboxes).values().any(is_busy) && started.elapsed() < FLUSH_WAIT {
            sleep(Duration::from_millis(5)).await;
        }
    }

    fn send_to(&self, node: u16, update: Update) {
        if node == self.node_id {
            self.apply(update);
        } else if let Some(outbox) = lock(&self.outboxes).get(&node) {
            outbox.push(&update);
        }
    }

    fn apply(&self, update: Update) {
        match update {
            Update::Change(address, change) => apply_change(&mut self.directory(), &address, &change),
            Update::Deliver(targets, envelope) => {
                for (socket, events) in targets {
                    if let Some(client) = self.client(&socket) {
                        client.deliver_plain(&events, &envelope);
                    }
                }
            }
            Update::Notify {
                socket,
                event,
                payload,
            } => {
                if let Some(client) = self.client(&socket) {
                    client.emit_raw(&event, &payload);
                }
            }
        }
    }

    pub(crate) async fn stream_to_peers(self: Arc<Self>) {
        let runner = self.node.background();
        let start = |peer| {
            let broker = Arc::clone(&self);
            runner.supervise(Task::TyoPeers, move || Arc::clone(&broker).stream_to(peer))
        };
        self.node.relay().for_each_peer(start).await;
    }

    async fn stream_to(self: Arc<Self>, peer: u16) {
        let outbox = Arc::clone(lock(&self.outboxes).entry(peer).or_default());
        let _forget = ForgetPeer(&self, peer);
        let mut in_sync = false;
        loop {
            outbox.sending.store(true, SeqCst);
            let request = self.next_batch(peer, &outbox, in_sync);
            in_sync = self.node.relay().call(peer, PEER_TIMEOUT, request).await.is_ok();
            outbox.sending.store(false, SeqCst);
            if in_sync {
                let _ = timeout(HEARTBEAT, outbox.filled.notified()).await;
            } else {
                sleep(HEARTBEAT).await;
            }
        }
    }

    fn next_batch(&self, peer: u16, outbox: &Outbox, in_sync: bool) -> Bytes {
        let connected = self.node.relay().is_connected(peer);
        let mut directory = self.directory();
        if directory
            .peers
            .get(&peer)
            .is_some_and(|(heard, _)| !connected || heard.elapsed() > PEER_TIMEOUT)
        {
            directory.forget_node(peer);
        }
        let own = directory
            .sockets
            .iter()
            .filter(|(address, _)| address.node == self.node_id);
        let connections = lock(&self.clients).len();
        let batch = Batch {
            snapshot: (!in_sync).then(|| {
                own.map(|(address, entries)| (address.clone(), entries.clone()))
                    .collect()
            }),
            connections,
            updates: std::mem::take(&mut *lock(&outbox.queue)).0,
        };
        drop(directory);
        serde_json::to_vec(&batch).expect("a batch has no maps").into()
    }
}

/// Frees the outbox and the names of a node that was removed from the cluster.
struct ForgetPeer<'a>(&'a Broker, u16);

impl Drop for ForgetPeer<'_> {
    fn drop(&mut self) {
        lock(&self.0.outboxes).remove(&self.1);
        self.0.directory().forget_node(self.1);
    }
}

impl RelayHandler for Broker {
    fn handle(&self, from: u16, request: &[u8]) -> Result<Bytes, String> {
        let mut batch: Batch<Update> = serde_json::from_slice(request).map_err(|error| error.to_string())?;
        let mut directory = self.directory();
        let in_sync = batch.snapshot.is_some() || directory.peers.contains_key(&from);
        if batch.snapshot.is_some() || !in_sync {
            batch
                .updates
                .retain(|update| !matches!(update, Update::Change(..)));
        }
        if let Some(snapshot) = batch.snapshot {
            directory.forget_node(from);
            for (address, entries) in snapshot {
                entries
                    .into_iter()
                    .for_each(|entry| directory.register(&address, entry));
            }
        }
        if in_sync {
            directory.peers.insert(from, (Instant::now(), batch.connections));
        }
        drop(directory);
        batch.updates.into_iter().for_each(|update| self.apply(update));
        in_sync
            .then(Bytes::new)
            .ok_or_else(|| "a snapshot is needed".to_owned())
    }
}

fn apply_change(directory: &mut Directory, address: &Address, change: &Change) {
    match change {
        Change::Register(registration) => directory.register(address, registration.clone()),
        Change::Unsubscribe(subscription) => directory.unsubscribe(address, subscription),
        Change::Disconnect => directory.disconnect(address),
    }
}
