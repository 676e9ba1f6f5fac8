//! Reports the replicas' use of memory, and takes followers' reports that theirs is full.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use laneway_core::ids::{PartitionId, QueueId};

use super::Replicas;
use crate::driver::Handle;
use crate::memory::MemoryAccount;
use crate::memory::policy::{Fullness, Report};
use crate::partition::PartitionHandle;

impl Replicas {
    pub fn memory(&self) -> &MemoryAccount {
        &self.context.memory
    }

    pub fn fullness(&self, partition: &PartitionHandle) -> Fullness {
        let follower = partition.common().link.full_replica.report();
        self.memory().fullness(follower)
    }

    /// The queues that deliver only retries in a partition that this node leads.
    pub fn retry_only_queues(&self) -> BTreeSet<QueueId> {
        let mut queues = BTreeSet::new();
        for partition in self.partitions() {
            if self.leads(partition.id) {
                queues.extend(partition.retry_only.lock().iter());
            }
        }
        queues
    }

    pub fn dormant_jobs(&self) -> u64 {
        let partitions = self.partitions().into_iter();
        partitions.map(|it| it.dormant_jobs.load(Ordering::Relaxed)).sum()
    }

    pub fn dormant_lanes(&self) -> u64 {
        let partitions = self.partitions().into_iter();
        partitions
            .map(|it| it.dormant_lanes.load(Ordering::Relaxed))
            .sum()
    }

    /// Makes the group reject new data for a short time, because its replica on `node` has no memory for it.
    /// `excess_percent` is that node's [`Fullness::excess_percent`].
    pub fn note_full_replica(&self, group: PartitionId, node: u16, excess_percent: u64) {
        let link = if group == PartitionId::CATALOG {
            &self.catalog.common().link
        } else if let Some(partition) = self.partition(group) {
            &partition.common().link
        } else {
            return;
        };
        link.full_replica.note(Report {
            node,
            excess_percent,
            filling: self.memory().filling_bytes(),
        });
    }
}
