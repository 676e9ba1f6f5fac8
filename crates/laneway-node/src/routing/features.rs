//! The cluster's feature level. Proposers check it; `apply` never does.
//!
//! The catalog leader raises it in three steps: ask every member what it supports, have every member pin the
//! new level in its data directory, then commit the level. So no member can receive a newer command and still
//! be rolled back. No function here returns less than the floor: `migrate` brings older data up to it.
//!
//! | The caller | Asks with |
//! | --- | --- |
//! | cannot work below a level | [`Router::require_level`] |
//! | would store or return less below it, at a gateway | [`Router::has_level`], [`Router::learn_level`] |
//! | would store or return less below it, at a partition's leader | [`known_level`] |
//! | loses nothing by an older form | [`feature_level`] |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::catalog::CatalogReply;
use laneway_core::ids::PartitionId;
use laneway_raft::{FeatureLevel, node_number, run_blocking};
use laneway_replica::Replicas;
use laneway_replica::level::{ClusterLevel, stored_level};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{AtLeader, AtNode, Router};
use crate::api::{ErrorClass, ErrorCode, FeatureSupport, RequestError};
use crate::background::{report_error, report_request_error};
use crate::migrate;

const PIN_TIMEOUT: Duration = Duration::from_secs(3);
const BOOTSTRAP_POLL: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(500);

/// The highest level whose forms this node may use now. The cluster's level can be higher.
pub(crate) fn feature_level(replicas: &Replicas) -> FeatureLevel {
    replicas.level().get().unwrap_or(FeatureLevel::FLOOR)
}

/// Like [`feature_level`], but fails with `no_leader` until this node has read the catalog. A gateway then
/// retries, and a background task skips its round.
pub(crate) fn known_level(replicas: &Replicas) -> Result<FeatureLevel, RequestError> {
    match replicas.level().get() {
        Some(level) => Ok(level),
        // A new cluster gets no level while a member is missing, and still serves.
        None if replicas.catalog.progress().has_caught_up => Ok(FeatureLevel::FLOOR),
        None => Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::NoLeader,
            "nothing was done: this node does not know the cluster's feature level yet; retry after a moment",
        )),
    }
}

/// The text of a refusal at a `level` below `needed`.
pub(crate) fn level_too_low(action: &str, needed: FeatureLevel, level: FeatureLevel) -> String {
    format!(
        "{action} needs feature level {needed}, and the cluster is at level {level}: upgrade every node, then run laneway ctl cluster finalize"
    )
}

impl Router {
    /// See [`feature_level`].
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        feature_level(&self.replicas)
    }

    /// Makes a node that has not read the catalog yet catch up with its leader, or fails as `Unavailable`.
    pub(crate) async fn require_catalog(&self) -> Result<(), RequestError> {
        match known_level(&self.replicas) {
            Ok(_) => Ok(()),
            Err(_) => self.catalog_up_to_date().await,
        }
    }

    /// In a debug build, panics if this node sends or receives a verb that the cluster cannot allow yet.
    ///
    /// The catalog's replica may lag, so its level alone proves nothing. But a cluster is never raised above
    /// a member's `feature_level_max`, which is how a test makes a node act as an older release. Only a
    /// restored catalog can have a higher level.
    pub(crate) fn debug_assert_level(&self, verb: u8, needed: FeatureLevel) {
        let max = self.replicas.settings.feature_level_max;
        debug_assert!(
            needed <= max || needed <= self.feature_level(),
            "verb {verb} needs feature level {needed}, and this node is limited to level {max}"
        );
    }

    /// Rejects `action` unless the cluster has reached `needed`.
    pub(crate) async fn require_level(&self, needed: FeatureLevel, action: &str) -> Result<(), RequestError> {
        if self.feature_level() >= needed {
            return Ok(());
        }
        let level = self.raise_level(RaiseLevel::IfUnset).await?;
        if level >= needed {
            return Ok(());
        }
        Err(conflict(level_too_low(action, needed, level)))
    }

    /// For a request that also works below `needed`. Errors: as [`Self::learn_level`].
    pub(crate) async fn has_level(&self, needed: FeatureLevel) -> Result<bool, RequestError> {
        if self.feature_level() >= needed {
            return Ok(true);
        }
        Ok(needed <= self.replicas.settings.feature_level_max && self.learn_level().await? >= needed)
    }

    /// The cluster's level, with every finalize that has returned. Usually it makes no call.
    ///
    /// It needs the catalog's leader only if this node knows no level, or has pinned a higher one than it
    /// knows: a finalize is then under way, or was committed where this node could not see it.
    pub(crate) async fn learn_level(&self) -> Result<FeatureLevel, RequestError> {
        let is_current = |known: &FeatureLevel| !self.has_pinned(FeatureLevel(known.0.saturating_add(1)));
        let Some(known) = self.replicas.level().get().filter(is_current) else {
            return Box::pin(self.raise_level(RaiseLevel::IfUnset)).await;
        };
        // A node that joined after a finalize has not pinned it, and may still be copying the catalog.
        if known < self.replicas.settings.feature_level_max && !self.has_asked_level.load(Ordering::Acquire) {
            drop(Box::pin(self.raise_level_by(Instant::now(), RaiseLevel::IfUnset)).await);
        }
        Ok(self.feature_level())
    }

    fn has_pinned(&self, level: FeatureLevel) -> bool {
        self.peers
            .as_ref()
            .is_some_and(|peers| peers.requires_level(level))
    }

    /// Returns the cluster's level afterwards.
    pub(crate) async fn raise_level(&self, request: RaiseLevel) -> Result<FeatureLevel, RequestError> {
        self.raise_level_by(self.leader_deadline(), request).await
    }

    async fn raise_level_by(
        &self,
        leader_by: Instant,
        request: RaiseLevel,
    ) -> Result<FeatureLevel, RequestError> {
        let level = self
            .at_group_with(self, leader_by, PartitionId::CATALOG, request)
            .await?;
        self.replicas.level().raise(level);
        self.has_asked_level.store(true, Ordering::Release);
        Ok(self.feature_level())
    }

    /// The level in this node's replica of the catalog, and its entry's revision.
    pub(crate) fn stored_level(&self) -> Option<(FeatureLevel, u64)> {
        stored_level(&self.replicas.catalog.machine())
    }

    /// Whether this node's replica of the catalog has a level, and needs no migration.
    pub(crate) fn has_stored_floor(&self) -> bool {
        self.stored_level()
            .is_some_and(|(level, _)| level >= FeatureLevel::FLOOR)
    }

    /// Has every member pin `level`. Each has pinned the floor already, so with that level this only asks.
    pub(crate) async fn pin_members(
        &self,
        level: FeatureLevel,
    ) -> Vec<(u16, Result<FeatureSupport, String>)> {
        let members = self.replicas.catalog.group().map(|group| group.members());
        let ids = members
            .iter()
            .flat_map(|members| members.voters.union(&members.learners));
        let mut nodes: BTreeSet<u16> = ids.copied().map(node_number).collect();
        nodes.insert(self.local.identity().node);
        join_all(
            nodes
                .into_iter()
                .map(|node| async move { (node, self.pin_at(node, level).await) }),
        )
        .await
    }

    async fn pin_at(&self, node: u16, level: FeatureLevel) -> Result<FeatureSupport, String> {
        if node == self.local.identity().node {
            return self.pin(level).await;
        }
        let response = self.ask_node(node, PIN_TIMEOUT, &PinLevel(level)).await;
        response.map_err(|error| error.to_string())
    }

    /// Closes this node's data directory and peer port to binaries below `level`.
    async fn pin(&self, level: FeatureLevel) -> Result<FeatureSupport, String> {
        let max = self.replicas.settings.feature_level_max;
        if level > max {
            return Err(format!("it supports feature levels up to {max}"));
        }
        let local = Arc::clone(&self.local);
        let min = run_blocking(&*self.replicas.vfs, move || local.pin_level(level))
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("cannot store the feature level: {error}"))?;
        if let Some(peers) = &self.peers {
            peers.require_level(min);
        }
        Ok(FeatureSupport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            min,
            max,
        })
    }

    /// As [`Self::pin_members`], but every member must succeed. Returns each one's highest level.
    async fn pin_all(&self, level: FeatureLevel) -> Result<Vec<(FeatureLevel, u16)>, RequestError> {
        let responses = self.pin_members(level).await.into_iter();
        responses
            .map(|(node, response)| match response {
                Ok(support) => Ok((support.max, node)),
                Err(reason) => Err(RequestError::of(
                    ErrorClass::Unavailable,
                    ErrorCode::Retry,
                    format!("setting the feature level needs every member, and node {node} did not confirm ({reason}): start or remove it, then retry"),
                )),
            })
            .collect()
    }

    /// Gives a new or migrating cluster its level, and pins the level on a node that joined after it was set.
    pub(crate) async fn follow_level(&self) {
        let mut pinned = FeatureLevel::FLOOR;
        loop {
            let level = self.feature_level();
            if level > pinned {
                match self.pin(level).await {
                    Ok(support) => pinned = support.min,
                    Err(error) => report_error(error),
                }
            }
            let mut pause = POLL;
            if !self.has_stored_floor() {
                if !self.replicas.leads(PartitionId::CATALOG) {
                    pause = BOOTSTRAP_POLL;
                } else if let Err(error) = self.raise_level(RaiseLevel::IfUnset).await {
                    report_request_error(error.class, error);
                }
                // The leader may have no level either, and background work waits to learn that.
                if self.knows_leader(PartitionId::CATALOG) {
                    drop(self.require_catalog().await);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }
}

fn conflict(message: String) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

/// Asks a node to pin this level.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PinLevel(FeatureLevel);

impl AtNode for PinLevel {
    type Host = Router;
    type Answer = FeatureSupport;

    async fn run(self, router: &Router, _: u16) -> Result<FeatureSupport, String> {
        router.pin(self.0).await
    }
}

/// Raises the cluster to the highest level that all members support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RaiseLevel {
    /// Only if the cluster is new. Older data is migrated, and stays at the floor.
    IfUnset,
    /// Rejected while members differ in their highest level.
    Finalize,
}

impl AtLeader<Router> for RaiseLevel {
    // Idempotent, so it is retried like a read.
    const WRITES: bool = false;
    type Answer = FeatureLevel;

    async fn run(self, router: &Router, _: PartitionId) -> Result<FeatureLevel, RequestError> {
        let catalog = &router.replicas.catalog;
        loop {
            catalog.read_index().await?;
            migrate::commit_floor(&router.replicas, &router.local).await?;
            let stored = router.stored_level();
            if let (Some((level, _)), Self::IfUnset) = (stored, self) {
                return Ok(level);
            }
            let supported = router.pin_all(FeatureLevel::FLOOR).await?;
            let (common, node) = *supported.iter().min().expect("this node is listed");
            if self == Self::Finalize && supported.iter().any(|(max, _)| *max > common) {
                return Err(conflict(format!(
                    "node {node} supports feature levels only up to {common}: upgrade it or remove its feature_level_max, then retry"
                )));
            }
            if let Some((level, _)) = stored.filter(|(level, _)| *level >= common) {
                return Ok(level);
            }
            router.pin_all(common).await?;
            match catalog
                .propose(ClusterLevel::command(common, stored))
                .await?
                .answer
            {
                CatalogReply::Registry(Ok(_)) => {
                    tracing::info!(feature_level = common.0, "feature level set");
                    return Ok(common);
                }
                // A concurrent request won.
                CatalogReply::Registry(Err(_)) if router.stored_level() != stored => {}
                other => return Err(super::unexpected(&other)),
            }
        }
    }
}
