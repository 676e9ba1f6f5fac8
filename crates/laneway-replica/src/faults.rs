//! Faults that a simulation or a test injects into the pipeline of proposals.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;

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
