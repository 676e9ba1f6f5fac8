//! What the background tasks of this crate need from the runner that supervises them.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::error::ErrorClass;

/// The background tasks of [`crate::Replicas`].
#[derive(Clone, Copy, Debug)]
pub enum ReplicaTask {
    CatalogPropagation,
    NewPartitions,
    Tombstones,
    CatalogExpiry,
}

/// Makes a task's future. It is called again after a panic.
pub type StartTask<'a> = Box<dyn FnMut() -> BoxFuture<'a, ()> + Send + 'a>;

/// Lets the node's runner supervise the tasks of this crate.
pub trait Supervise: Send + Sync {
    fn run(&self, task: ReplicaTask, start: StartTask<'static>) -> BoxFuture<'static, ()>;
}

/// Counts an error of one background task.
pub type ErrorSink = Box<dyn Fn(&dyn fmt::Display) + Send + Sync>;

tokio::task_local! {
    /// Set by the node's runner around each task, so that a task needs no handle to report its errors.
    pub static TASK_ERRORS: ErrorSink;
}

/// Counts and logs an error of the background task that calls this. Outside such a task it only logs.
pub fn report_error(error: impl fmt::Display) {
    if TASK_ERRORS.try_with(|sink| sink(&error)).is_err() {
        tracing::debug!(%error, "an operation failed");
    }
}

/// [`report_error`] for a failed request. A healthy cluster also rejects requests, as during an election, at
/// a quota or for a deleted queue. Those are only logged.
pub fn report_request_error(class: ErrorClass, error: impl fmt::Display) {
    match class {
        ErrorClass::Internal | ErrorClass::StorageFull | ErrorClass::OutcomeUnknown => report_error(error),
        _ => tracing::debug!(%error, "a request of a background task was rejected"),
    }
}
