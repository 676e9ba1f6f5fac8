//! The replicas' memory account.

use laneway_core::ids::PartitionId;

use super::Replicas;
use crate::driver::Handle;
use crate::memory::MemoryAccount;

#[doc(hidden)]
impl Replicas {
    pub fn memory(&self) -> &MemoryAccount {
        &self.context.memory
    }

    /// Makes the group reject new data for a short time, because its replica on `node` has no memory for it.
    pub fn note_full_replica(&self, group: PartitionId, node: u16) {
        if group == PartitionId::CATALOG {
            self.catalog.common().link.full_replica.note(node);
        } else if let Some(partition) = self.partition(group) {
            partition.common().link.full_replica.note(node);
        }
    }
}
