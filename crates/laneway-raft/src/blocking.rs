//! Runs blocking file I/O off the runtime's worker threads.

use std::any::Any;
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::Duration;

use laneway_storage::vfs::Vfs;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// Only its pool of blocking threads is used. The node's own pool must stay large, because some of its tasks
/// wait for others.
static READERS: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .thread_name("reader")
        .max_blocking_threads(readers_max())
        // The allocator keeps a freed payload until the thread that read it works again or ends.
        .thread_keep_alive(Duration::from_secs(1))
        .build()
        .expect("a runtime without drivers needs nothing from the system")
});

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

/// Like [`run_blocking`], for reads of messages, which share a few threads. Each thread reserves megabytes
/// for its stack and heap, so consumers must not decide their number. `work` must not wait for another read.
#[doc(hidden)]
pub async fn read_blocking<T: Send + 'static>(
    vfs: &dyn Vfs,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, WorkLost> {
    run_on(spawn_reader, vfs, Box::new(move || Box::new(work()))).await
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
    tokio::task::spawn_blocking(work)
}

fn spawn_reader(work: Work) -> Spawned {
    READERS.spawn_blocking(work)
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
