//! What the sockets of one node share.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use laneway_node::Node;
use laneway_node::budget::ResponseBudget;
use laneway_node::memory::MemoryKind;
use laneway_tls::Acceptor;
use parking_lot::{Mutex, MutexGuard};

use crate::auth::AuthSettings;
use crate::budget::{Budget, Shares};
use crate::client::Client;
use crate::delivery::Commands;
use crate::directory::Directory;
use crate::health::Health;
use crate::metrics::Metrics;
use crate::peers::Outbox;
use crate::store::Store;

#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// For subscriptions that set none. Within [`crate::ACK_TIMEOUT_RANGE`].
    pub ack_timeout: Duration,
    pub connections_max: usize,
    pub auth: AuthSettings,
    pub tls: Acceptor,
    /// Memory for frames, events and chunks that are not yet stored.
    pub buffers_bytes_max: usize,
    pub shutdown_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ack_timeout: Duration::from_secs(30),
            connections_max: 20_000,
            auth: AuthSettings::default(),
            tls: Acceptor::default(),
            buffers_bytes_max: 256 << 20,
            shutdown_timeout: Duration::from_secs(10),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) node: Node,
    pub(crate) node_id: u16,
    pub(crate) options: Options,
    /// The settings in force.
    pub(crate) auth: Mutex<Arc<AuthSettings>>,
    pub(crate) budget: Arc<Budget>,
    /// Pays for receives. Only the memory account limits it.
    pub(crate) reads: ResponseBudget,
    pub(crate) shares: Shares,
    pub(crate) health: Mutex<Health>,
    pub(crate) store: Store,
    pub(crate) metrics: Metrics,
    pub(crate) started: Instant,
    pub(crate) outboxes: Mutex<BTreeMap<u16, Arc<Outbox>>>,
    pub(crate) clients: Mutex<HashMap<String, Arc<Client>>>,
    /// For each message that awaits an ACK, its client's id and its delivery task.
    pub(crate) unacked: Mutex<HashMap<String, (String, Commands)>>,
    /// Locked before any other mutex.
    directory: Mutex<Directory>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Broker {
    pub(crate) fn new(node: Node, options: Options) -> Self {
        let budget = Budget::new(options.buffers_bytes_max, node.memory());
        Self {
            node_id: node.relay().node_id(),
            auth: Mutex::new(Arc::new(options.auth.clone())),
            shares: Shares::new(&budget),
            budget,
            reads: ResponseBudget::new(u64::MAX).charged_to(node.memory(), MemoryKind::Deliveries),
            health: Mutex::default(),
            store: Store::new(&node),
            outboxes: Mutex::default(),
            node,
            options,
            metrics: Metrics::default(),
            started: Instant::now(),
            clients: Mutex::default(),
            unacked: Mutex::default(),
            directory: Mutex::default(),
        }
    }

    /// The directory, with every durable subscription that this node's replica has.
    pub(crate) fn directory(&self) -> MutexGuard<'_, Directory> {
        let mut directory = lock(&self.directory);
        let revision = self.store.revision();
        if directory.stored_revision != revision {
            let ids = self.store.changes(directory.stored_revision, revision);
            for id in ids.unwrap_or_else(|| directory.stored_ids().chain(self.store.ids()).collect()) {
                directory.set_stored(id, self.store.subscription(id));
            }
            directory.stored_revision = revision;
        }
        directory
    }

    pub(crate) fn client(&self, id: &str) -> Option<Arc<Client>> {
        lock(&self.clients).get(id).cloned()
    }

    pub(crate) fn all_clients(&self) -> Vec<Arc<Client>> {
        lock(&self.clients).values().cloned().collect()
    }
}
