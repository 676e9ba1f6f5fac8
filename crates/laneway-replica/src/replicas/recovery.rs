//! The steps on disk of an operator's recovery from a lost quorum: make one replica the only voter of its
//! group, or recreate a partition that has none left. The node keeps running; its `cluster/recovery/` calls
//! these.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::partition::PartitionMachine;
use laneway_core::slots::Split;
use laneway_core::time::WallTime;
use laneway_raft::{ForcedEntries, force_membership, run_blocking, sole_voter_checkpoint};
use laneway_storage::checkpoint::CheckpointStore;
use laneway_storage::snapshot::Generation;
use laneway_storage::wal::LogPosition;
use laneway_storage::{codec, failpoint};
use tokio::time::{Instant, sleep};

use super::Replicas;
use crate::clock::Clock;
use crate::open_error::OpenError;
use crate::replica::ReplicaContext;
use crate::supervisor::{AnyReplica, SupervisorMsg, start};

/// Longest wait for a replica to finish opening, so that it can be closed.
const OPEN_WAIT: Duration = Duration::from_secs(5);
const OPEN_POLL: Duration = Duration::from_millis(10);

const STAGING_EXTENSION: &str = "empty";

type Rewritten = Result<(), Box<dyn Error + Send + Sync>>;

impl Replicas {
    /// A number that changes with every split here. `None` while a split's child is not open yet.
    pub fn settled_forks(&self) -> Option<u64> {
        self.context.forks.settled()
    }

    /// Appends the entries that make this replica the only voter. The position is where its log ended when
    /// the caller chose it. Fails without a change if the group has had another leader since. Not cancel
    /// safe.
    pub async fn force_group(
        &self,
        id: PartitionId,
        (_, term, leader): LogPosition,
        forced: ForcedEntries,
    ) -> Result<(), OpenError> {
        self.rewrite(id, move |context| {
            let now = context.wal.last(id).map(|(_, term, leader)| (term, leader));
            if now != Some((term, leader)) {
                return Err("its log has changed".into());
            }
            Ok(force_membership(&context.wal, id, context.raft_id, forced)?)
        })
        .await
    }

    /// Recreates, empty, a partition that has no replica left. `split` is the last one that it took part in.
    ///
    /// Fails without a change if this node has a log of it. Not cancel safe.
    pub async fn recreate_partition(
        &self,
        id: PartitionId,
        split: Option<Split>,
        term_floor: u64,
    ) -> Result<(), OpenError> {
        // Opening it first disarms an earlier replica's tombstone, which would delete the new files.
        self.open_partition(id).await?;
        let now = WallTime(self.clock.wall_us());
        self.rewrite(id, move |context| {
            let _creating = context.forks.creating.lock();
            if context.wal.last(id).is_some() {
                return Err("it has a replica here".into());
            }
            write_empty(context, id, split, now)?;
            let forced = ForcedEntries {
                term_floor,
                ..ForcedEntries::default()
            };
            Ok(force_membership(&context.wal, id, context.raft_id, forced)?)
        })
        .await
    }

    /// Closes the replica, runs `work` on its files, and opens it again whether or not that succeeded.
    async fn rewrite(
        &self,
        id: PartitionId,
        work: impl FnOnce(&ReplicaContext) -> Rewritten + Send + 'static,
    ) -> Result<(), OpenError> {
        let failed = |reason: String| OpenError::Start(id, reason);
        let stopping = self.hosting.lock().await;
        let Some(replica) = self.replica(id).filter(|_| !*stopping) else {
            return Err(failed("it is not open here".to_owned()));
        };
        let deadline = Instant::now() + OPEN_WAIT;
        while !self.close(&replica).await {
            if Instant::now() >= deadline {
                return Err(failed("it is not open here".to_owned()));
            }
            sleep(OPEN_POLL).await;
        }
        let disk = Arc::clone(&replica.handle().link.disk);
        let lock = disk.lock().await;
        disk.supersede();
        let context = replica.context().clone();
        let rewritten = run_blocking(&*self.vfs, move || work(&context)).await;
        drop(lock);
        let started = start(&self.supervisor, replica.clone()).await;
        if started.is_err() && replica.handle().link.actor().is_none() {
            drop(self.supervisor.cast(SupervisorMsg::Restart(replica, 0)));
        }
        let rewritten = rewritten.map_err(|error| failed(error.to_string()))?;
        rewritten.map_err(|error| failed(error.to_string())).and(started)
    }

    fn replica(&self, id: PartitionId) -> Option<AnyReplica> {
        if id != PartitionId::CATALOG {
            let handle = Arc::clone(self.partition(id)?);
            return Some(AnyReplica::Partition(handle, self.context.for_partition(id)));
        }
        let context = ReplicaContext {
            dir: self.data_dir.join("catalog"),
            ..self.context.clone()
        };
        Some(AnyReplica::Catalog(Arc::clone(&self.catalog), context))
    }
}

/// Replaces an empty replica's directory. The new one is staged, and then published by one rename.
fn write_empty(context: &ReplicaContext, id: PartitionId, split: Option<Split>, now: WallTime) -> Rewritten {
    let (vfs, staging) = (&context.vfs, context.dir.with_extension(STAGING_EXTENSION));
    let name = sole_voter_checkpoint(context.raft_id)?;
    let applied = (name.index, name.term, name.leader);
    vfs.remove_dir_all(&staging)?;
    let (store, _) = CheckpointStore::open(Arc::clone(vfs), staging.clone(), id)?;
    let mut checkpoint = store.begin(true)?;
    for (key, row) in PartitionMachine::empty_rows(id, split, now) {
        checkpoint.row(&codec::encode(&key), Some(&codec::encode(&row)))?;
    }
    checkpoint.finish(applied, name.membership, Vec::new())?;
    Generation::switch(vfs, &staging, 0, applied)?;
    vfs.remove_dir_all(&context.dir)?;
    vfs.rename(&staging, &context.dir)?;
    vfs.sync_dir(&context.data_dir.join("partitions"))?;
    failpoint::hit("replica-names-synced");
    Ok(context.wal.restart_behind(id, applied)?)
}
