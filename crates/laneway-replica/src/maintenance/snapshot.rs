//! Writes a snapshot's files on the maintenance thread, when a lagging follower or a backup needs one.
//! `crate::snapshot` then verifies and sends them. See `docs/internals/snapshots.md`.

use std::path::Path;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_storage::snapshot::OutgoingSnapshot;

use super::checkpoint::Written;
use super::{Maintainer, StepError};
use crate::snapshot::{SnapshotHub, SnapshotRequest, UnsealedSnapshot};
use crate::supervisor::AnyReplica;

impl Maintainer {
    pub(super) fn snapshots(&self) -> &Arc<SnapshotHub> {
        &self.work.catalog.context().snapshots
    }

    /// Writes a snapshot of the applied state, together with a full checkpoint.
    pub(super) async fn make_snapshot(&mut self, request: SnapshotRequest) {
        let made = if let Some(problem) = self.work.disk.problem() {
            Err(problem)
        } else {
            self.export(request.partition).await
        };
        if let Err(reason) = &made {
            tracing::warn!(partition = %request.partition, reason, "no snapshot was made for a lagging replica or a backup");
            self.snapshots().set_building(request.partition, None);
        }
        // If the requester is gone, the directory stays unsealed and is deleted when the replica next opens.
        drop(request.reply.send(made));
    }

    async fn export(&mut self, id: PartitionId) -> Result<UnsealedSnapshot, String> {
        let replica = self.replica(id).cloned();
        let replica = replica.ok_or_else(|| format!("there is no partition {id} here"))?;
        let stores = replica.handle().link.current().stores.clone();
        if let Some(stores) = &stores {
            self.snapshots().check_damage(id, &stores.damaged())?;
        }
        let (vfs, base) = (Arc::clone(&self.work.vfs), &replica.context().dir);
        let (number, dir) = OutgoingSnapshot::create(&*vfs, base).map_err(|error| error.to_string())?;
        match self.export_to(&replica, &dir).await {
            Ok(()) => Ok(UnsealedSnapshot {
                id: number,
                dir,
                stores,
            }),
            Err(error) => {
                if let Err(error) = vfs.remove_dir_all(&dir) {
                    self.snapshots().note_undeleted(&dir, &error);
                }
                Err(error.to_string())
            }
        }
    }

    async fn export_to(&mut self, replica: &AnyReplica, dir: &Path) -> Result<(), StepError> {
        let id = replica.id();
        match self.checkpoint(replica, Some(dir)).await {
            Ok(Written { bytes, exported }) => {
                self.record_checkpoint(id, Ok(bytes));
                exported
            }
            Err(error) => {
                let reason = error.to_string();
                self.record_checkpoint(id, Err(error));
                Err(StepError::NotExported(reason))
            }
        }
    }
}
