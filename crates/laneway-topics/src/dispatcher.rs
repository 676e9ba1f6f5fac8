//! Runs a worker for each inbox and backlog that has messages. An empty one costs no task and no long poll.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_node::messages::SettleAction;
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::directory::TABLE;
use crate::topics::Topics;
use crate::worker::Worker;

/// How often the node's own replicas are checked for messages.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a shutdown waits for the messages of cancelled batches to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Batches that a node retries at one time from the backlogs of queues.
const RETRIES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Running,
    /// No new batch is received.
    Stopping,
    /// Batches in progress are given up.
    Cancelled,
}

/// What becomes of a batch.
pub(crate) struct Outcome {
    /// One for each message.
    pub(crate) actions: Vec<SettleAction>,
    /// The next batch would fail too, so the worker pauses.
    pub(crate) is_stalled: bool,
}

impl Outcome {
    pub(crate) fn stalled(messages: usize) -> Self {
        Self {
            actions: vec![SettleAction::Release; messages],
            is_stalled: true,
        }
    }
}

/// Delivers published messages from this node until it is shut down or dropped.
#[derive(Debug)]
pub struct Dispatcher {
    phase: watch::Sender<Phase>,
    task: JoinHandle<()>,
}

impl Dispatcher {
    /// Starts on the current Tokio runtime.
    pub fn start(topics: Topics) -> Self {
        let (phase, observed) = watch::channel(Phase::Running);
        Self {
            phase,
            task: tokio::spawn(run(topics, observed)),
        }
    }

    /// Finishes the batches in progress, and releases what is left of them after `limit`. Call it before the node shuts down.
    pub async fn shutdown(mut self, limit: Duration) {
        self.phase.send_replace(Phase::Stopping);
        if timeout(limit, &mut self.task).await.is_err() {
            self.phase.send_replace(Phase::Cancelled);
            let _ = timeout(RELEASE_TIMEOUT, &mut self.task).await;
        }
    }
}

impl Drop for Dispatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Resolves once `phase` is reached, or the dispatcher is gone.
pub(crate) async fn reached(observed: &watch::Receiver<Phase>, phase: Phase) {
    let _ = observed.clone().wait_for(|now| *now >= phase).await;
}

async fn run(topics: Topics, phase: watch::Receiver<Phase>) {
    let mut tasks = JoinSet::new();
    tokio::select! {
        () = reached(&phase, Phase::Stopping) => {}
        () = start_workers(&topics, &phase, &mut tasks) => {}
        () = Box::pin(topics.clean_up_forever()) => {}
    }
    while tasks.join_next().await.is_some() {}
}

async fn start_workers(topics: &Topics, phase: &watch::Receiver<Phase>, tasks: &mut JoinSet<()>) {
    let (messages, retries) = (topics.messages(), Arc::new(Semaphore::new(RETRIES_MAX)));
    let (mut queues, mut version) = (Vec::new(), None);
    let mut running: BTreeMap<_, AbortHandle> = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        if topics.0.registry.revision(TABLE) == 0 {
            continue;
        }
        // Rows that other nodes wrote must be charged here too, even if no request reads them.
        drop(topics.directory());
        let current = Some(messages.catalog_version());
        if version != current {
            (queues, version) = (topics.holding_queues(), current);
        }
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        for queue in &queues {
            if !running.contains_key(&queue.id)
                && messages.has_ready(queue)
                && let Some(worker) = Worker::new(topics, queue, phase, &retries)
            {
                running.insert(queue.id, tasks.spawn(Arc::new(worker).run()));
            }
        }
    }
}
