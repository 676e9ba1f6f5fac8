//! The data directory of a stopped node: replaying its groups in memory, and making it a new cluster. Calls
//! block.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogEntry, CatalogLimits, CatalogMachine};
use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::registry::{Write, tables};
use laneway_core::time::WallTime;
use laneway_raft::offline::{force_sole_voter, read_proposals};
use laneway_storage::Tombstone;
use laneway_storage::backup::BackupError;
use laneway_storage::checkpoint::CheckpointStore;
use laneway_storage::codec::{self, Origin};
use laneway_storage::snapshot::Generation;
use laneway_storage::vfs::{Vfs, VfsLock};
use laneway_storage::wal::{Wal, WalOptions};
use serde::de::DeserializeOwned;

use crate::cluster::pending_nodes;
use crate::identity::LOCK_FILE;
use crate::options::NodeConfig;
use crate::routing::layout;

/// Why a restore or recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A precondition does not hold. The text says what to do.
    #[error("{0}")]
    Rejected(String),
    /// The data directory is corrupt or inaccessible.
    #[error(transparent)]
    Data(#[from] io::Error),
}

/// What a stopped node holds of one partition.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionState {
    pub partition: PartitionId,
    /// The time of its last entry; 0 if it has none.
    pub last_write: WallTime,
    pub open_transactions: usize,
    /// The newest catalog change that it has seen.
    pub(super) catalog_version: CatalogVersion,
    /// The partition count after its latest split, or 0.
    pub(super) split_epoch: u16,
    pub(super) deleted_queues: Vec<laneway_core::ids::QueueId>,
}

pub(crate) fn lock(vfs: &dyn Vfs, dir: &Path) -> Result<Box<dyn VfsLock>, OfflineError> {
    vfs.lock_exclusive(&dir.join(LOCK_FILE))
        .map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                OfflineError::Rejected("the directory is in use: stop the node first".to_owned())
            }
            _ => error.into(),
        })
}

#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) config: NodeConfig,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) wal: Wal,
}

impl DataDir {
    /// The caller holds the [`lock`].
    pub(crate) fn open(vfs: Arc<dyn Vfs>, config: &NodeConfig) -> io::Result<Self> {
        let wal_options = WalOptions {
            segment_bytes: config.storage.wal_segment_bytes,
            segments_max: config.storage.wal_segments_max,
            tail_cache_bytes: 0,
        };
        // Every write is waited for, so the log needs no thread of its own.
        let (wal, _) = Wal::open_undriven(
            Arc::clone(&vfs),
            config.data_dir.join("wal"),
            wal_options,
            Box::new(|| ()),
        )
        .map_err(io::Error::other)?;
        Ok(Self {
            config: config.clone(),
            vfs,
            wal,
        })
    }

    pub(super) fn path_of(&self, group: PartitionId) -> PathBuf {
        match group {
            PartitionId::CATALOG => self.config.data_dir.join("catalog"),
            PartitionId(id) => self.config.data_dir.join(format!("partitions/{id:04}")),
        }
    }

    /// A replica that was deleted here counts again only when it has caught up with the deleted one.
    pub(super) fn has_replica(&self, group: PartitionId) -> io::Result<bool> {
        let (path, last) = (self.path_of(group), self.wal.last(group));
        let tombstone = Tombstone::read(&*self.vfs, &path).map_err(io::Error::other)?;
        Ok(last.is_some()
            && self.vfs.exists(&path)?
            && tombstone.is_none_or(|deleted| deleted.returned && last >= deleted.last))
    }

    /// Passes the checkpoint's rows to `load_row`, and returns the index that follows it.
    fn load<K: DeserializeOwned, R: DeserializeOwned>(
        &self,
        group: PartitionId,
        mut load_row: impl FnMut(K, Option<R>),
    ) -> io::Result<u64> {
        let generation = Generation::find(&*self.vfs, &self.path_of(group)).map_err(io::Error::other)?;
        let opened = CheckpointStore::open(Arc::clone(&self.vfs), generation.dir, group);
        let (store, Some(manifest)) = opened.map_err(io::Error::other)? else {
            return Ok(0);
        };
        let loaded = store.load(&manifest, &mut |key, row| {
            load_row(codec::decode(key)?, row.map(codec::decode).transpose()?);
            Ok(())
        });
        loaded.map_err(io::Error::other)?;
        if let Some(at) = generation.restart {
            self.wal.restart_behind(group, at).map_err(io::Error::other)?;
        }
        Ok(manifest.applied.0 + 1)
    }

    pub(super) fn replay_catalog(&self) -> io::Result<CatalogMachine> {
        let limits = &self.config.limits;
        let mut machine = CatalogMachine::new(CatalogLimits {
            queues_max: limits.queues_max,
            groups_per_queue_max: limits.groups_max,
        });
        let next = self.load(PartitionId::CATALOG, |key, row| machine.load_row(key, row))?;
        machine.finish_load().map_err(io::Error::other)?;
        read_proposals(&self.wal, PartitionId::CATALOG, next, |body| {
            let (_, entry) = codec::decode_catalog_entry(body).map_err(io::Error::other)?;
            machine.begin_entry(entry.stamps);
            for command in entry.commands {
                machine.apply(command);
            }
            Ok(())
        })?;
        Ok(machine)
    }

    pub(super) fn replay_partition(&self, partition: PartitionId) -> io::Result<PartitionState> {
        let limits = Limits {
            lanes_max: self.config.limits.lanes_max,
            kept_answers_max: self.config.limits.kept_answers_max,
            kept_answer_ms: self.config.limits.kept_answer_ms,
            ..Limits::default()
        };
        let mut machine = PartitionMachine::new(partition, limits);
        let next = self.load(partition, |key, row| machine.load_row(key, row))?;
        machine.finish_load().map_err(io::Error::other)?;
        read_proposals(&self.wal, partition, next, |body| {
            let (_, entry, _) = codec::decode_entry(body).map_err(io::Error::other)?;
            machine.begin_entry(entry.stamps);
            for command in entry.commands {
                machine.apply(command);
            }
            Ok(())
        })?;
        // A push can bring its queue's row ahead of the other catalog changes.
        let rows = machine
            .queue_ids()
            .filter_map(|id| Some(machine.queue(id)?.version));
        Ok(PartitionState {
            partition,
            split_epoch: machine.split_epoch(),
            deleted_queues: machine.deleted_queues(),
            last_write: machine.stamps().wall,
            open_transactions: machine.bundles().len(),
            catalog_version: rows.fold(machine.catalog_version(), Ord::max),
        })
    }

    /// Makes this node the only member of every group, after adding `entry` to the catalog. Repeating it is
    /// harmless.
    pub(crate) fn reset_members(
        &self,
        raft_id: u64,
        partitions: u16,
        mut entry: CatalogEntry,
    ) -> io::Result<()> {
        let configured = self
            .config
            .peers
            .iter()
            .flat_map(|net| net.addresses.keys().copied());
        let others: Vec<u16> = configured.filter(|node| *node != self.config.node).collect();
        pending_nodes::save(&*self.vfs, &self.config.data_dir, &others)?;
        // These name the former members.
        for table in [tables::LAYOUT, tables::LEADER_OVERRIDES] {
            entry.commands.push(CatalogCommand::Registry(Write {
                table,
                ..layout::deletion()
            }));
        }
        let body = codec::encode_catalog_entry(
            Origin {
                node: raft_id,
                proposal: 0,
            },
            &entry,
        );
        force_sole_voter(&self.wal, PartitionId::CATALOG, raft_id, Some(body))?;
        (0..partitions).try_for_each(|id| force_sole_voter(&self.wal, PartitionId(id), raft_id, None))
    }
}
