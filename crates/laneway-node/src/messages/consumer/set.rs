//! Starting, pausing and draining the consumers of one dispatcher.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::run::{Consumer, Phase};
use super::{Handler, Options};
use crate::budget::ResponseBudget;
use crate::messages::{Messages, Queue, QueueRef, ResourceId};

/// How long a drain waits for the messages of cancelled tasks to be released.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// At most one consumer for each id. Dropping it aborts them, and leaves their messages to the visibility timeout.
#[derive(Debug)]
pub struct Consumers<H> {
    messages: Messages,
    budget: ResponseBudget,
    tasks: JoinSet<()>,
    /// An entry stays until its consumer has ended, so that pausing and resuming cannot exceed `tasks_max`.
    running: BTreeMap<ResourceId, (watch::Sender<Phase>, Arc<H>)>,
}

impl<H: Handler> Consumers<H> {
    /// `budget` pays for the messages that they receive.
    pub fn new(messages: &Messages, budget: &ResponseBudget) -> Self {
        Self {
            messages: messages.clone(),
            budget: budget.clone(),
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
            queue: QueueRef::from(queue),
            name: queue.name.clone(),
            options,
            phase: observed,
        });
        let handler = Arc::new(handler);
        self.tasks.spawn(consumer.run(Arc::clone(&handler)));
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
