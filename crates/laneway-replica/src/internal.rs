//! Items that only Laneway's other crates use. They may change in any release.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;

use crate::error::ErrorClass;
pub use crate::fence::Fence;
pub use crate::hold::{Hold, Shipped};
pub use crate::level::{ClusterLevel, decode_level, stored_level};
pub use crate::load::{Count, Work};
pub use crate::retention_notes::{RetentionNote, RetentionNotes};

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

/// Lets a simulation or a test provoke what is rare in a real pipeline.
pub trait PipelineFaults: fmt::Debug + Send + Sync {
    /// Whether partitions fill their pipelines whatever the commit time.
    fn is_eager(&self) -> bool;

    /// Called for each entry that a group proposes behind `in_flight` others. `Some` keeps the entry out of
    /// the log, as if Raft had rejected it. The leader learns of that only when the future ends.
    fn reject(&self, group: PartitionId, in_flight: usize) -> Option<BoxFuture<'static, ()>>;

    /// Whether leaders make every lane and job dormant that can be, many times a second.
    fn packs_lanes_eagerly(&self) -> bool {
        false
    }

    /// A delay between a snapshot's checkpoint and the export of its payloads, while entries are applied.
    fn export_delay(&self) -> Option<Duration> {
        None
    }
}
