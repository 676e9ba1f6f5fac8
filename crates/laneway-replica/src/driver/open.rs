//! Opens a replica: loads its checkpoint, starts its actor, and then its Raft group, which replays the log.

use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::{BoxFuture, FutureExt};
use laneway_core::ids::PartitionId;
use laneway_raft::{Group, run_blocking};
use laneway_storage::checkpoint::{CheckpointStore, Manifest};
use laneway_storage::codec;
use laneway_storage::payload::PayloadCut;
use laneway_storage::snapshot::Generation;
use ractor::{Actor, ActorCell, ActorId};
use tokio::task::JoinHandle;

use super::handle::Current;
use super::{Driver, Event, Handle, Machine, Msg, Replica, ReplicaActor};
use crate::open_error::OpenError;
use crate::pack_counts::PackCountCache;
use crate::replica::{ReplicaContext, ReplicaFiles, finish_switch, open_group};

/// The files that a replica recovers from.
pub(crate) struct Recovery<'a> {
    pub(crate) context: &'a ReplicaContext,
    pub(crate) dir: &'a Path,
    /// Names the newest checkpoint, if there is one.
    pub(crate) manifest: Option<Manifest>,
    id: PartitionId,
    checkpoints: CheckpointStore,
    generation: Generation,
}

impl Recovery<'_> {
    /// Loads the checkpoint, if any, into a new machine. Returns the payload locations saved with it.
    pub(crate) fn load(&self, machine: &mut impl Machine) -> Result<Option<PayloadCut>, OpenError> {
        let Some(manifest) = &self.manifest else {
            return Ok(None);
        };
        let payloads = self.checkpoints.load(manifest, &mut |key, row| {
            machine.load_row(codec::decode(key)?, row.map(codec::decode).transpose()?);
            Ok(())
        })?;
        machine.finish_load().map_err(|what| OpenError::Rows {
            dir: self.dir.to_owned(),
            what,
        })?;
        Ok(Some(payloads))
    }

    /// Completes the switch to a received snapshot. That deletes the old files, so load everything first.
    pub(crate) fn finish(self) -> Result<(), OpenError> {
        let applied = self.manifest.map(|manifest| manifest.applied.0);
        finish_switch(self.context, self.id, self.generation, applied)
    }
}

/// Starts a loaded replica when awaited. Yields its actor's id, and a task that ends with the log's replay.
pub(crate) type Start = BoxFuture<'static, Result<(ActorId, JoinHandle<Result<(), OpenError>>), OpenError>>;

/// Loads a replica on a blocking thread, holding the lock on its files.
pub(crate) async fn recover<H: Handle>(
    handle: &Arc<H>,
    context: &ReplicaContext,
    supervisor: ActorCell,
) -> Result<Start, OpenError> {
    let lock = handle.common().link.disk.lock().await;
    let (id, vfs) = (handle.common().id, &context.vfs);
    let (handle, context) = (Arc::clone(handle), context.clone());
    let work = move || {
        let _lock = lock;
        let (replica, files) = load::<H::Replica>(&handle, &context)?;
        Ok(start(replica, files, context, supervisor).boxed())
    };
    let loaded = run_blocking(&**vfs, work).await;
    loaded.map_err(|error| OpenError::Start(id, error.to_string()))?
}

fn load<R: Replica>(
    handle: &Arc<R::Handle>,
    context: &ReplicaContext,
) -> Result<(Box<R>, ReplicaFiles), OpenError> {
    let common = handle.common();
    let id = common.id;
    let (files, generation) = ReplicaFiles::find(context, id, &common.link.disk)?;
    let (checkpoints, manifest) = CheckpointStore::open(Arc::clone(&context.vfs), files.dir.clone(), id)?;
    let index = manifest.as_ref().map_or(0, |manifest| manifest.applied.0);
    let driver = Driver::new(Arc::clone(handle), context, manifest.as_ref());
    let recovery = Recovery {
        context,
        dir: &files.dir,
        manifest,
        id,
        checkpoints,
        generation,
    };
    let mut replica = Box::new(R::recover(driver, recovery)?);
    // Only now, because switching to a snapshot resets the log.
    replica.driver().replay_end = context.wal.last(id).map(|(index, ..)| index);
    common.applied_index.store(index, Ordering::Release);
    common.checkpoint_index.store(index, Ordering::Release);
    Ok((replica, files))
}

async fn start<R: Replica>(
    mut replica: Box<R>,
    files: ReplicaFiles,
    context: ReplicaContext,
    supervisor: ActorCell,
) -> <Start as Future>::Output {
    let (handle, stores) = (Arc::clone(&replica.driver().handle), replica.stores());
    let (id, checkpoint) = (handle.common().id, replica.driver().checkpoint.clone());
    let (actor, _) = Actor::spawn_linked(None, ReplicaActor::<R>(PhantomData), replica, supervisor)
        .await
        .map_err(|error| OpenError::Start(id, error.to_string()))?;
    *handle.common().link.current_mut() = Current {
        actor: Some(actor.get_cell()),
        stores,
        pack_counts: Some(Arc::new(PackCountCache::new(&context.memory).into())),
        ..Current::default()
    };
    let (actor_id, target) = (actor.get_id(), actor.clone());
    let replay = tokio::spawn(async move {
        // If the actor has ended, the message is dropped. Raft stops at its next entry.
        let forward = move |message| drop(target.cast(Msg::Raft(message)));
        let group = open_group(&context, id, checkpoint, files, forward).await?;
        // If the actor has ended, the supervisor restarts it.
        drop(actor.cast(Msg::GroupOpened(group)));
        Ok(())
    });
    Ok((actor_id, replay))
}

pub(super) fn group_opened<R: Replica>(replica: &mut R, group: Group) {
    let driver = replica.driver();
    driver.handle.common().link.current_mut().group = Some(group.clone());
    driver.group = Some(group);
    driver.schedule_flush();
    replica.on_event(Event::GroupOpened);
}
