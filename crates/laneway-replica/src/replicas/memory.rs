//! Reports the replicas' use of memory, and takes followers' reports that theirs is full.

use laneway_core::ids::PartitionId;
use laneway_core::internal::BytesByKind;

use super::Replicas;
use crate::driver::Handle;
use crate::memory::MemoryAccount;

#[doc(hidden)]
impl Replicas {
    pub fn memory(&self) -> &MemoryAccount {
        &self.context.memory
    }

    /// The memory of this node's partitions.
    pub fn partition_bytes(&self) -> BytesByKind {
        let mut sums = BytesByKind::default();
        for partition in self.partitions() {
            let bytes = *partition.memory.lock();
            for (sum, bytes) in sums.iter_mut().zip(bytes) {
                *sum += bytes;
            }
        }
        sums
    }

    /// Makes the group reject new data for a short time, because its replica on `node` has no memory for it.
    /// If that node `is_overfull`, the group also rejects the rows that a transaction with acks would add.
    pub fn note_full_replica(&self, group: PartitionId, node: u16, is_overfull: bool) {
        let link = if group == PartitionId::CATALOG {
            &self.catalog.common().link
        } else if let Some(partition) = self.partition(group) {
            &partition.common().link
        } else {
            return;
        };
        link.full_replica.note(node);
        if is_overfull {
            link.overfull_replica.note(node);
        }
    }
}
