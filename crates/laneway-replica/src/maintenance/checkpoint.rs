//! Writes checkpoints. A snapshot is a copy of a full checkpoint's rows, plus links to the partition's files.

use std::path::Path;
use std::sync::Arc;

use laneway_raft::CheckpointName;
use laneway_storage::checkpoint::{CheckpointStore, CheckpointWriter, Manifest};
use laneway_storage::codec;
use laneway_storage::dedup::DedupFileName;
use laneway_storage::snapshot::{Generation, OutgoingSnapshot};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::{ROWS_WAIT, Round, RoundError};
use crate::driver::{CheckpointMsg, CheckpointPart, Handle, Msg};
use crate::partition::{PartitionHandle, Stores};
use crate::supervisor::AnyReplica;

/// A checkpoint that was written.
pub(super) struct Written {
    /// Bytes of its files.
    pub(super) bytes: u64,
    /// The result of exporting the snapshot, if one was requested.
    pub(super) exported: Result<(), RoundError>,
}

/// A checkpoint being written, and the same rows for a snapshot.
struct Writers {
    own: CheckpointWriter,
    /// Always a full checkpoint. It omits payload locations, which mean nothing on another node.
    copy: Option<CheckpointWriter>,
}

impl Writers {
    fn row<K: serde::Serialize, R: serde::Serialize>(
        &mut self,
        key: &K,
        row: Option<&R>,
    ) -> Result<(), RoundError> {
        let (key, row) = (codec::encode(key), row.map(codec::encode));
        self.own.row(&key, row.as_deref())?;
        if let Some(copy) = &mut self.copy {
            copy.row(&key, row.as_deref())?;
        }
        Ok(())
    }

    fn finish(self, name: &CheckpointName, dedup: Vec<DedupFileName>) -> Result<Manifest, RoundError> {
        let (applied, membership) = ((name.index, name.term, name.leader), name.membership.clone());
        let manifest = self.own.finish(applied, membership.clone(), dedup.clone())?;
        if let Some(copy) = self.copy {
            copy.finish(applied, membership, dedup)?;
        }
        Ok(manifest)
    }
}

impl Round {
    /// Writes a checkpoint under the replica's file lock, and a snapshot if `export` names a directory.
    pub(super) async fn checkpoint(
        &self,
        replica: &AnyReplica,
        export: Option<&Path>,
    ) -> Result<Written, RoundError> {
        let (context, disk) = (replica.context(), &replica.handle().link.disk);
        let _lock = disk.lock().await;
        if disk.is_superseded() {
            return Err(RoundError::Superseded);
        }
        let dir = Generation::find(&*context.vfs, &context.dir)?.dir;
        let (store, _) = CheckpointStore::open(Arc::clone(&context.vfs), dir.clone(), replica.id())?;
        let exported = match replica {
            AnyReplica::Catalog(catalog, _) => {
                self.write(&**catalog, &store, export).await?;
                Ok(())
            }
            AnyReplica::Partition(partition, _) => {
                let stores = partition.stores().map_err(|_| RoundError::NoActor)?;
                let epoch = partition.gate.epoch();
                let manifest = self.write(&**partition, &store, export).await?;
                let faults = export.and(context.settings.pipeline_faults.as_ref());
                if let Some(delay) = faults.and_then(|faults| faults.export_delay()) {
                    tokio::time::sleep(delay).await;
                }
                export.map_or(Ok(()), |into| {
                    for dedup in &manifest.dedup {
                        OutgoingSnapshot::link(&*context.vfs, &dir, into, &dedup.to_string())?;
                    }
                    export_payloads(partition, &stores, epoch, into)
                })
            }
        };
        let bytes = store.bytes();
        Ok(Written { bytes, exported })
    }

    /// Fetches the rows from the actor and writes them. Without `export`, it then purges the log.
    async fn write(
        &self,
        handle: &impl Handle,
        store: &CheckpointStore,
        export: Option<&Path>,
    ) -> Result<Manifest, RoundError> {
        let id = handle.common().id;
        let full = export.is_some() || store.wants_full() || self.needs_full.get(&id) == Some(&true);
        let send = |message| handle.cast(Msg::Checkpoint(message));
        let (writer, mut parts) = mpsc::unbounded_channel();
        if !send(CheckpointMsg::Begin { full, writer }) {
            return Err(RoundError::NoActor);
        }
        let write = async {
            let CheckpointPart::Cut(name, stores) = next(&mut parts).await? else {
                return Err(RoundError::NoActor);
            };
            // The snapshot's receiver will need the log from here on.
            if export.is_some() {
                self.snapshots().set_building(id, Some(name.index));
            }
            let (own, mut copy) = (store.begin(full)?, None);
            if let Some(dir) = export {
                let (store, _) = CheckpointStore::open(Arc::clone(&self.work.vfs), dir.to_owned(), id)?;
                copy = Some(store.begin(true)?);
            }
            let mut writers = Writers { own, copy };
            loop {
                send(CheckpointMsg::Step);
                let CheckpointPart::Rows(step) = next(&mut parts).await? else {
                    return Err(RoundError::NoActor);
                };
                for (key, row) in step.rows {
                    writers.row(&key, row.as_ref())?;
                }
                if step.done {
                    break;
                }
            }
            let Some(cut) = stores else {
                return Ok((writers.finish(&name, Vec::new())?, name));
            };
            writers.own.payload_cut(&cut.payloads)?;
            let dedup = &cut.stores.dedup;
            dedup.expire(cut.dedup_from, cut.wall);
            let manifest = writers.finish(&name, dedup.write(cut.dedup)?)?;
            dedup.remove_unlisted(&manifest.dedup)?;
            Ok((manifest, name))
        };
        let (manifest, name) = write.await.inspect_err(|_| _ = send(CheckpointMsg::Abandon))?;
        send(CheckpointMsg::Written(name));
        if export.is_none() {
            self.purge(handle.common().link.group(), id, manifest.applied.0)
                .await;
        }
        Ok(manifest)
    }
}

/// Fails after a split since `epoch`: the receiver would replay it without the child's payloads.
fn export_payloads(
    partition: &PartitionHandle,
    stores: &Stores,
    epoch: u16,
    into: &Path,
) -> Result<(), RoundError> {
    stores.payloads.export(into)?;
    if partition.gate.epoch() != epoch {
        return Err(RoundError::NotExported(
            "the partition was split meanwhile".to_owned(),
        ));
    }
    Ok(())
}

async fn next<T>(parts: &mut UnboundedReceiver<T>) -> Result<T, RoundError> {
    let part = tokio::time::timeout(ROWS_WAIT, parts.recv()).await;
    part.ok().flatten().ok_or(RoundError::NoActor)
}
