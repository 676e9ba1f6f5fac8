//! Keeps one worker running for each active subscription that is assigned to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use laneway_node::Node;
use laneway_node::background::Task;
use laneway_node::budget::ResponseBudget;
use laneway_node::messages::consumer::Consumers;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::address::AddressPolicy;
use crate::outbound::Outbound;
use crate::worker::{Context, Worker};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// Concurrent requests of all subscriptions on one node, if the open file limit allows.
pub const REQUESTS_MAX: usize = 2_000;

/// What a dispatcher may use.
#[derive(Clone, Debug)]
pub struct Options {
    pub policy: AddressPolicy,
    /// Concurrent requests and idle connections together.
    pub requests_max: usize,
    /// Pays for messages in flight. Webhooks take at most half, so that silent receivers cannot stop other
    /// consumers.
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
    pub fn start(node: Node, options: Options) -> Self {
        let (stop, stopped) = oneshot::channel();
        let outbound = Outbound::new(&options);
        Self {
            stop,
            task: tokio::spawn(run(node, options, outbound.clone(), stopped)),
            outbound,
        }
    }

    /// Sends other requests within this dispatcher's limits, for as long as it runs.
    pub fn outbound(&self) -> Outbound {
        self.outbound.clone()
    }

    /// Stops receiving, and waits for requests in flight. After the shutdown timeout it cancels them and
    /// releases their messages. Call it before the node shuts down.
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the webhook dispatcher failed");
        }
    }
}

async fn run(node: Node, options: Options, outbound: Outbound, stopped: oneshot::Receiver<()>) {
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
    let runner = node.background().clone();
    let workers = Consumers::new(
        node.message_queues(),
        &options.budget,
        &runner,
        Task::WebhookWorker,
    );
    // They outlive a panic of the dispatcher.
    let workers = Mutex::new(workers);
    let context = Context {
        node,
        sender,
        shares: outbound.shares,
        budget: options.budget,
    };
    tokio::select! {
        biased;
        _ = stopped => {}
        () = runner.supervise(Task::Webhooks, || reconcile_forever(&context, &workers)) => {}
    }
    workers.into_inner().drain(options.shutdown_timeout).await;
}

async fn reconcile_forever(context: &Context, workers: &Mutex<Consumers<Worker>>) {
    let mut workers = workers.lock().await;
    loop {
        context.node.background().tick(RECONCILE_INTERVAL).await;
        reconcile(context, &mut workers);
    }
}

fn reconcile(context: &Context, workers: &mut Consumers<Worker>) {
    workers.reap();
    context.shares.expire(Instant::now());
    let messages = context.node.message_queues();
    let assigned = messages.assigned_subscriptions();
    let ids: BTreeSet<_> = assigned.iter().map(|(_, subscription)| subscription.id).collect();
    // A worker that cannot deliver reports only once, so its status must outlast a brief loss of the
    // assignment.
    messages
        .deliveries()
        .statuses()
        .retain(|id, _| ids.contains(id) || workers.contains(*id));
    let mut wanted: BTreeMap<_, _> = assigned
        .into_iter()
        .filter(|(_, subscription)| !subscription.paused)
        .map(|(queue, subscription)| (subscription.id, (queue, subscription)))
        .collect();
    let retries = messages.deliveries().take_retry_requests();
    workers.set_wanted(|id, worker| {
        if retries.contains(&id) {
            worker.retry_now();
        }
        wanted.remove(&id).is_some()
    });
    for (id, (queue, subscription)) in wanted {
        let worker = Worker::new(context.clone(), queue.clone(), subscription);
        workers.start(id, &queue, worker.options(), worker);
    }
}
