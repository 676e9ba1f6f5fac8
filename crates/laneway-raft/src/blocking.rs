//! Runs blocking file I/O off the runtime's worker threads, in three pools of fixed size.
//!
//! Each thread reserves megabytes, so callers must not decide their number. Their reads have two pools of
//! their own, and so never delay the node's own work. The WAL uses none of the pools.

use std::any::Any;
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::Duration;

use laneway_storage::vfs::Vfs;
use laneway_storage::{release_free_pages, release_if_asked};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

static READERS: LazyLock<Runtime> = LazyLock::new(|| pool("reader", readers_max()));
static SCANNERS: LazyLock<Runtime> = LazyLock::new(|| pool("scanner", readers_max() / 2));

/// An idle thread ends after this time, because the allocator keeps its freed payloads until then.
pub const IDLE_THREAD_MAX: Duration = Duration::from_millis(250);

/// Blocking work ended without a result: it panicked, or the runtime is shutting down.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("work on files did not end: {reason}")]
pub struct WorkLost {
    pub reason: String,
}

/// Runs `work`, which must use only the files of `vfs`, on a blocking thread. If `vfs` never blocks, it runs
/// inline, which keeps a simulation deterministic. Cancel safety: work that has started keeps running.
pub async fn run_blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkLost> {
    run_on(spawn, vfs, Box::new(move || Box::new(work()))).await
}

/// Like [`run_blocking`], for a short read that a request starts. `work` must not wait for other work.
pub async fn read_blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkLost> {
    run_on(spawn_reader, vfs, Box::new(move || Box::new(work()))).await
}

/// Like [`read_blocking`], for reports, searches and backups, which must not delay consumers.
pub async fn scan_blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkLost> {
    run_on(spawn_scanner, vfs, Box::new(move || Box::new(work()))).await
}

async fn run_on<T: 'static>(spawn: fn(Work) -> Spawned, vfs: &dyn Vfs, work: Work) -> Result<T, WorkLost> {
    let output = if vfs.blocks() {
        spawn(work).await.map_err(|error| WorkLost {
            reason: error.to_string(),
        })?
    } else {
        work()
    };
    Ok(*output.downcast().expect("the work returns a `T`"))
}

/// Type-erased, because Tokio compiles its task code again for each type of closure.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;
type Spawned = JoinHandle<Box<dyn Any + Send>>;

#[expect(clippy::disallowed_methods, reason = "this is the one place")]
fn spawn(work: Work) -> Spawned {
    tokio::task::spawn_blocking(after(release_if_asked, work))
}

fn spawn_reader(work: Work) -> Spawned {
    READERS.spawn_blocking(after(release_if_asked, work))
}

/// A scan is long enough to pay for returning the memory of the one before it.
fn spawn_scanner(work: Work) -> Spawned {
    SCANNERS.spawn_blocking(after(release_free_pages, work))
}

fn after(release: fn(), work: Work) -> impl FnOnce() -> Box<dyn Any + Send> + Send {
    move || {
        release();
        work()
    }
}

/// Only the runtime's blocking threads are used.
fn pool(name: &str, threads: usize) -> Runtime {
    Builder::new_current_thread()
        .thread_name(name)
        .max_blocking_threads(threads)
        .thread_keep_alive(IDLE_THREAD_MAX)
        .build()
        .expect("a runtime without drivers needs nothing from the system")
}

fn readers_max() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (2 * cores).clamp(8, 64)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use futures_util::FutureExt;
    use laneway_storage::vfs::RealVfs;

    use super::*;

    #[tokio::test]
    async fn waiting_reads_share_a_few_threads_and_hold_up_no_other_work() {
        let (disk, mut reads) = (Arc::new(OnceLock::new()), Vec::new());
        for _ in 0..2 * readers_max() {
            let disk = Arc::clone(&disk);
            let mut read = Box::pin(read_blocking(&RealVfs, move || {
                disk.wait();
                std::thread::current().id()
            }));
            assert!(read.as_mut().now_or_never().is_none());
            reads.push(read);
        }
        scan_blocking(&RealVfs, || ()).await.unwrap();
        run_blocking(&RealVfs, move || disk.set(()).unwrap())
            .await
            .unwrap();
        let mut threads = Vec::new();
        for read in reads {
            let thread = read.await.unwrap();
            threads.retain(|other| *other != thread);
            threads.push(thread);
        }
        assert!(threads.len() <= readers_max(), "{threads:?}");
    }
}
