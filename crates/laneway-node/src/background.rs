//! Runs background tasks: starts one again after a panic, counts its failures, and ends all at shutdown.
//!
//! [`Task`] names them. A task is either a round that the runner repeats (`rounds`), which returns its
//! errors, or a loop of its own, which passes them to [`report_error`] or [`report_request_error`].
//!
//! A panic drops what the task held, as a crash of the node would. Tasks keep their progress in replicated
//! state, and a partition's leader finishes a transaction that stays prepared.

mod backoff;
mod health;
mod rounds;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use laneway_raft::Peers;
use laneway_replica::Replicas;
use laneway_replica::clock::Clock;
use laneway_replica::fence::Fence;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::tasks::{ErrorSink, ReplicaTask, StartTask, Supervise, TASK_ERRORS};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep};

pub(crate) use self::backoff::Backoff;
use self::health::Health;
pub use self::health::TaskStats;
pub(crate) use self::rounds::Next;
pub use self::task::Task;
pub use laneway_replica::tasks::{report_error, report_request_error};

const RESTART_PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A task that ran for this long before it panicked gets the shortest pause again.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The background tasks of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Runner {
    clock: Arc<dyn Clock>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    health: BTreeMap<Task, Health>,
    spawned: Vec<JoinHandle<()>>,
    fence: Option<watch::Receiver<Option<Fence>>>,
    #[cfg(any(test, feature = "test-util"))]
    injected_panics: Vec<Task>,
}

/// The time until the next multiple of `period`. Polls that wait for it share their wake-ups, which are most
/// of what an idle node does. A multiple that is less than a quarter of `period` away is skipped.
pub(crate) fn until_tick(clock: &dyn Clock, period: Duration) -> Duration {
    let earliest = Duration::from_micros(clock.monotonic_us()) + period / 4;
    period / 4 + period - Duration::from_nanos_u128(earliest.as_nanos() % period.as_nanos())
}

impl Runner {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            state: Arc::default(),
        }
    }

    /// The pause of a loop that polls once in each `period`.
    pub fn tick(&self, period: Duration) -> Sleep {
        sleep(until_tick(&*self.clock, period))
    }

    /// While the cluster is fenced, tasks that change clients' data start no round, and their failures do not
    /// count.
    pub(crate) fn pause_while(&self, fence: watch::Receiver<Option<Fence>>) {
        self.state.lock().fence = Some(fence);
    }

    /// The fence, if it stops `task` now.
    fn fence_of(&self, task: Task) -> Option<watch::Receiver<Option<Fence>>> {
        let state = self.state.lock();
        let fence = state.fence.as_ref().filter(|_| task.changes_client_data())?;
        fence.borrow().is_some().then(|| fence.clone())
    }

    /// Runs the future that `start` makes to its end, and makes another after each panic. Spawns nothing.
    pub fn supervise<'a, F: Future<Output = ()> + Send + 'a>(
        &self,
        task: Task,
        mut start: impl FnMut() -> F + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        self.supervise_boxed(task, Box::new(move || Box::pin(start())))
    }

    fn supervise_boxed<'a>(&self, task: Task, mut start: StartTask<'a>) -> BoxFuture<'a, ()> {
        let runner = self.clone();
        Box::pin(async move {
            let mut backoff = RESTART_PAUSE;
            loop {
                let started = Instant::now();
                let run = AssertUnwindSafe(runner.count_errors(task, async { start().await }));
                if run.catch_unwind().await.is_ok() {
                    return;
                }
                if started.elapsed() >= STABLE_AFTER {
                    backoff = RESTART_PAUSE;
                }
                // The panic hook has logged the reason and the location, but does not know the task.
                if runner.state.lock().health.entry(task).or_default().panicked() {
                    tracing::error!(
                        task = task.name(),
                        "a background task panicked and will be restarted"
                    );
                }
                sleep(backoff.next_pause()).await;
            }
        })
    }

    /// Makes [`report_error`] within `future` count for `task`.
    pub(crate) fn count_errors<F: Future>(
        &self,
        task: Task,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let runner = self.clone();
        let sink: ErrorSink = Box::new(move |error| runner.record_failure(task, error));
        TASK_ERRORS.scope(sink, future)
    }

    /// Notes how one round of a task ended. Failures are warned of only once they last.
    pub fn record(&self, task: Task, result: Result<(), impl Display>) {
        match result {
            Ok(()) => {
                let now = self.clock.wall_us();
                self.state.lock().health.entry(task).or_default().succeeded(now);
            }
            Err(error) => self.record_failure(task, &error),
        }
    }

    fn record_failure(&self, task: Task, error: &dyn Display) {
        if self.fence_of(task).is_none() && self.state.lock().health.entry(task).or_default().failed() {
            tracing::warn!(task = task.name(), %error, "a background task keeps failing");
        } else {
            tracing::debug!(task = task.name(), %error, "a background task failed");
        }
    }

    /// The figures of every task, also of those that this node does not run.
    pub fn stats(&self) -> Vec<(Task, TaskStats)> {
        let state = self.state.lock();
        let stats = |task: &Task| state.health.get(task).map(|health| health.stats);
        Task::ALL
            .iter()
            .map(|task| (*task, stats(task).unwrap_or_default()))
            .collect()
    }

    /// Runs a loop until it returns or the node stops.
    pub(crate) fn spawn<C: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        task: Task,
        context: &C,
        run: impl Fn(C) -> F + Send + 'static,
    ) {
        let context = context.clone();
        self.keep(tokio::spawn(self.supervise(task, move || run(context.clone()))));
    }

    /// Runs a loop for every present and future partition, with or without a replica here.
    pub(crate) fn spawn_per_partition<C: Clone + Send + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        task: Task,
        replicas: &Replicas,
        context: &C,
        run: impl Fn(C, Arc<PartitionHandle>) -> F + Copy + Send + 'static,
    ) {
        let (runner, context) = (self.clone(), context.clone());
        self.keep(replicas.spawn_per_partition(move |partition| {
            let context = context.clone();
            runner.supervise(task, move || run(context.clone(), Arc::clone(&partition)))
        }));
    }

    /// Runs a loop for every present and future peer, until that peer is removed.
    pub(crate) fn spawn_per_peer<C: Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
        &self,
        task: Task,
        peers: &Peers,
        context: &Arc<C>,
        run: fn(Arc<C>, Peers, u16) -> F,
    ) {
        let (runner, peers, context) = (self.clone(), peers.clone(), Arc::clone(context));
        self.keep(tokio::spawn(async move {
            let start = |peer| {
                let (context, peers) = (Arc::clone(&context), peers.clone());
                runner.supervise(task, move || run(Arc::clone(&context), peers.clone(), peer))
            };
            peers.for_each_node(start).await;
        }));
    }

    /// Aborts every task that the runner has spawned.
    pub(crate) fn stop(&self) {
        let spawned = std::mem::take(&mut self.state.lock().spawned);
        spawned.iter().for_each(JoinHandle::abort);
    }

    fn keep(&self, spawned: JoinHandle<()>) {
        self.state.lock().spawned.push(spawned);
    }
}

impl Supervise for Runner {
    fn run(&self, task: ReplicaTask, start: StartTask<'static>) -> BoxFuture<'static, ()> {
        let task = match task {
            ReplicaTask::CatalogPropagation => Task::CatalogPropagation,
            ReplicaTask::NewPartitions => Task::NewPartitions,
            ReplicaTask::Tombstones => Task::Tombstones,
            ReplicaTask::CatalogExpiry => Task::CatalogExpiry,
        };
        self.supervise_boxed(task, start)
    }
}
