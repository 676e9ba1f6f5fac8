//! Discards the log of a replica that moved to another node.

use laneway_core::ids::PartitionId;

use super::queue::Op;
use super::{Done, Wal};

impl Wal {
    /// Forgets everything about `partition` except its vote, so that its log can start again at index 0. Durable once `done`
    /// is told `Ok`. Nobody else may use this partition's log meanwhile.
    pub fn reset(&self, partition: PartitionId, done: Done) {
        let shared = &self.handle.shared;
        shared.enqueue(done, |queue, log| {
            queue.committed.remove(&partition);
            shared.small(|small| small.entry(partition).or_default().committed = None);
            Ok(Op::Reset {
                partition,
                unneeded: log.reset(partition),
            })
        });
    }
}
