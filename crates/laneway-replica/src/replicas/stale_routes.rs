//! Rejects requests that were routed by a slot table from before a split, and so may be at the wrong
//! partition. A partition's *epoch* is the partition count after its last split. It is checked before and
//! after a request, because a split may be applied in between. This is unrelated to the cluster's fence
//! (`crate::fence`).

use laneway_core::ids::PartitionId;

use super::Replicas;
use crate::caller::{WhoseOutcome, outcome_unknown};
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::partition::PartitionHandle;

impl Replicas {
    /// Runs a request at the leader of `group`. `routed_by` is the partition count of the slot table that
    /// chose the group, or `u16::MAX` if the request applies to whichever slots the group has.
    pub async fn fenced<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        group: PartitionId,
        routed_by: u16,
        writes: bool,
        run: impl FnOnce() -> F,
    ) -> Result<T, RequestError> {
        let partition = self.partition(group);
        let split = || partition.filter(|partition| partition.gate.epoch() > routed_by);
        let _write = match partition {
            Some(partition) if !self.is_published(partition) => return Err(partition.not_taken_up()),
            Some(partition) if writes => Some(partition.begin_write(self.limits.leader_wait_ms).await?),
            _ => None,
        };
        if let Some(partition) = split() {
            return Err(wrong_partition(partition));
        }
        let result = run().await;
        match split() {
            Some(partition) if !writes => Err(wrong_partition(partition)),
            // The split did not wait for this write, because it was slow or leadership changed.
            Some(partition) if result.is_ok() => Err(outcome_unknown(
                "the partition was split during the request",
                partition,
            )),
            _ => result,
        }
    }

    /// A child serves once it is in the slot table and has the catalog changes acknowledged without it.
    fn is_published(&self, partition: &PartitionHandle) -> bool {
        if partition.gate.epoch() == 0 {
            return true;
        }
        let published = self.catalog.published.borrow();
        partition.id.0 < published.table.initial()
            || partition.id.0 < published.table.count()
                && *partition.catalog_version.borrow() >= published.catalog_version
    }
}

fn wrong_partition(partition: &PartitionHandle) -> RequestError {
    let message = format!("{partition} is being split; nothing was done: retry after a moment");
    RequestError::of(ErrorClass::Unavailable, ErrorCode::WrongPartition, message)
}
