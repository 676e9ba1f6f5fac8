//! Turns the survivor of a lost quorum into a new cluster.

use std::io;
use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogEntry, CatalogMachine};
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::slots::SlotTable;
use laneway_core::time::WallTime;
use laneway_raft::offline::force_sole_voter;
use laneway_replica::catalog::stored_growth;
use laneway_storage::vfs::{Vfs, VfsLock};
use laneway_storage::wal::Wal;

use super::offline::{DataDir, OfflineError, PartitionState, lock};
use crate::cluster::{corruption, recovery};
use crate::identity::{Identity, VOTERS_FILE};
use crate::migrate;
use crate::options::NodeConfig;

/// What a stopped node holds. Its data changes only in [`Recovery::commit`].
#[derive(Debug)]
pub struct Recovery {
    pub partitions: Vec<PartitionState>,
    /// The time of the catalog's last entry; 0 if it has none.
    pub catalog_last_write: WallTime,
    /// Changes of queues and groups that a partition has seen and the catalog has not.
    pub catalog_changes_lost: u64,
    identity: Identity,
    repair: CatalogEntry,
    data: DataDir,
    _lock: Box<dyn VfsLock>,
}

impl Recovery {
    /// Locks the data directory and replays it in memory. Blocking.
    pub fn inspect_on(vfs: Arc<dyn Vfs>, config: &NodeConfig) -> Result<Self, OfflineError> {
        let identity = read_identity(&*vfs, config)?;
        let lock = lock(&*vfs, &config.data_dir)?;
        let data = DataDir::open(vfs, config)?;
        let catalog = data.replay_catalog()?;
        let count = stored_growth(&catalog).map_or(identity.partitions, |growth| growth.count);
        let ids = (0..count).map(PartitionId);
        let mut missing = Vec::new();
        for id in ids.clone().chain([PartitionId::CATALOG]) {
            if !data.has_replica(id)? {
                missing.push(id.to_string());
            }
        }
        if !missing.is_empty() {
            return Err(incomplete(&format!(
                "this node has no replica of partition {}",
                missing.join(", ")
            )));
        }
        let partitions: Vec<_> = ids
            .map(|id| data.replay_partition(id))
            .collect::<Result<_, _>>()?;
        let epochs: Vec<_> = partitions.iter().map(|state| state.split_epoch).collect();
        if !splits_agree(&SlotTable::new(identity.partitions, count), &epochs) {
            return Err(incomplete("this node holds only part of a split"));
        }
        let newest = partitions
            .iter()
            .map(|state| state.catalog_version)
            .fold(catalog.version(), Ord::max);
        Ok(Self {
            catalog_last_write: catalog.stamps().wall,
            catalog_changes_lost: newest.0 - catalog.version().0,
            repair: CatalogEntry {
                stamps: catalog.stamps(),
                commands: vec![repair(&catalog, &partitions, newest)],
            },
            partitions,
            identity,
            data,
            _lock: lock,
        })
    }

    /// The id of the cluster that lost its quorum.
    pub fn cluster_id(&self) -> u64 {
        self.identity.cluster_id
    }

    /// Makes this node the only voter of a cluster with a new id. If interrupted, the recovery can be
    /// repeated. Blocking.
    pub fn commit(self) -> Result<(), OfflineError> {
        let (vfs, dir) = (&*self.data.vfs, &self.data.config.data_dir);
        migrate::pin_floor(vfs, dir)?;
        // With this file, corrupt data would be moved aside in the hope that peers have a copy.
        if vfs.exists(&dir.join(VOTERS_FILE))? {
            vfs.remove(&dir.join(VOTERS_FILE))?;
        }
        // The new id comes before any forced entry, so that no former member ever sees one.
        let identity = Identity {
            cluster_id: rand::random::<u64>().max(1),
            voters: Vec::new(),
            ..self.identity
        };
        identity.write(vfs, dir).map_err(io::Error::other)?;
        for state in &self.partitions {
            let skip = Some(recovery::skip_ids_entry());
            force_sole_voter(&self.data.wal, state.partition, identity.raft_id(), skip)?;
        }
        let partitions = u16::try_from(self.partitions.len()).expect("partition ids have 16 bits");
        Ok(self
            .data
            .reset_members(identity.raft_id(), partitions, self.repair)?)
    }
}

/// Whether the partitions have applied exactly the splits that the catalog lists.
fn splits_agree(table: &SlotTable, epochs: &[u16]) -> bool {
    let is_applied = |child: PartitionId| {
        table
            .parent(child)
            .is_none_or(|parent| epochs[usize::from(parent.0)] > child.0)
    };
    table.ids().all(is_applied) && epochs.iter().all(|epoch| *epoch <= table.count())
}

fn unfit(reason: &str) -> OfflineError {
    OfflineError::Rejected(format!("{reason}: recover another node, or restore a backup"))
}

fn incomplete(reason: &str) -> OfflineError {
    OfflineError::Rejected(format!(
        "{reason}: start the surviving nodes and use laneway ctl cluster recover, recover another node, or restore a backup"
    ))
}

fn read_identity(vfs: &dyn Vfs, config: &NodeConfig) -> Result<Identity, OfflineError> {
    let dir = &config.data_dir;
    let identity = Identity::read(vfs, dir).map_err(io::Error::other)?;
    let identity = identity.ok_or_else(|| unfit("the directory holds no data"))?;
    if (identity.node, &identity.cluster) != (config.node, &config.cluster) {
        let Identity { node, cluster, .. } = identity;
        return Err(OfflineError::Rejected(format!(
            "the directory belongs to node {node} of cluster {cluster}: give that node's configuration"
        )));
    }
    if !Identity::is_current(vfs, dir)? {
        return Err(OfflineError::Rejected(
            "an older release wrote the directory: start and stop the node once with this one".to_owned(),
        ));
    }
    if corruption::reason(vfs, dir)?.is_some() || !Wal::exists(vfs, &dir.join("wal"))? {
        return Err(unfit("this node's data is corrupt"));
    }
    Ok(identity)
}

/// Takes the catalog past `newest`, since partitions ignore a change whose version they have seen. It also
/// removes the lost queues from the partitions, and undoes the lost changes of those that remain.
fn repair(catalog: &CatalogMachine, partitions: &[PartitionState], newest: CatalogVersion) -> CatalogCommand {
    let deleted = partitions.iter().flat_map(|state| &state.deleted_queues).copied();
    CatalogCommand::Repair {
        newest,
        present: (catalog.version().0 + 1..=newest.0).map(QueueId).collect(),
        deleted: deleted.filter(|id| catalog.has_queue(*id)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_must_be_in_both_the_catalog_and_the_parent() {
        let (before, after) = (SlotTable::new(1, 1), SlotTable::new(1, 2));
        assert!(splits_agree(&before, &[0]) && splits_agree(&after, &[2, 2]));
        assert!(!splits_agree(&before, &[2]) && !splits_agree(&after, &[0, 2]));
    }
}
