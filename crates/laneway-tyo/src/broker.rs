//! What the sockets of one node share.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use laneway_node::Node;
use laneway_tls::Acceptor;

use crate::auth::AuthSettings;
use crate::client::Client;
use crate::delivery::Commands;
use crate::directory::Directory;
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
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ack_timeout: Duration::from_secs(30),
            connections_max: 20_000,
            auth: AuthSettings::default(),
            tls: Acceptor::default(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) node: Node,
    pub(crate) node_id: u16,
    pub(crate) options: Options,
    /// The settings in force, and the registry revision that they reflect.
    pub(crate) auth: Mutex<(u64, Arc<AuthSettings>)>,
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
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Broker {
    pub(crate) fn new(node: Node, options: Options) -> Self {
        Self {
            node_id: node.relay().node_id(),
            auth: Mutex::new((0, Arc::new(options.auth.clone()))),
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
            directory.set_stored(revision, self.store.subscriptions());
        }
        directory
    }

    pub(crate) fn client(&self, id: &str) -> Option<Arc<Client>> {
        lock(&self.clients).get(id).cloned()
    }
}
