//! The catalog as gateways use it: changes go to its leader, reads to the replica here.
//!
//! The larger futures are boxed, so that the crates that await them do not compile them again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::PartitionId;
use laneway_core::journal::Position;
use laneway_replica::Replicas;
use laneway_replica::caller::{WhoseOutcome, outcome_unknown};
use laneway_replica::catalog::CatalogHandle;
use laneway_replica::partition::PartitionHandle;
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::join::join_all;
use super::{Router, memory};
use crate::api::{ErrorClass, RequestError};
use crate::routing::{AtLeader, RetryDeadline};

/// One wait for a partition to apply a catalog change. Its replicas may move between two.
const PROPAGATION_WAIT: Duration = Duration::from_millis(200);

impl Router {
    /// Commits a change to the catalog, and returns the reply with the catalog's version. A change that only
    /// adds something is retried after an unknown outcome. Errors: as [`Self::at_group`]; a full catalog is
    /// `Overloaded`.
    pub(crate) async fn propose_to_catalog(
        &self,
        command: CatalogCommand,
    ) -> Result<At<(CatalogReply, u64)>, RequestError> {
        let leader_by = Instant::now() + Duration::from_millis(self.replicas.limits.leader_wait_ms);
        self.propose_to_catalog_by(leader_by, command).await
    }

    /// Like [`Self::propose_to_catalog`], but waits for a leader until `leader_by`.
    pub(crate) fn propose_to_catalog_by(
        &self,
        leader_by: Instant,
        command: CatalogCommand,
    ) -> BoxFuture<'_, Result<At<(CatalogReply, u64)>, RequestError>> {
        Box::pin(async move {
            let mut retry = None;
            loop {
                let change = Catalog(command.clone());
                let error = match self.at_group_by(leader_by, PartitionId::CATALOG, change).await {
                    Err(error) if error.class == ErrorClass::OutcomeUnknown && command.only_adds() => error,
                    answered => return answered,
                };
                let retry = retry.get_or_insert_with(|| RetryDeadline::new(&self.replicas.limits));
                if !retry.wait().await {
                    return Err(error);
                }
            }
        })
    }

    /// Waits until the replica here has every change that was committed before now. A partial read does
    /// without.
    pub(crate) fn catalog_up_to_date(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let sync = Box::pin(async {
                let version = self.at_group(PartitionId::CATALOG, CatalogVersion).await?;
                self.catalog_reaches(version).await?;
                self.replicas.catalog.record_caught_up(version);
                Ok(())
            });
            self.unless_down(PartitionId::CATALOG, sync).await.map(drop)
        })
    }

    /// Waits until the replica here has the change of that version.
    pub(crate) async fn catalog_reaches(&self, version: u64) -> Result<(), RequestError> {
        let catalog = &self.replicas.catalog;
        let mut seen = catalog.version.subscribe();
        let wait = Duration::from_millis(self.replicas.limits.leader_wait_ms);
        match tokio::time::timeout(wait, seen.wait_for(|seen| *seen >= version)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(catalog.not_taken_up()),
        }
    }

    /// Waits until every partition, and the catalog replica here, has applied the catalog up to `version`.
    /// Partitions may still lack deferred changes.
    pub(crate) async fn taken_everywhere(&self, version: u64) -> Result<(), RequestError> {
        self.taken_everywhere_up_to(version).await.map(drop)
    }

    /// [`Self::taken_everywhere`], which returns a version that every partition has reached.
    pub(crate) async fn taken_everywhere_up_to(&self, version: u64) -> Result<u64, RequestError> {
        let reached = self
            .await_due(version, None)
            .await
            .map_err(|partition| not_taken_everywhere(partition))?;
        self.catalog_reaches(version)
            .await
            .map_err(|_| not_taken_everywhere(&*self.replicas.catalog))?;
        Ok(reached)
    }

    /// Makes these partitions copy the catalog up to `version`, with its deferred changes. It waits until
    /// `deadline`, or else for `outcome_wait_ms`.
    pub(crate) async fn catch_up(
        &self,
        partitions: Vec<PartitionId>,
        version: u64,
        deadline: Option<Instant>,
    ) -> Result<(), RequestError> {
        let wait = Duration::from_millis(self.replicas.limits.outcome_wait_ms);
        let deadline = deadline.unwrap_or_else(|| Instant::now() + wait);
        let mut waits = Vec::new();
        for id in partitions {
            if let Some(partition) = self.replicas.handle(id)
                && partition.known_catalog_version() < version
            {
                waits.push(async move {
                    let reaches = Box::pin(self.partition_reaches(partition, version, true));
                    tokio::time::timeout_at(deadline, reaches)
                        .await
                        .map_err(|_| not_taken_everywhere(partition))
                });
            }
        }
        join_all(waits).await.into_iter().collect()
    }

    /// If the version `may_be_deferred`, the leader must be asked to copy it.
    async fn partition_reaches(&self, partition: &PartitionHandle, version: u64, may_be_deferred: bool) {
        let mut local = partition.catalog_version.subscribe();
        while partition.known_catalog_version() < version {
            if (may_be_deferred || !self.is_local(partition.id))
                && let Ok(applied) = self.at_group(partition.id, AwaitCatalog(version)).await
            {
                partition
                    .remote
                    .catalog_version
                    .fetch_max(applied, Ordering::AcqRel);
            } else {
                let _ = tokio::time::timeout(PROPAGATION_WAIT, local.changed()).await;
            }
        }
    }

    /// The first partition that has not applied the due changes up to `version` within `outcome_wait_ms`; one
    /// without a leader is waited for no longer than until `leader_by`.
    pub(crate) async fn lacking(
        &self,
        version: u64,
        leader_by: Option<Instant>,
    ) -> Option<&Arc<PartitionHandle>> {
        self.await_due(version, leader_by).await.err()
    }

    fn await_due(
        &self,
        mut version: u64,
        leader_by: Option<Instant>,
    ) -> BoxFuture<'_, Result<u64, &Arc<PartitionHandle>>> {
        Box::pin(async move {
            let deadline = Instant::now() + Duration::from_millis(self.replicas.limits.outcome_wait_ms);
            // The table must be as new as the change. Partitions that are published later take the change
            // before they serve.
            drop(self.catalog_reaches(version).await);
            let first = leader_by.map_or(deadline, |leader_by| leader_by.min(deadline));
            let progress = self.replicas.catalog.progress();
            if progress.version >= version {
                version = version.min(progress.due);
            }
            if progress.is_due_assumed || version > progress.due {
                // The loop below names a partition that fails.
                drop(
                    self.catch_up(self.partition_ids().collect(), version, Some(first))
                        .await,
                );
            }
            for partition in self
                .replicas
                .catalog
                .slots()
                .ids()
                .filter_map(|id| self.replicas.handle(id))
            {
                if partition.known_catalog_version() >= version {
                    continue;
                }
                let mut taken = tokio::time::timeout_at(
                    first,
                    Box::pin(self.partition_reaches(partition, version, false)),
                )
                .await
                .is_ok();
                if !taken && first < deadline && self.why_unavailable(partition.id).is_none() {
                    taken = tokio::time::timeout_at(
                        deadline,
                        Box::pin(self.partition_reaches(partition, version, false)),
                    )
                    .await
                    .is_ok();
                }
                if !taken {
                    return Err(partition);
                }
            }
            Ok(version)
        })
    }
}

pub(crate) fn not_taken_everywhere(partition: &dyn std::fmt::Display) -> RequestError {
    outcome_unknown(
        "the change is committed but not yet applied in every partition",
        partition,
    )
}

/// A change. One that asks for what is already so is served as a read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Catalog(CatalogCommand);

impl AtLeader for Catalog {
    const WRITES: bool = true;
    type Answer = At<(CatalogReply, u64)>;

    async fn run(self, replicas: &Replicas, _group: PartitionId) -> Result<Self::Answer, RequestError> {
        let catalog = &replicas.catalog;
        if self.unchanged(catalog).is_some() {
            // A deposed leader may not know of a later change, so look again once a quorum has confirmed this
            // one.
            catalog.read_index().await?;
            if let Some(response) = self.unchanged(catalog) {
                return Ok(response);
            }
        }
        let room = Box::pin(memory::admit_copies(replicas, &self.0)).await?;
        let reply = catalog.propose(self.0).await?;
        if let Some(room) = room {
            memory::hold_until_copied(replicas, room, catalog.progress().due);
        }
        Ok(reply.map(|reply| (reply, catalog.version().0)))
    }
}

impl Catalog {
    /// The response without a log entry, if the command changes nothing in the replica here.
    fn unchanged(&self, catalog: &CatalogHandle) -> Option<At<(CatalogReply, u64)>> {
        let position = Position {
            partition: PartitionId::CATALOG,
            term: catalog.leadership.borrow().term,
            index: catalog.applied_index.load(Ordering::Acquire),
        };
        let machine = catalog.machine();
        let answer = (machine.reply_if_unchanged(&self.0)?, machine.version().0);
        Some(At { position, answer })
    }
}

/// The newest committed version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CatalogVersion;

impl AtLeader for CatalogVersion {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, _group: PartitionId) -> Result<u64, RequestError> {
        let catalog = &replicas.catalog;
        catalog.read_index().await?;
        Ok(catalog.version().0)
    }
}

/// Makes a partition apply this catalog version, waits briefly for that, and returns the one that it has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AwaitCatalog(u64);

impl AtLeader for AwaitCatalog {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<u64, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.request_catalog(self.0);
        let mut applied = partition.catalog_version.subscribe();
        drop(tokio::time::timeout(PROPAGATION_WAIT, applied.wait_for(|applied| *applied >= self.0)).await);
        Ok(*applied.borrow())
    }
}
