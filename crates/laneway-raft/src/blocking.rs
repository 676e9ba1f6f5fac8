//! Runs blocking file I/O off the runtime's worker threads.

use std::any::Any;

use laneway_storage::vfs::Vfs;
use tokio::task::JoinHandle;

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
    let work: Work = Box::new(move || Box::new(work()));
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

#[expect(clippy::disallowed_methods, reason = "this is the one place")]
fn spawn(work: Work) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(work)
}
