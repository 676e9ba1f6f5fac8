//! The Tokio runtime of a serving node, whose threads return their free memory after a load.

use std::collections::HashSet;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use laneway_raft::IDLE_THREAD_MAX;
use laneway_storage::{ask_threads_to_release, release_free_pages, release_if_asked};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

/// The blocking threads, besides two for each worker. Work that waits for the network or for other work
/// limits itself to fewer, so the pool cannot deadlock: 64 name lookups, 16 console views and 4 journals.
const BLOCKING_THREADS: usize = 96;

const TICK: Duration = Duration::from_millis(250);

/// A load has ended once the tasks have taken less than this share of a core for so long. The log's cache is
/// empty by then.
const QUIET_MAX: f64 = 0.25;
const QUIET_FOR: Duration = Duration::from_secs(15);

/// A worker that is not reached in this time keeps its free memory until the next load.
const REACH_TIMEOUT: Duration = Duration::from_millis(100);

/// Builds a runtime with `TOKIO_WORKER_THREADS` workers, or one for each core that the process may use.
pub fn build() -> io::Result<Runtime> {
    // Tokio would panic at a bad value.
    let workers = match std::env::var("TOKIO_WORKER_THREADS") {
        Ok(text) => text
            .parse()
            .map_err(|_| io::Error::other(format!("TOKIO_WORKER_THREADS must be 1 or more, not {text:?}")))?,
        Err(_) => std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN),
    };
    build_for(workers.get())
}

fn build_for(workers: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .enable_all()
        .worker_threads(workers)
        .max_blocking_threads(BLOCKING_THREADS + 2 * workers)
        .on_thread_park(release_if_asked)
        .thread_keep_alive(IDLE_THREAD_MAX)
        .build()
}

/// Has the workers return their free memory, once after the start and once after each load. Never returns.
pub async fn release_memory_after_loads() {
    let metrics = Handle::current().metrics();
    let busy = || -> Duration {
        (0..metrics.num_workers())
            .map(|worker| metrics.worker_total_busy_duration(worker))
            .sum()
    };
    let mut quiet = Duration::ZERO;
    loop {
        let before = busy();
        sleep(TICK).await;
        if has_load_ended(&mut quiet, busy().saturating_sub(before)) {
            release_memory().await;
            // Keeps this work from counting as a new load.
            sleep(TICK).await;
        }
    }
}

/// Has the workers return their free memory now, and other threads before their next work.
pub async fn release_memory() {
    ask_threads_to_release();
    on_each_worker(release_if_asked, REACH_TIMEOUT).await;
    // mimalloc skips the shared pages while another thread is returning them.
    release_free_pages();
}

/// Counts a tick in which the workers were `busy` for so long.
fn has_load_ended(quiet: &mut Duration, busy: Duration) -> bool {
    let before = std::mem::take(quiet);
    if busy < TICK.mul_f64(QUIET_MAX) {
        *quiet = before + TICK;
    }
    before < QUIET_FOR && *quiet >= QUIET_FOR
}

/// Tokio cannot address a worker, so this keeps tasks runnable until each worker has taken one.
async fn on_each_worker(action: fn(), timeout: Duration) {
    const TASKS_PER_WORKER: usize = 8;
    let workers = Handle::current().metrics().num_workers();
    let (reached, deadline) = (Arc::new(Mutex::new(HashSet::new())), Instant::now() + timeout);
    let mut tasks = JoinSet::new();
    for _ in 0..workers * TASKS_PER_WORKER {
        let reached = Arc::clone(&reached);
        tasks.spawn(async move {
            while reached.lock().len() < workers && Instant::now() < deadline {
                if reached.lock().insert(std::thread::current().id()) {
                    action();
                }
                yield_now().await;
            }
        });
    }
    tasks.join_all().await;
}

#[cfg(test)]
mod tests {
    use std::thread::ThreadId;

    use super::*;

    #[test]
    fn each_load_ends_once() {
        let mut quiet = Duration::ZERO;
        for (busy, ticks, ends) in [
            (0.0, 60, 1),
            (0.5, 200, 0),
            (0.1, 59, 0),
            (0.5, 1, 0),
            (0.1, 59, 0),
            (0.1, 200, 1),
        ] {
            let ended = (0..ticks).filter(|_| has_load_ended(&mut quiet, TICK.mul_f64(busy)));
            assert_eq!(ended.count(), ends);
        }
    }

    #[test]
    fn each_worker_is_reached_once() {
        static THREADS: Mutex<Vec<ThreadId>> = Mutex::new(Vec::new());
        let record = || THREADS.lock().push(std::thread::current().id());
        for workers in [1, 2, 8] {
            let runtime = build_for(workers).unwrap();
            let task = runtime.spawn(on_each_worker(record, Duration::from_secs(100)));
            runtime.block_on(task).unwrap();
            let threads = std::mem::take(&mut *THREADS.lock());
            let distinct: HashSet<_> = threads.iter().collect();
            assert_eq!((threads.len(), distinct.len()), (workers, workers));
        }
    }
}
