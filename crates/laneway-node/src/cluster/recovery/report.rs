//! What a recovery did, or would do, and what may be lost.

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::time::WallTime;

use super::plan::Plan;
use super::survivors::Survivors;

/// See [`crate::Node::recover_cluster`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The groups that lost their quorum: the partitions in order, then the catalog.
    pub groups: Vec<RecoveredGroup>,
    pub healthy_groups: usize,
    /// At most so many changes of queues and groups that partitions have seen are missing from the catalog.
    pub catalog_changes_lost: u64,
    /// Queues whose creation the catalog lost. They are deleted with their messages.
    pub lost_queues: Vec<String>,
    lost_queues_by_id: BTreeMap<QueueId, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveredGroup {
    pub partition: PartitionId,
    pub source: RecoverySource,
    /// The survivor that becomes its only voter.
    pub node: u16,
    /// Where the chosen replica's log ends. Later entries are lost.
    pub last_index: Option<u64>,
    /// The time of the last entry that the source has applied.
    pub last_write: Option<WallTime>,
    pub open_transactions: usize,
}

/// Where a recovered group's data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverySource {
    /// The surviving replica with the newest log.
    Replica,
    /// The partition that it was split from, whose survivor had not applied the split.
    Parent,
    /// No replica is left.
    Empty,
}

impl RecoveryReport {
    pub(super) fn new(survivors: &Survivors, plan: &Plan) -> Self {
        let mut report = Self::default();
        report.add(survivors, plan);
        report
    }

    /// Adds what a later round found. A group keeps its first description.
    pub(super) fn add(&mut self, survivors: &Survivors, plan: &Plan) {
        for lost in &plan.lost {
            let known = self
                .groups
                .binary_search_by_key(&lost.partition, |group| group.partition);
            if let Err(at) = known {
                self.groups.insert(at, lost.clone());
            }
        }
        let groups = usize::from(survivors.table().count()) + 1;
        self.healthy_groups = groups.saturating_sub(self.groups.len());
        let lost_catalog = plan
            .lost
            .iter()
            .find(|group| group.partition == PartitionId::CATALOG);
        if let Some(group) = lost_catalog {
            let version = survivors.inventories[&group.node].catalog.version;
            self.catalog_changes_lost = survivors.newest_version().saturating_sub(version);
            // A queue's id is the version that created it.
            self.lost_queues_by_id = survivors.unknown_queues().split_off(&QueueId(version + 1));
            self.lost_queues = self.lost_queues_by_id.values().cloned().collect();
        }
    }

    pub(super) fn lost_queue_ids(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.lost_queues_by_id.keys().copied()
    }

    /// The catalog's log may have held creations that it had not applied.
    pub(super) fn keep_lost_queues(&mut self, missing: &BTreeSet<QueueId>) {
        self.lost_queues_by_id.retain(|id, _| missing.contains(id));
        self.lost_queues = self.lost_queues_by_id.values().cloned().collect();
    }
}
