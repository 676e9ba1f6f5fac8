//! Tasks that consist of one round, which the runner repeats where the task belongs.
//!
//! A change of leadership never cancels a round, because it may hold a prepared transaction.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use laneway_raft::Leadership;
use laneway_replica::Replicas;
use laneway_replica::partition::PartitionHandle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::backoff::Backoff;
use super::{Runner, Task};
use crate::api::RequestError;

const ERROR_PAUSE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

type Round<'a> = BoxFuture<'a, Result<Next, RequestError>>;

/// When to run the next round.
pub(crate) struct Next {
    wait: BoxFuture<'static, ()>,
    error: Option<RequestError>,
}

impl Next {
    pub(crate) fn after(pause: Duration) -> Self {
        Self::when(sleep(pause))
    }

    /// Subscribe to `signal` before reading what it announces, so that no change is missed.
    pub(crate) fn on_change<T: Send + Sync + 'static>(mut signal: watch::Receiver<T>) -> Self {
        Self::when(async move { signal.changed().await })
    }

    /// Limits the wait.
    pub(crate) fn or_after(self, limit: Duration) -> Self {
        Self::when(timeout(limit, self.wait)).despite(self.error)
    }

    /// Counts the round as failed, but without a backoff, so that one queue's failure slows no other.
    pub(crate) fn despite(self, error: Option<RequestError>) -> Self {
        Self { error, ..self }
    }

    pub(crate) fn when(wait: impl Future + Send + 'static) -> Self {
        Self {
            wait: Box::pin(wait.map(drop)),
            error: None,
        }
    }
}

impl Runner {
    /// Repeats `round` for each partition while this node leads it.
    pub(crate) fn on_partition_leaders<C: Clone + Send + Sync + 'static>(
        &self,
        task: Task,
        replicas: &Replicas,
        context: &C,
        round: for<'a> fn(&'a C, &'a PartitionHandle) -> Round<'a>,
    ) {
        let run = move |(runner, context): (Self, C), partition: Arc<PartitionHandle>| {
            let leadership = Some(partition.leadership.subscribe());
            runner.repeat::<_, ()>(task, leadership, (context, partition, round), |all, _| {
                let (context, partition, round) = all;
                round(context, partition)
            })
        };
        self.spawn_per_partition(task, replicas, &(self.clone(), context.clone()), run);
    }

    /// Repeats `round` while this node leads the catalog. Its state `S` is reset whenever it does not.
    pub(crate) fn on_catalog_leader<C: Clone + Send + Sync + 'static, S: Default + Send + 'static>(
        &self,
        task: Task,
        replicas: &Replicas,
        context: &C,
        round: for<'a> fn(&'a C, &'a mut S) -> Round<'a>,
    ) {
        let leadership = replicas.catalog.leadership.subscribe();
        self.spawn_rounds(task, Some(leadership), context, round);
    }

    /// Repeats `round` whatever this node leads.
    pub(crate) fn on_every_node<C: Clone + Send + Sync + 'static, S: Default + Send + 'static>(
        &self,
        task: Task,
        context: &C,
        round: for<'a> fn(&'a C, &'a mut S) -> Round<'a>,
    ) {
        self.spawn_rounds(task, None, context, round);
    }

    pub(super) fn spawn_rounds<C: Clone + Send + Sync + 'static, S: Default + Send + 'static>(
        &self,
        task: Task,
        leadership: Option<watch::Receiver<Leadership>>,
        context: &C,
        round: for<'a> fn(&'a C, &'a mut S) -> Round<'a>,
    ) {
        let runner = self.clone();
        self.spawn(task, context, move |context| {
            runner.clone().repeat(task, leadership.clone(), context, round)
        });
    }

    async fn repeat<C, S: Default>(
        self,
        task: Task,
        mut leadership: Option<watch::Receiver<Leadership>>,
        context: C,
        round: for<'a> fn(&'a C, &'a mut S) -> Round<'a>,
    ) {
        let (mut state, mut backoff) = (S::default(), ERROR_PAUSE);
        loop {
            if let Some(mut fence) = self.fence_of(task) {
                let _ = fence.wait_for(Option::is_none).await;
            }
            if let Some(leadership) = leadership.as_mut().filter(|now| !now.borrow().is_self) {
                (state, backoff) = (S::default(), ERROR_PAUSE);
                if leadership.wait_for(|now| now.is_self).await.is_err() {
                    return;
                }
            }
            #[cfg(any(test, feature = "test-util"))]
            self.panic_if_injected(task);
            let next = match round(&context, &mut state).await {
                Ok(next) => {
                    backoff = ERROR_PAUSE;
                    next
                }
                Err(error) => Next::after(backoff.next_pause()).despite(Some(error)),
            };
            // A round that outlives its leadership is expected to fail.
            if next.error.is_none() || leadership.as_ref().is_none_or(|now| now.borrow().is_self) {
                self.record(task, next.error.map_or(Ok(()), Err));
            }
            next.wait.await;
        }
    }
}

#[cfg(any(test, feature = "test-util"))]
impl Runner {
    /// Makes one more round of `task` panic.
    pub fn inject_panic(&self, task: Task) {
        self.state.lock().injected_panics.push(task);
    }

    fn panic_if_injected(&self, task: Task) {
        let mut state = self.state.lock();
        if let Some(at) = state.injected_panics.iter().position(|other| *other == task) {
            state.injected_panics.remove(at);
            panic!("a test made {} panic", task.name());
        }
    }
}
