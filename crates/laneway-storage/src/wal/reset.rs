//! Discards one partition's entries from the shared WAL, after its replica moved to another node. The vote
//! stays, so that a replica that returns cannot vote twice in a term.

use laneway_core::ids::PartitionId;

use super::queue::Op;
use super::{Done, Wal};

impl Wal {
    /// Forgets everything about `partition` except its vote, so that its log can start again at index 0. This
    /// is durable when `done` gets `Ok`. Nobody else may use the partition's log meanwhile.
    pub fn reset(&self, partition: PartitionId, done: Done) {
        let shared = &self.handle.shared;
        shared.enqueue(done, |queue, log| {
            queue.committed.remove(&partition);
            shared.latest(|latest| latest.entry(partition).or_default().committed = None);
            Ok(Op::Reset {
                partition,
                unneeded: log.reset(partition),
            })
        });
    }
}
