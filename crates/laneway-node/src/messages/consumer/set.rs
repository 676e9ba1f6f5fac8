//! Starting, pausing and draining the consumers of one dispatcher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, OptionFuture};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::run::{Consumer, Phase};
use super::{Handler, Options};
use crate::background::{Runner, Task};
use crate::budget::ResponseBudget;
use crate::messages::{Messages, Queue, QueueRef, ResourceId};

/// How long a drain waits for the messages of cancelled tasks to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// At most one consumer for each id. Dropping it aborts them, and leaves their messages to the visibility
/// timeout.
#[derive(Debug)]
pub struct Consumers<H> {
    messages: Messages,
    budget: ResponseBudget,
    runner: Runner,
    kind: Task,
    tasks: JoinSet<()>,
    /// An entry stays until its consumer has ended, so that pausing and resuming cannot exceed `tasks_max`.
    running: BTreeMap<ResourceId, (watch::Sender<Phase>, Arc<H>)>,
}

impl<H: Handler> Consumers<H> {
    /// `budget` pays for the messages that they receive. `runner` counts their failures under `kind`.
    pub fn new(messages: &Messages, budget: &ResponseBudget, runner: &Runner, kind: Task) -> Self {
        Self {
            messages: messages.clone(),
            budget: budget.clone(),
            runner: runner.clone(),
            kind,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
        }
    }

    /// Forgets the consumers that have ended or panicked, so that they can be started again.
    pub fn reap(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        self.running.retain(|_, (phase, _)| !phase.is_closed());
    }

    pub fn contains(&self, id: ResourceId) -> bool {
        self.running.contains_key(&id)
    }

    /// Starts a consumer of `queue` on the current Tokio runtime. There must be none with this id.
    pub fn start(&mut self, id: ResourceId, queue: &Queue, options: Options, handler: H) {
        let (phase, observed) = watch::channel(Phase::Running);
        let consumer = Arc::new(Consumer {
            messages: self.messages.clone(),
            budget: self.budget.clone(),
            runner: self.runner.clone(),
            kind: self.kind,
            queue: QueueRef::from(queue),
            name: queue.name.clone(),
            options,
            phase: observed,
        });
        let handler = Arc::new(handler);
        // It runs once. A panic may leave the handler in any state, so the dispatcher starts a new one.
        let mut run = Some(consumer.run(Arc::clone(&handler)));
        let once = move || OptionFuture::from(run.take()).map(drop);
        self.tasks.spawn(self.runner.supervise(self.kind, once));
        self.running.insert(id, (phase, handler));
    }

    /// Resumes the consumers that are wanted. The others stop receiving, and end with their last task.
    pub fn set_wanted(&self, mut is_wanted: impl FnMut(ResourceId, &H) -> bool) {
        for (id, (phase, handler)) in &self.running {
            let next = if is_wanted(*id, handler) {
                Phase::Running
            } else {
                Phase::Stopping
            };
            phase.send_if_modified(|now| std::mem::replace(now, next) != next);
        }
    }

    /// Stops receiving, and waits for the tasks. After `limit` it cancels them and releases their messages.
    pub async fn drain(mut self, limit: Duration) {
        for (next, limit) in [(Phase::Stopping, limit), (Phase::Cancelled, RELEASE_TIMEOUT)] {
            for (phase, _) in self.running.values() {
                phase.send_replace(next);
            }
            let ended = async { while self.tasks.join_next().await.is_some() {} };
            let _ = timeout(limit, ended).await;
        }
    }
}
