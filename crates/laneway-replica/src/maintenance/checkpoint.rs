//! The maintenance thread's side of a checkpoint: it fetches the machine's rows from the actor and writes
//! them. To *export* a snapshot, it also copies the rows and the partition's files into a directory for
//! sending. See `docs/internals/snapshots.md`.

use std::path::Path;
use std::sync::Arc;

use laneway_raft::CheckpointName;
use laneway_storage::checkpoint::{CheckpointStore, CheckpointWriter, DELTAS_MAX, Manifest};
use laneway_storage::codec;
use laneway_storage::dedup::DedupFileName;
use laneway_storage::payload::PayloadCut;
use laneway_storage::snapshot::{Generation, OutgoingSnapshot};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::{Maintainer, ROWS_WAIT, StepError};
use crate::driver::{CheckpointMsg, CheckpointPart, Handle, Machine, Msg, Replica};
use crate::partition::{PartitionHandle, Stores};
use crate::supervisor::AnyReplica;

type KeyOf<R> = <<R as Replica>::Machine as Machine>::Key;

/// A checkpoint that was written.
pub(super) struct Written {
    /// Bytes of its files.
    pub(super) bytes: u64,
    /// The result of exporting the snapshot, if one was requested.
    pub(super) exported: Result<(), StepError>,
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
    ) -> Result<(), StepError> {
        let (key, row) = (codec::encode(key), row.map(codec::encode));
        self.own.row(&key, row.as_deref())?;
        if let Some(copy) = &mut self.copy {
            copy.row(&key, row.as_deref())?;
        }
        Ok(())
    }

    fn finish(self, name: &CheckpointName, dedup: Vec<DedupFileName>) -> Result<Manifest, StepError> {
        let (applied, membership) = ((name.index, name.term, name.leader), name.membership.clone());
        let manifest = self.own.finish(applied, membership.clone(), dedup.clone())?;
        if let Some(copy) = self.copy {
            copy.finish(applied, membership, dedup)?;
        }
        Ok(manifest)
    }
}

impl Maintainer {
    /// Writes a checkpoint under the replica's file lock, and a snapshot if `export` names a directory.
    pub(super) async fn checkpoint(
        &self,
        replica: &AnyReplica,
        export: Option<&Path>,
    ) -> Result<Written, StepError> {
        let (context, disk) = (replica.context(), &replica.handle().link.disk);
        let _lock = disk.lock().await;
        if disk.is_superseded() {
            return Err(StepError::Superseded);
        }
        let dir = Generation::find(&*context.vfs, &context.dir)?.dir;
        let (store, _) = CheckpointStore::open(Arc::clone(&context.vfs), dir.clone(), replica.id())?;
        let exported = match replica {
            AnyReplica::Catalog(catalog, _) => {
                self.write(&**catalog, &store, export).await?;
                Ok(())
            }
            AnyReplica::Partition(partition, _) => {
                let stores = partition.stores().map_err(|_| StepError::NoActor)?;
                let epoch = partition.gate.epoch();
                let dedup_files = self.write(&**partition, &store, export).await?;
                let faults = export.and(context.settings.pipeline_faults.as_ref());
                if let Some(delay) = faults.and_then(|faults| faults.export_delay()) {
                    tokio::time::sleep(delay).await;
                }
                export.map_or(Ok(()), |into| {
                    for dedup in &dedup_files {
                        OutgoingSnapshot::link(&*context.vfs, &dir, into, &dedup.to_string())?;
                    }
                    export_payloads(partition, &stores, epoch, into)
                })
            }
        };
        let bytes = store.bytes();
        Ok(Written { bytes, exported })
    }

    /// Fetches the rows from the actor and writes them. Without `export`, it then purges the log. Returns the
    /// checkpoint's dedup files.
    async fn write<H: Handle>(
        &self,
        handle: &H,
        store: &CheckpointStore,
        export: Option<&Path>,
    ) -> Result<Vec<DedupFileName>, StepError> {
        let id = handle.common().id;
        let full = export.is_some() || store.wants_full() || self.needs_full.contains(&id);
        let send = |message| handle.cast(Msg::Checkpoint(message));
        let (writer, mut parts) = mpsc::unbounded_channel();
        if !send(CheckpointMsg::Begin { full, writer }) {
            return Err(StepError::NoActor);
        }
        let write = async {
            let CheckpointPart::Cut(name, stores) = next(&mut parts).await? else {
                return Err(StepError::NoActor);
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
                    return Err(StepError::NoActor);
                };
                for (key, row) in step.rows {
                    writers.row(&key, row.as_ref())?;
                }
                if step.done {
                    break;
                }
            }
            let Some(cut) = stores else {
                return Ok((writers.finish(&name, Vec::new())?, name, PayloadCut::default()));
            };
            writers.own.payload_cut(&cut.payloads)?;
            let dedup = &cut.stores.dedup;
            dedup.expire(cut.dedup_from, cut.wall);
            let manifest = writers.finish(&name, dedup.write(cut.dedup)?)?;
            dedup.remove_unlisted(&manifest.dedup)?;
            Ok((manifest, name, cut.payloads))
        };
        let (manifest, name, payloads) = write.await.inspect_err(|_| _ = send(CheckpointMsg::Abandon))?;
        send(CheckpointMsg::Written(name));
        if export.is_none() {
            self.purge(handle.common().link.group(), id, manifest.applied.0)
                .await;
        }
        // Without a merge, the next checkpoint is a full one, which also replaces a corrupt file.
        let sort_key = |key: &[u8]| codec::decode::<KeyOf<H::Replica>>(key).ok();
        if manifest.deltas.len() == DELTAS_MAX
            && let Err(error) = store.merge_deltas(sort_key, &payloads)
        {
            tracing::warn!(partition = %id, %error, "deltas not merged, a full checkpoint will replace them");
        }
        Ok(manifest.dedup)
    }
}

/// Adds the payloads to the snapshot. Fails if a split has changed the partition's `epoch` since the
/// checkpoint, because the receiver would replay that split without the payloads that moved.
fn export_payloads(
    partition: &PartitionHandle,
    stores: &Stores,
    epoch: u16,
    into: &Path,
) -> Result<(), StepError> {
    stores.payloads.export(into)?;
    if partition.gate.epoch() != epoch {
        return Err(StepError::NotExported(
            "the partition was split meanwhile".to_owned(),
        ));
    }
    Ok(())
}

async fn next<T>(parts: &mut UnboundedReceiver<T>) -> Result<T, StepError> {
    let part = tokio::time::timeout(ROWS_WAIT, parts.recv()).await;
    part.ok().flatten().ok_or(StepError::NoActor)
}
