//! Opens and deletes replicas while the node runs, as partitions move between nodes.
//!
//! Writing a [`Tombstone`] file commits a deletion. The log and directory are removed next, or after a crash.
//! The file keeps the log's last position, the *vote floor*: if the replica returns empty, it must not vote
//! for a candidate that lacks entries which it once acknowledged.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::PartitionId;
use laneway_raft::run_blocking;
use laneway_storage::wal::WalError;
use laneway_storage::{FileError, Tombstone};
use ractor::rpc::CallResult;

use super::{Replicas, StartError};
use crate::driver::Handle;
use crate::partition::OpenError;
use crate::partition::table::PARTITIONS_MAX;
use crate::replica::ReplicaContext;
use crate::supervisor::{AnyReplica, SupervisorMsg, start};

impl Replicas {
    /// Opens the replica in the partition's directory, or an empty one. Does nothing if it is hosted already.
    pub async fn open_partition(&self, id: PartitionId) -> Result<(), OpenError> {
        let stopping = self.hosting.lock().await;
        if *stopping || self.partition(id).is_some() {
            return Ok(());
        }
        let context = self.context.for_partition(id);
        on_disk(&context, id, |context, id| {
            match recover_tombstone(context, id)? {
                Some(tombstone) => Ok(Tombstone {
                    returned: true,
                    ..tombstone
                }
                .write(&context.vfs, &context.dir)?),
                None => Ok(()),
            }
        })
        .await?;
        let handle = self
            .table
            .host(id)
            .ok_or_else(|| OpenError::Start(id, "its id is out of range".to_owned()))?;
        let replica = AnyReplica::Partition(Arc::clone(handle), context);
        let started = start(&self.supervisor, replica.clone()).await;
        if started.is_err() && handle.link.actor().is_none() {
            drop(self.supervisor.cast(SupervisorMsg::Restart(replica, 0)));
        }
        started
    }

    /// Opens a replica that gets all its data from the partition's leader.
    pub async fn open_empty(&self, id: PartitionId) -> Result<(), OpenError> {
        self.check_no_fork_pending(id)?;
        self.open_without_fork(id).await
    }

    /// Like [`Self::open_empty`], even if a local replica has yet to apply the split that creates it.
    pub async fn open_without_fork(&self, id: PartitionId) -> Result<(), OpenError> {
        self.skip_fork(id).await?;
        self.open_partition(id).await
    }

    /// Closes the replica, and deletes it if `is_removed` then confirms that its group no longer includes it.
    /// Otherwise it is reopened. Closing first keeps it from being added again and acknowledging entries.
    ///
    /// Returns whether it was deleted. Not cancel safe.
    pub async fn drop_partition(
        &self,
        id: PartitionId,
        is_removed: impl Future<Output = bool>,
    ) -> Result<bool, OpenError> {
        let stopping = self.hosting.lock().await;
        let Some(handle) = self.partition(id).filter(|_| !*stopping) else {
            return Ok(false);
        };
        let context = self.context.for_partition(id);
        let replica = AnyReplica::Partition(Arc::clone(handle), context.clone());
        if !self.close(&replica).await {
            return Ok(false);
        }
        if !is_removed.await {
            drop(self.supervisor.cast(SupervisorMsg::Restart(replica, 0)));
            return Ok(false);
        }
        let _disk = handle.link.disk.lock().await;
        handle.link.disk.supersede();
        // After an error the tombstone may exist, so the replica must stay closed until the next start.
        on_disk(&context, id, write_tombstone)
            .await
            .inspect_err(|error| drop(handle.common().detach(Some(error.to_string()))))?;
        handle.hosted.store(false, Ordering::Release);
        handle.open_bundles.send_replace(0);
        handle.take_gaps();
        context.snapshots.forget(id);
        context.ready.reset(id);
        on_disk(&context, id, recover_tombstone).await?;
        Ok(true)
    }

    /// Stops a replica's group and actor. Does nothing and returns false unless it is fully open.
    pub(super) async fn close(&self, replica: &AnyReplica) -> bool {
        let handle = replica.handle();
        let release = |reply| SupervisorMsg::Release(replica.clone(), reply);
        if !matches!(
            self.supervisor.call(release, None).await,
            Ok(CallResult::Success(true))
        ) {
            return false;
        }
        if let Some(group) = handle.link.group() {
            group.shutdown().await;
        }
        if let Some(actor) = handle.link.actor() {
            // An error means that it has ended already.
            drop(actor.stop_and_wait(None, None).await);
        }
        handle.detach(None);
        true
    }
}

/// The partitions to open at the start: initial ones and all with a directory or log, except deleted ones.
pub(super) async fn find_hosted(
    context: &ReplicaContext,
    initial: u16,
) -> Result<Vec<PartitionId>, StartError> {
    let names = match context.vfs.list(&context.data_dir.join("partitions")) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(|error| StartError::Io("listing the partitions", error))?,
    };
    // Tombstones count too. A corrupt one must be found now, or its replica could never return.
    let number = |name: &String| name.trim_end_matches(".dropped").parse().ok();
    let on_disk_ids: Vec<u16> = names.iter().filter_map(number).collect();
    let exists =
        |id: &PartitionId| id.0 < initial || on_disk_ids.contains(&id.0) || context.wal.last(*id).is_some();
    let mut hosted = Vec::new();
    for id in (0..PARTITIONS_MAX).map(PartitionId).filter(exists) {
        let tombstone = on_disk(&context.for_partition(id), id, recover_tombstone).await;
        if tombstone
            .map_err(|error| StartError::Open(id, error))?
            .is_none_or(|tombstone| tombstone.returned)
        {
            hosted.push(id);
        }
    }
    Ok(hosted)
}

fn write_tombstone(context: &ReplicaContext, id: PartitionId) -> Result<(), OpenError> {
    let earlier = Tombstone::read(&*context.vfs, &context.dir)?.and_then(|tombstone| tombstone.last);
    let last = earlier
        .into_iter()
        .chain(context.wal.last(id))
        .max_by_key(|&(index, term, leader)| (term, leader, index));
    Ok(Tombstone {
        last,
        returned: false,
    }
    .write(&context.vfs, &context.dir)?)
}

/// Reads the tombstone, enforces its vote floor and finishes its deletion.
fn recover_tombstone(context: &ReplicaContext, id: PartitionId) -> Result<Option<Tombstone>, OpenError> {
    let Some(tombstone) = Tombstone::read(&*context.vfs, &context.dir)? else {
        return Ok(None);
    };
    let io = |error| FileError::Io {
        file: context.dir.clone(),
        error,
    };
    let sync_names = || {
        context
            .vfs
            .sync_dir(&context.data_dir.join("partitions"))
            .inspect(|()| laneway_storage::failpoint::hit("replica-names-synced"))
            .map_err(io)
    };
    // The process that wrote it may have been killed before this sync.
    sync_names()?;
    if let (Some(peers), Some(last)) = (&context.peers, tombstone.last) {
        peers.set_vote_floor(id, last);
    }
    if !tombstone.returned {
        if context.wal.last(id).is_some() {
            let (done, reset) = std::sync::mpsc::channel();
            context
                .wal
                .reset(id, Box::new(move |result| _ = done.send(result)));
            context.wal.step();
            reset.recv().unwrap_or(Err(WalError::Closed))?;
        }
        context.vfs.remove_dir_all(&context.dir).map_err(io)?;
        sync_names()?;
    }
    Ok(Some(tombstone))
}

/// Runs `work` on a blocking thread.
pub(super) async fn on_disk<T: Send + 'static>(
    context: &ReplicaContext,
    id: PartitionId,
    work: fn(&ReplicaContext, PartitionId) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let owned = context.clone();
    run_blocking(&*context.vfs, move || work(&owned, id))
        .await
        .map_err(|error| OpenError::Start(id, error.to_string()))?
}
