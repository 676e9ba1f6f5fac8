//! Making snapshots of what is applied now.

use std::path::Path;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_storage::snapshot::OutgoingSnapshot;

use super::checkpoint::Written;
use super::{Round, RoundError};
use crate::snapshot::{MadeSnapshot, MakeSnapshot, SnapshotHub};
use crate::supervisor::AnyReplica;

impl Round {
    pub(super) fn snapshots(&self) -> &Arc<SnapshotHub> {
        &self.work.catalog.context().snapshots
    }

    /// Makes one along with a full checkpoint.
    pub(super) async fn make_snapshot(&mut self, ask: MakeSnapshot) {
        let made = if self.work.disk.is_low() {
            Err("the disk is low".to_owned())
        } else {
            self.export(ask.partition).await
        };
        if let Err(reason) = &made {
            tracing::warn!(partition = %ask.partition, reason, "no snapshot was made for a lagging replica or a backup");
            self.snapshots().making(ask.partition, None);
        }
        // Who asked may be gone; a folder without a list of its files is removed at the next start.
        drop(ask.reply.send(made));
    }

    async fn export(&mut self, id: PartitionId) -> Result<MadeSnapshot, String> {
        let replica = self.replica(id).cloned();
        let replica = replica.ok_or_else(|| format!("there is no partition {id} here"))?;
        let stores = replica.handle().link.current().stores.clone();
        if let Some(stores) = &stores {
            self.snapshots().check_damage(id, &stores.damaged())?;
        }
        let (vfs, base) = (Arc::clone(&self.work.vfs), &replica.context().dir);
        let (number, dir) = OutgoingSnapshot::create(&*vfs, base).map_err(|error| error.to_string())?;
        match self.export_to(&replica, &dir).await {
            Ok(()) => Ok(MadeSnapshot {
                id: number,
                dir,
                stores,
            }),
            Err(error) => {
                if let Err(error) = vfs.remove_dir_all(&dir) {
                    tracing::debug!(%error, "could not remove a half-made snapshot");
                }
                Err(error.to_string())
            }
        }
    }

    async fn export_to(&mut self, replica: &AnyReplica, dir: &Path) -> Result<(), RoundError> {
        let id = replica.id();
        match self.checkpoint(replica, Some(dir)).await {
            Ok(Written { bytes, exported }) => {
                self.written(id, Ok(bytes));
                exported
            }
            Err(error) => {
                let reason = error.to_string();
                self.written(id, Err(error));
                Err(RoundError::NotExported(reason))
            }
        }
    }
}
