//! Hand-over and resume. Any node changes the fence's row, and then waits for the archiver to act on it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::registry::{Write, tables};
use laneway_raft::run_blocking;
use laneway_replica::fence::Fence;
use laneway_storage::failpoint;
use tokio::sync::watch;

use super::archive::{ArchiveState, Archiving};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::registry::Registry;

/// How long a request waits for the archiver, which goes on afterwards.
const ARCHIVER_WAIT: Duration = Duration::from_secs(20);

/// The fence as the catalog has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceRow {
    pub fence: Option<Fence>,
    revision: u64,
}

/// Why a hand-over or a resume did not finish.
#[derive(Debug, thiserror::Error)]
pub enum HandOverError {
    #[error("a standby was promoted in place of this cluster, so it will not serve again")]
    Superseded,
    #[error("nothing was done, because the archive is not working: {0}")]
    NotWorking(String),
    /// The text says what the archiver waits for.
    #[error("{0}")]
    Unfinished(String),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Archiving {
    /// Why this node serves no clients, if it does not.
    pub fn fence(&self) -> Option<Fence> {
        self.router.replicas.catalog.fence()
    }

    pub fn watch_fence(&self) -> watch::Receiver<Option<Fence>> {
        self.router.replicas.catalog.watch_fence()
    }

    /// Fences this node for good, because it has seen a promotion. A file keeps that, since the catalog may
    /// have no quorum.
    pub fn supersede(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (local, file) = (Arc::clone(&self.router.local), self.fence_file());
            let write = move || local.write_beside(&file, &[], failpoint::VOTERS);
            let written = run_blocking(&**self.router.local.vfs(), write).await;
            self.router.replicas.catalog.supersede_locally();
            if let Err(error) = written.map_err(io::Error::other).and_then(|written| written) {
                tracing::error!(%error, "cannot store the fence on this node's disk");
            }
        })
    }

    /// Fences the other nodes through the catalog, after this one has seen a promotion. It can be repeated.
    pub fn record_superseded(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let row = self.fence_row().await?;
            if row.fence == Some(Fence::Superseded) {
                return Ok(());
            }
            self.set_fence(row, Some(Fence::Superseded)).await
        })
    }

    pub(super) fn load_fence_file(&self) {
        let replicas = &self.router.replicas;
        let exists = replicas.vfs.exists(&replicas.data_dir.join(self.fence_file()));
        if exists.is_ok_and(|exists| exists) {
            replicas.catalog.supersede_locally();
        }
    }

    /// The name has the cluster's id, so that a recovered copy is not fenced.
    fn fence_file(&self) -> String {
        format!("superseded-{:016x}", self.cluster_id())
    }

    /// The newest committed row.
    pub fn fence_row(&self) -> BoxFuture<'_, Result<FenceRow, RequestError>> {
        Box::pin(async move {
            let registry = self.registry();
            registry.sync(tables::ARCHIVE_FENCE).await?;
            let row = registry.get(tables::ARCHIVE_FENCE, self.cluster_id().into());
            Ok(FenceRow {
                fence: row.as_ref().map(|row| Fence::decode(&row.value)),
                revision: row.map_or(0, |row| row.revision),
            })
        })
    }

    /// Replaces the row, unless it has changed since it was read.
    pub fn set_fence(&self, read: FenceRow, fence: Option<Fence>) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let write = Write {
                table: tables::ARCHIVE_FENCE,
                key: self.cluster_id().into(),
                value: fence.map(|fence| Bytes::copy_from_slice(&fence.encode())),
                if_revision: Some(read.revision),
                ttl_seconds: None,
            };
            let written = self.registry().write(write).await?;
            written.map_err(|_| conflict("another hand-over or resume came in between: check the status"))
        })
    }

    /// After the fence is committed, waits until no partition can accept another client's write.
    ///
    /// It raises the catalog's version, by deleting queue 0, which never exists, and waits until every
    /// partition has applied that. A leader accepts nothing while its node's catalog is behind its
    /// partition's version, so all later leaders see the fence.
    pub fn seal(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let raise = CatalogCommand::Repair {
                newest: CatalogVersion(0),
                present: vec![QueueId(0)],
                deleted: Vec::new(),
            };
            let (_, version) = self.router.propose_to_catalog(raise).await?.answer;
            self.router.taken_everywhere(version).await
        })
    }

    /// Stops serving, and returns once the last point is in the archive. It can be repeated.
    pub fn hand_over(&self) -> BoxFuture<'_, Result<(), HandOverError>> {
        Box::pin(async move {
            let row = self.unless_superseded().await?;
            if matches!(row.fence, None | Some(Fence::Resuming)) {
                self.check_can_ship().await?;
                self.set_fence(row, Some(Fence::HandingOver)).await?;
            }
            let unfinished = "the cluster has stopped serving, but its last point is not in the archive yet: repeat the hand-over, or resume";
            self.wait_for_archiver(Fence::HandingOver, Some(Fence::HandedOver), unfinished)
                .await
        })
    }

    /// Undoes a hand-over, and returns once this node serves again. It can be repeated.
    pub fn resume(&self) -> BoxFuture<'_, Result<(), HandOverError>> {
        Box::pin(async move {
            let row = self.unless_superseded().await?;
            if matches!(row.fence, Some(Fence::HandingOver | Fence::HandedOver)) {
                self.set_fence(row, Some(Fence::Resuming)).await?;
            }
            let unfinished =
                "the cluster resumes as soon as the archive confirms that no standby was promoted";
            self.wait_for_archiver(Fence::Resuming, None, unfinished).await
        })
    }

    async fn unless_superseded(&self) -> Result<FenceRow, HandOverError> {
        let row = self.fence_row().await?;
        if self.fence() == Some(Fence::Superseded) {
            return Err(HandOverError::Superseded);
        }
        Ok(row)
    }

    /// A hand-over that is known to get stuck must not stop the cluster.
    async fn check_can_ship(&self) -> Result<(), HandOverError> {
        self.copy_report().await;
        let report = self.report();
        let reason = match (report.state, self.obstacle()) {
            (ArchiveState::Superseded, _) => return Err(HandOverError::Superseded),
            (ArchiveState::Ok | ArchiveState::Starting, None) => return Ok(()),
            (ArchiveState::Ok | ArchiveState::Starting, Some(obstacle)) => format!("it waits for {obstacle}"),
            _ => report.last_error.unwrap_or_default(),
        };
        Err(HandOverError::NotWorking(reason))
    }

    async fn wait_for_archiver(
        &self,
        pending: Fence,
        wanted: Option<Fence>,
        unfinished: &str,
    ) -> Result<(), HandOverError> {
        let mut fence = self.watch_fence();
        let changed = async { fence.wait_for(|now| *now != Some(pending)).await.is_ok() };
        let _ = tokio::time::timeout(ARCHIVER_WAIT, changed).await;
        self.copy_report().await;
        match self.fence() {
            now if now == wanted => Ok(()),
            Some(Fence::Superseded) => Err(HandOverError::Superseded),
            Some(now) if now == pending => {
                let report = self.report();
                let waiting = report.waiting_for.map(|what| format!("it waits for {what}"));
                let reason = waiting.or(report.last_error).map(|reason| format!(" ({reason})"));
                Err(HandOverError::Unfinished(
                    unfinished.to_owned() + &reason.unwrap_or_default(),
                ))
            }
            _ => Err(conflict("another hand-over or resume came in between: check the status").into()),
        }
    }

    pub(super) fn registry(&self) -> Registry {
        Registry {
            router: Arc::clone(&self.router),
        }
    }
}

fn conflict(message: impl std::fmt::Display) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}
