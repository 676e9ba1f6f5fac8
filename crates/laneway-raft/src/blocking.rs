//! Work that waits for files, kept off the threads that everybody else waits for.

use std::any::Any;

use laneway_storage::vfs::Vfs;
use tokio::task::JoinHandle;

/// Blocking work ended without a result: it panicked, or the runtime is going down.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("work on files did not end: {reason}")]
pub struct WorkLost {
    /// What became of it.
    pub reason: String,
}

/// Runs `work`, which uses only the files of `vfs`: on a thread of its own if they can make it wait, else at once, so that a
/// simulation has one order of events.
///
/// Errors: [`WorkLost`]. Cancel safety: work that has begun goes on when the future is dropped.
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

/// Erased, because Tokio compiles its task code again for each type of closure.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

#[expect(clippy::disallowed_methods, reason = "this is the one place")]
fn spawn(work: Work) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(work)
}
