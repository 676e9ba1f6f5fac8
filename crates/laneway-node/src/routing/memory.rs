//! The parts of memory admission that reach beyond one replica.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::catalog::{CatalogCommand, GroupCommand};
use laneway_core::ids::PartitionId;
use laneway_core::internal::Growth;
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::{AtLeader, Router};
use crate::api::RequestError;
use crate::memory::{MemoryCharge, MemoryKind};

/// How often a node that is full tells the leaders of its groups.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// A partition that is busy for longer is left out of an estimate, so that it does not delay the catalog.
const ESTIMATE_WAIT: Duration = Duration::from_millis(200);

/// The longest that room is held for a partition to apply a catalog change.
const COPIES_WAIT: Duration = Duration::from_secs(3);

impl Router {
    /// Runs until the task is aborted. A follower cannot reject an entry, so its leaders must stop adding them.
    pub(crate) async fn report_full_memory(self: Arc<Self>) {
        if self.peers.is_none() || self.memory.total_bytes() == u64::MAX {
            return;
        }
        loop {
            sleep(REPORT_EVERY).await;
            let is_full = self.memory.free_bytes(MemoryKind::Partitions) == 0;
            if !is_full || self.feature_level() < FeatureLevel::RELEASE_0_4 {
                continue;
            }
            let partitions = self
                .replicas
                .partitions()
                .into_iter()
                .map(|partition| partition.id);
            let groups = partitions.chain([PartitionId::CATALOG]);
            let report = |group| {
                let node = self.local.identity().node;
                timeout(
                    REPORT_EVERY,
                    self.at_group_by(Instant::now(), group, ReplicaFull { node }),
                )
            };
            let reports: Vec<_> = groups
                .filter(|group| !self.replicas.leads(*group))
                .map(report)
                .collect();
            // The next round repeats a report that failed.
            drop(join_all(reports).await);
        }
    }
}

/// Tells a group's leader that its replica on `node` has no memory for more state. Needs feature level 4.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaFull {
    node: u16,
}

impl AtLeader for ReplicaFull {
    const WRITES: bool = false;
    type Answer = ();

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<(), RequestError> {
        replicas.note_full_replica(group, self.node);
        Ok(())
    }
}

/// Admits what a catalog command adds to this node's partitions, which cannot reject it later. Each gets a copy of a queue or
/// group, and a new group gets a cursor in every lane.
pub(super) async fn admit_copies(
    replicas: &Replicas,
    command: &CatalogCommand,
) -> Result<Option<MemoryCharge>, RequestError> {
    let grouped = match command {
        CatalogCommand::Registry(_) | CatalogCommand::Access(_) => return Ok(None),
        CatalogCommand::RegisterGroup { queue, .. }
        | CatalogCommand::RegisterConflatingGroup { queue, .. }
        | CatalogCommand::Groups(GroupCommand::Resume { queue, .. }) => {
            replicas.catalog.machine().queue(queue).map(|row| row.id)
        }
        _ => None,
    };
    let growth = replicas.catalog.machine().growth(command);
    if growth == Growth::None {
        return Ok(None);
    }
    let partitions = replicas.partitions();
    let mut bytes = growth.bytes() * partitions.len() as u64;
    if let Some(queue) = grouped {
        let mut looks = Vec::with_capacity(partitions.len());
        for partition in &partitions {
            let cursors = move |running: &Running| running.machine.group_bytes(queue);
            looks.push(timeout(ESTIMATE_WAIT, partition.look(cursors)));
        }
        bytes += join_all(looks).await.into_iter().flatten().flatten().sum::<u64>();
    }
    replicas
        .memory()
        .admit(MemoryKind::Partitions, growth.with_bytes(bytes))
}

/// Frees `room` once this node's partitions have applied the catalog up to `version`, and so have charged their copies.
pub(super) fn hold_until_copied(replicas: &Replicas, room: MemoryCharge, version: u64) {
    let partitions = replicas.partitions().into_iter();
    let versions: Vec<_> = partitions
        .map(|partition| partition.catalog_version.subscribe())
        .collect();
    let copied = async move {
        for mut applied in versions {
            drop(applied.wait_for(|applied| *applied >= version).await);
        }
    };
    tokio::spawn(async move {
        drop(timeout(COPIES_WAIT, copied).await);
        drop(room);
    });
}
