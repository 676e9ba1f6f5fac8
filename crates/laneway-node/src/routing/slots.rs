//! Routing by the slot table, which changes when a partition is split.
//!
//! Work that depends on the table pins one version of it. Its requests carry that version, and a partition that was
//! split since rejects them. The gateway then waits for the next table and routes again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use laneway_core::ids::{PartitionId, SLOTS};
use laneway_core::slots::SlotTable;
use laneway_replica::Replicas;
use laneway_replica::caller::WhoseOutcome;
use serde::{Deserialize, Serialize};

use super::{AtLeader, Router};
use crate::api::{ErrorClass, ErrorCode, RequestError};

tokio::task_local! {
    static PINNED: Option<Arc<Pinned>>;
}

struct Pinned {
    table: Arc<SlotTable>,
    outdated: AtomicBool,
}

fn pinned() -> Option<Arc<Pinned>> {
    PINNED.try_with(Clone::clone).ok().flatten()
}

/// The version that a request sent now carries: see [`Replicas::fenced`].
pub(super) fn routed_by() -> u16 {
    pinned().map_or(u16::MAX, |pinned| pinned.table.count())
}

/// Records a rejection for an outdated table, and gives it the code that clients know.
pub(super) fn note_outdated(error: RequestError) -> RequestError {
    if !error.is(ErrorCode::WrongPartition) {
        return error;
    }
    if let Some(pinned) = pinned() {
        pinned.outdated.store(true, Ordering::Relaxed);
    }
    RequestError::of(error.class, ErrorCode::Retry, error.message)
}

/// Carries the pinned table into work that is spawned.
pub(crate) fn keep_pinned<F: Future>(work: F) -> impl Future<Output = F::Output> {
    PINNED.scope(pinned(), work)
}

/// For requests to a partition as such, whichever slots it has.
pub(crate) fn unpinned<F: Future>(work: F) -> impl Future<Output = F::Output> {
    PINNED.scope(None, work)
}

impl Router {
    /// The pinned table, or else the newest.
    pub(crate) fn slots(&self) -> Arc<SlotTable> {
        pinned().map_or_else(
            || self.replicas.catalog.slots(),
            |pinned| Arc::clone(&pinned.table),
        )
    }

    /// Runs `work` with `table` pinned. The flag says that a request was rejected as outdated and a newer table is here.
    pub(crate) fn with_table<F: Future>(
        &self,
        table: Arc<SlotTable>,
        work: F,
    ) -> impl Future<Output = (F::Output, bool)> {
        let pinned = Arc::new(Pinned {
            table,
            outdated: AtomicBool::new(false),
        });
        let work = PINNED.scope(Some(Arc::clone(&pinned)), Box::pin(work));
        async move {
            let output = work.await;
            (
                output,
                pinned.outdated.load(Ordering::Relaxed)
                    && self.await_table_beyond(pinned.table.count()).await,
            )
        }
    }

    /// Runs `work` with the newest table pinned, and again if it fails as `Unavailable` because of a split.
    pub(crate) async fn routed<T, F>(&self, work: impl Fn() -> F) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        loop {
            match self
                .with_table(self.replicas.catalog.slots(), async { work().await })
                .await
            {
                (Err(error), true) if error.class == ErrorClass::Unavailable => {}
                (result, _) => return result,
            }
        }
    }

    /// Runs `work` for all partitions at once, so that it covers each slot exactly once.
    pub(crate) async fn on_each_partition<F: Future>(
        &self,
        work: impl Fn(PartitionId) -> F,
    ) -> Vec<F::Output> {
        let mut table = self.replicas.catalog.slots();
        let (mut pending, mut outputs): (Vec<_>, _) = (table.ids().collect(), Vec::new());
        while !pending.is_empty() {
            let calls: Vec<_> = pending
                .iter()
                .map(|id| self.with_table(Arc::clone(&table), work(*id)))
                .collect();
            let mut split = Vec::new();
            for ((output, outdated), id) in join_all(calls).await.into_iter().zip(pending) {
                if outdated {
                    split.push(id);
                } else {
                    outputs.push(output);
                }
            }
            let count = std::mem::replace(&mut table, self.replicas.catalog.slots()).count();
            pending = table
                .ids()
                .filter(|id| split.contains(&table.predecessor(*id, count)))
                .collect();
        }
        outputs
    }

    /// Brings the table up to date if it lacks the partition that a client's id names. Another node may know it already.
    pub(crate) async fn discover(&self, id: PartitionId) -> Result<(), RequestError> {
        let is_new = (self.replicas.partition_count()..SLOTS).contains(&id.0)
            && Box::pin(self.at_leader(PartitionId::CATALOG, PartitionCount)).await? > id.0;
        if is_new && !self.await_table_beyond(id.0).await {
            return Err(self.replicas.catalog.not_taken_up());
        }
        Ok(())
    }

    /// Waits as long as for a leader. Returns whether the table has more than `count` partitions.
    pub(super) async fn await_table_beyond(&self, count: u16) -> bool {
        tokio::time::timeout_at(self.leader_deadline(), self.replicas.catalog.grown_beyond(count))
            .await
            .is_ok()
    }
}

/// Asks for the newest committed partition count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionCount;

impl AtLeader for PartitionCount {
    const WRITES: bool = false;
    type Answer = u16;

    async fn run(self, replicas: &Replicas, _: PartitionId) -> Result<u16, RequestError> {
        replicas.catalog.read_index().await?;
        Ok(replicas.partition_count())
    }
}
