//! Keeps one worker running for each active subscription that is assigned to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use laneway_node::Node;
use laneway_node::budget::ResponseBudget;
use laneway_node::messages::{Queue, ResourceId, Subscription};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

use crate::address::AddressPolicy;
use crate::outbound::Outbound;
use crate::worker::{Context, Worker};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a shutdown waits for the messages of cancelled requests to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Concurrent requests of all subscriptions on one node, if the open file limit allows.
pub const REQUESTS_MAX: usize = 2_000;

/// What a dispatcher may use.
#[derive(Clone, Debug)]
pub struct Options {
    pub policy: AddressPolicy,
    /// Concurrent requests and idle connections together.
    pub requests_max: usize,
    /// Pays for messages in flight. Webhooks take at most half, so that silent receivers cannot stop other consumers.
    pub budget: ResponseBudget,
    /// How long a shutdown waits for responses.
    pub shutdown_timeout: Duration,
}

impl Options {
    pub fn new(policy: AddressPolicy) -> Self {
        Self {
            policy,
            requests_max: REQUESTS_MAX,
            budget: ResponseBudget::new(256 * 1024 * 1024),
            shutdown_timeout: Duration::from_secs(10),
        }
    }
}

/// Delivers this node's share of the subscriptions until it is shut down or dropped.
#[derive(Debug)]
pub struct Dispatcher {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    outbound: Outbound,
}

impl Dispatcher {
    /// Starts delivering on the current Tokio runtime.
    pub fn start(node: Node, policy: AddressPolicy) -> Self {
        Self::start_with(node, Options::new(policy))
    }

    #[doc(hidden)]
    pub fn start_with(node: Node, options: Options) -> Self {
        let (stop, stopped) = oneshot::channel();
        let outbound = Outbound::new(&options);
        Self {
            stop,
            task: tokio::spawn(run(node, options, outbound.clone(), stopped)),
            outbound,
        }
    }

    /// Sends other requests within this dispatcher's limits, for as long as it runs.
    #[doc(hidden)]
    pub fn outbound(&self) -> Outbound {
        self.outbound.clone()
    }

    /// Stops receiving, and waits for requests in flight. After the shutdown timeout it cancels them and releases their
    /// messages. Call it before the node shuts down.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the webhook dispatcher failed");
        }
    }
}

async fn run(node: Node, options: Options, outbound: Outbound, mut stopped: oneshot::Receiver<()>) {
    let sender = match outbound.sender() {
        Ok(sender) => sender.clone(),
        Err(error) => {
            tracing::error!(
                ?error,
                "cannot deliver webhooks: check the system's CA certificates"
            );
            return;
        }
    };
    let (cancel, cancelled) = watch::channel(false);
    let mut workers = Workers {
        context: Context {
            node,
            sender,
            shares: outbound.shares,
            budget: options.budget,
            cancelled,
        },
        active: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    while timeout(RECONCILE_INTERVAL, &mut stopped).await.is_err() {
        workers.reconcile();
    }
    workers.active.clear();
    let mut finished = std::pin::pin!(workers.tasks.join_all());
    if timeout(options.shutdown_timeout, &mut finished).await.is_err() {
        cancel.send_replace(true);
        let _ = timeout(RELEASE_TIMEOUT, finished).await;
    }
}

struct Workers {
    context: Context,
    /// Tells each worker whether to receive. An entry stays until its worker has ended, so that pausing and resuming cannot
    /// exceed the subscription's limit with a second worker.
    active: BTreeMap<ResourceId, (watch::Sender<bool>, Arc<Worker>)>,
    tasks: JoinSet<()>,
}

impl Workers {
    fn reconcile(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        self.active.retain(|_, (active, _)| !active.is_closed());
        self.context.shares.expire(Instant::now());
        let messages = self.context.node.message_queues();
        let assigned = messages.assigned_subscriptions();
        let ids: BTreeSet<_> = assigned.iter().map(|(_, subscription)| subscription.id).collect();
        // A worker that cannot deliver reports only once, so its status must outlast a brief loss of the assignment.
        let is_kept = |id: &ResourceId| ids.contains(id) || self.active.contains_key(id);
        messages.deliveries().statuses().retain(|id, _| is_kept(id));
        let mut wanted: BTreeMap<_, _> = assigned
            .into_iter()
            .filter(|(_, subscription)| !subscription.paused)
            .map(|(queue, subscription)| (subscription.id, (queue, subscription)))
            .collect();
        let retries = messages.deliveries().take_retry_requests();
        for (id, (active, worker)) in &self.active {
            if retries.contains(id) {
                worker.retry_now();
            }
            let is_wanted = wanted.remove(id).is_some();
            active.send_if_modified(|active| std::mem::replace(active, is_wanted) != is_wanted);
        }
        for (queue, subscription) in wanted.into_values() {
            self.spawn(queue, subscription);
        }
    }

    fn spawn(&mut self, queue: Arc<Queue>, subscription: Subscription) {
        let (active, is_active) = watch::channel(true);
        let id = subscription.id;
        let worker = Arc::new(Worker::new(self.context.clone(), queue, subscription));
        self.active.insert(id, (active, Arc::clone(&worker)));
        self.tasks.spawn(worker.run(is_active));
    }
}
