//! Keeps one worker running for each active subscription that is assigned to this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_node::Node;
use laneway_node::messages::{Queue, ResourceId, Subscription};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::address::AddressPolicy;
use crate::sender::Sender;
use crate::worker::Worker;

const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a shutdown waits for requests in flight. The rest are redelivered after their visibility timeout.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Concurrent requests of all subscriptions on one node.
const REQUESTS_MAX: usize = 2_000;

/// Delivers this node's share of the subscriptions until it is shut down or dropped.
#[derive(Debug)]
pub struct Dispatcher {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Dispatcher {
    /// Starts delivering on the current Tokio runtime.
    pub fn start(node: Node, policy: AddressPolicy) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self {
            stop,
            task: tokio::spawn(run(node, policy, stopped)),
        }
    }

    /// Stops receiving, and waits a few seconds for requests in flight. Call it before the node shuts down.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the webhook dispatcher failed");
        }
    }
}

async fn run(node: Node, policy: AddressPolicy, mut stopped: oneshot::Receiver<()>) {
    let sender = match Sender::new(reqwest::Client::builder(), policy) {
        Ok(sender) => sender,
        Err(error) => {
            tracing::error!(
                ?error,
                "cannot deliver webhooks: check the system's CA certificates"
            );
            return;
        }
    };
    let mut workers = Workers {
        node,
        sender,
        requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
        active: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    while tokio::time::timeout(RECONCILE_INTERVAL, &mut stopped)
        .await
        .is_err()
    {
        workers.reconcile();
    }
    workers.active.clear();
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, workers.tasks.join_all()).await;
}

struct Workers {
    node: Node,
    sender: Sender,
    requests: Arc<Semaphore>,
    /// Tells each worker whether to receive. An entry stays until its worker has ended, so that pausing and resuming cannot
    /// exceed the subscription's limit with a second worker.
    active: BTreeMap<ResourceId, watch::Sender<bool>>,
    tasks: JoinSet<()>,
}

impl Workers {
    fn reconcile(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        self.active.retain(|_, active| !active.is_closed());
        let assigned = self.node.message_queues().assigned_subscriptions().into_iter();
        let mut wanted: BTreeMap<_, _> = assigned
            .filter(|(_, subscription)| !subscription.paused)
            .map(|(queue, subscription)| (subscription.id, (queue, subscription)))
            .collect();
        for (id, active) in &self.active {
            let is_wanted = wanted.remove(id).is_some();
            active.send_if_modified(|active| std::mem::replace(active, is_wanted) != is_wanted);
        }
        for (queue, subscription) in wanted.into_values() {
            self.spawn(queue, subscription);
        }
    }

    fn spawn(&mut self, queue: Arc<Queue>, subscription: Subscription) {
        let (active, is_active) = watch::channel(true);
        self.active.insert(subscription.id, active);
        let worker = Worker {
            node: self.node.clone(),
            sender: self.sender.clone(),
            requests: Arc::clone(&self.requests),
            queue,
            subscription,
        };
        self.tasks.spawn(Arc::new(worker).run(is_active));
    }
}
