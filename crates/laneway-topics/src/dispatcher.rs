//! Runs a worker for each inbox and backlog that has messages. An empty one costs no task and no long poll.

use std::sync::Arc;
use std::time::Duration;

use laneway_node::background::Task;
use laneway_node::messages::consumer::Consumers;
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::task::JoinSet;

use crate::directory::TABLE;
use crate::topics::Topics;
use crate::worker::Worker;

/// How often the node's own replicas are checked for messages.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Batches that a node retries at one time from the backlogs of queues.
const RETRIES_MAX: usize = 32;

/// Delivers published messages from this node until it is shut down or dropped.
#[derive(Debug)]
pub struct Dispatcher {
    /// Takes the limit of a shutdown.
    stop: oneshot::Sender<Duration>,
    /// One task, which ends when this is dropped.
    task: JoinSet<()>,
}

impl Dispatcher {
    /// Starts on the current Tokio runtime.
    pub fn start(topics: Topics) -> Self {
        let (stop, stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(run(topics, stopped));
        Self { stop, task }
    }

    /// Finishes the batches in progress, and releases what is left of them after `limit`. Call it before the
    /// node shuts down.
    pub async fn shutdown(mut self, limit: Duration) {
        let _ = self.stop.send(limit);
        self.task.join_next().await;
    }
}

async fn run(topics: Topics, stopped: oneshot::Receiver<Duration>) {
    let runner = topics.0.node.background();
    let workers = Consumers::new(
        topics.messages(),
        &topics.0.options.budget,
        runner,
        Task::TopicWorker,
    );
    // These outlive a panic of the dispatcher.
    let workers = Mutex::new(workers);
    let retries = Arc::new(Semaphore::new(RETRIES_MAX));
    let limit = tokio::select! {
        limit = stopped => limit.ok(),
        () = runner.supervise(Task::Topics, || start_workers(&topics, &workers, &retries)) => None,
        () = runner.supervise(Task::TopicCleanup, || topics.clean_up_forever()) => None,
    };
    if let Some(limit) = limit {
        workers.into_inner().drain(limit).await;
    }
}

async fn start_workers(topics: &Topics, workers: &Mutex<Consumers<Worker>>, retries: &Arc<Semaphore>) {
    let messages = topics.messages();
    let mut workers = workers.lock().await;
    let (mut queues, mut version) = (Vec::new(), None);
    loop {
        topics.0.node.background().tick(POLL_INTERVAL).await;
        if topics.0.registry.revision(TABLE) == 0 {
            continue;
        }
        // Rows that other nodes wrote must be charged here too, even if no request reads them.
        drop(topics.directory());
        let current = Some(messages.catalog_version());
        if version != current {
            (queues, version) = (topics.holding_queues(), current);
        }
        workers.reap();
        for queue in &queues {
            if !workers.contains(queue.id)
                && messages.has_ready(queue)
                && let Some(worker) = Worker::new(topics, queue, retries)
            {
                workers.start(queue.id, queue, worker.options(), worker);
            }
        }
    }
}
