//! *Wipes* this node's files: removes everything that its replicas have deleted. Maintenance does the work,
//! with its usual steps. This file asks for them and waits. See `docs/internals/wipes.md`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use laneway_core::ids::PartitionId;
use laneway_core::state::value_lane;
use laneway_raft::run_blocking;
use laneway_storage::checkpoint::CheckpointStore;
use laneway_storage::payload::PayloadWipe;
use laneway_storage::snapshot::{Generation, SnapshotOffer};
use tokio::time::{Instant, sleep};

use super::Replicas;
use crate::driver::{Common, Handle};
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::partition::{PartitionHandle, Running};
use crate::tasks::report_error;

const POLL: Duration = Duration::from_millis(50);

/// A reply reads a replaced value after its entry is applied, so a wipe leaves it this long.
const REPLY_GRACE: Duration = Duration::from_secs(1);

/// A wait that lasts this long is reported as a failure, again and again.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Each replica of a node, and how often it was opened. It changes when a replica may have got other files.
pub type Openings = Vec<(PartitionId, u64)>;

fn unfinished(reason: impl std::fmt::Display) -> RequestError {
    let message = format!("cannot wipe deleted data: {reason}");
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}

async fn wait_for(
    what: &str,
    mut is_done: impl FnMut() -> Result<bool, RequestError>,
) -> Result<(), RequestError> {
    let mut reported = Instant::now();
    while !is_done()? {
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            report_error(format_args!("the wipe of deleted data waits for {what}"));
        }
        sleep(POLL).await;
    }
    Ok(())
}

impl Replicas {
    fn each_replica<T>(&self, visit: impl Fn(Common<'_>) -> T) -> Vec<T> {
        let mut all = Vec::from_iter(self.partitions().iter().map(|it| visit(it.common())));
        all.push(visit(self.catalog.common()));
        all
    }

    pub fn openings(&self) -> Openings {
        self.each_replica(|replica| (replica.id, replica.link.disk.open_count()))
    }

    async fn until_applied(&self, id: PartitionId, index: u64) -> Result<(), RequestError> {
        let has_applied = || Ok(self.own_partition(id)?.applied_index.load(Ordering::Acquire) >= index);
        wait_for(&format!("partition {id} to catch up"), has_applied).await
    }

    /// Removes from all files what the partitions had deleted at these log indexes, and what the catalog has
    /// deleted. `indexes` has every hosted partition, in order. The result holds while the returned
    /// [`Self::openings`] last. After an error or a crash, call it again.
    pub async fn wipe(&self, indexes: &[(PartitionId, u64)]) -> Result<Openings, RequestError> {
        for &(id, index) in indexes {
            self.until_applied(id, index).await?;
        }
        let openings = self.openings();
        let ids = indexes.iter().map(|(id, _)| *id).chain([PartitionId::CATALOG]);
        let unchanged = |is_done: bool| {
            let is_same = self.openings() == openings && ids.clone().eq(openings.iter().map(|it| it.0));
            is_same
                .then_some(is_done)
                .ok_or_else(|| unfinished("a replica was opened or moved"))
        };
        wait_for("free disk space", || unchanged(!self.disk.is_reserve_used_up())).await?;
        let (partitions, mut beginning) = (self.partitions(), Vec::new());
        for partition in &partitions {
            beginning.push(begin_wipe(partition));
        }
        let wipes = try_join_all(beginning).await?;
        let wal = self.wal.clone();
        self.blocking(move || wal.retire_segments()).await?;
        self.each_replica(|it| it.link.full_checkpoints_due.fetch_add(1, Ordering::AcqRel));
        let waiting = || self.each_replica(|it| it.link.full_checkpoints_due.load(Ordering::Acquire) > 0);
        wait_for("checkpoints", || unchanged(!waiting().contains(&true))).await?;
        let are_rewritten = || unchanged(wipes.iter().all(PayloadWipe::is_done));
        wait_for(
            "backlog files, which may be damaged or lack disk space",
            are_rewritten,
        )
        .await?;
        // A snapshot that was begun before now may have links to the old files.
        for (id, _) in &openings {
            let is_released = || unchanged(self.context.snapshots.purge_limit(*id).is_none());
            wait_for("a backup or a snapshot to end", is_released).await?;
        }
        let (wal, below) = (self.wal.clone(), self.wal.retired_below());
        let are_released = || unchanged(wal.segments().iter().all(|segment| segment.id >= below));
        wait_for(
            "the old log, which the archive or a backup may need",
            are_released,
        )
        .await?;
        if self.blocking(move || wal.has_retired_files()).await? {
            return Err(unfinished("a log segment could not be deleted; restart the node"));
        }
        let (snapshots, vfs) = (Arc::clone(&self.context.snapshots), Arc::clone(&self.vfs));
        self.blocking(move || snapshots.remove_undeleted(&*vfs)).await?;
        self.remove_old_files().await?;
        unchanged(true)?;
        Ok(openings)
    }

    /// Removes the partial snapshots that the replicas have overtaken by their logs, and any old checkpoint.
    async fn remove_old_files(&self) -> Result<(), RequestError> {
        let cut = |it: &Common<'_>| it.checkpoint_index.load(Ordering::Acquire);
        for (id, disk, cut) in self.each_replica(|it| (it.id, Arc::clone(&it.link.disk), cut(&it))) {
            let (vfs, lock) = (Arc::clone(&self.vfs), disk.lock().await);
            let base = match id {
                PartitionId::CATALOG => self.data_dir.join("catalog"),
                id => self.context.for_partition(id).dir,
            };
            if disk.is_superseded() {
                return Err(unfinished("a snapshot is being installed"));
            }
            let settle = move || {
                let (_lock, mut generation) = (lock, Generation::find(&*vfs, &base)?);
                // Only the opening of the replica may finish a switch, because it must restart the log first.
                if generation.restart.is_none() {
                    generation.settle(&vfs, Some(cut))?;
                }
                // A checkpoint only logs a failure to delete its predecessor. Opening deletes it or fails.
                CheckpointStore::open(vfs, generation.dir, id).map(drop)
            };
            self.blocking(settle).await?;
        }
        Ok(())
    }

    /// Makes and holds a new snapshot, without what the group had deleted at `index`.
    pub async fn wiped_snapshot(&self, id: PartitionId, index: u64) -> Result<SnapshotOffer, String> {
        let wiped = async {
            let Some(partition) = self.partition(id) else {
                return Ok(None);
            };
            self.until_applied(id, index).await?;
            let (stores, wipe) = (partition.stores()?, begin_wipe(partition).await?);
            wait_for("backlog files", || {
                if !Arc::ptr_eq(&stores, &partition.stores()?) {
                    return Err(unfinished("the replica was reopened"));
                }
                // The snapshot is then refused with that reason.
                Ok(wipe.is_done() || self.disk.is_low() || !stores.damaged().is_empty())
            })
            .await?;
            Ok::<_, RequestError>(Some(wipe))
        };
        let group = self.group(id).ok_or("the replica is closed")?;
        // The export needs the wipe too, for the messages that it copies from the log.
        let _wipe = wiped.await.map_err(|error| error.message)?;
        let snapshots = group.snapshots().ok_or("the replica makes no snapshots")?;
        snapshots.offer(u64::MAX).await
    }

    async fn blocking<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, RequestError> {
        run_blocking(&*self.vfs, work)
            .await
            .map_err(unfinished)?
            .map_err(unfinished)
    }
}

async fn begin_wipe(partition: &PartitionHandle) -> Result<PayloadWipe, RequestError> {
    let _turn = partition.common().link.beginning_wipe.lock().await;
    let stores = partition.stores()?;
    let list = |running: &Running| {
        (
            running.machine.deleted_payloads(),
            running.last_deferred_release(),
        )
    };
    let (deleted, last) = partition.look(list).await?;
    if last.is_some() || deleted.iter().any(|(lane, _)| *lane == value_lane(lane.slot())) {
        sleep(REPLY_GRACE).await;
    }
    let current = partition.stores()?;
    if !Arc::ptr_eq(&stores, &current) {
        return Err(unfinished("the replica was reopened"));
    }
    let begin = move |running: &Running| {
        running.release_values_early(last);
        current.payloads.begin_wipe(deleted)
    };
    partition.look(begin).await
}
