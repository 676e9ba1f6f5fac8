//! The cluster's feature level. Proposers check it; `apply` never does.
//!
//! The catalog leader raises it in three steps: ask every member what it supports, have every member pin the
//! new level in its data directory, then commit the level. So no member can receive a newer command and still
//! be rolled back.

pub(crate) mod inherited;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use laneway_core::catalog::{CatalogCommand, CatalogMachine, CatalogReply};
use laneway_core::ids::PartitionId;
use laneway_core::registry::{Table, Write, tables};
use laneway_raft::{FeatureLevel, node_number, run_blocking};
use laneway_replica::Replicas;
use laneway_replica::partition::PartitionHandle;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{AtLeader, Router, Verb};
use crate::api::{ErrorClass, ErrorCode, FeatureSupport, RequestError};
use crate::background::{report_error, report_request_error};

/// The level is a registry entry, which binaries of every level can read.
const TABLE: Table = tables::FEATURE_LEVEL;
const KEY: u128 = 0;

const PIN_TIMEOUT: Duration = Duration::from_secs(3);
const BOOTSTRAP_POLL: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(500);

/// The level in this node's replica of the catalog.
pub(crate) fn feature_level(replicas: &Replicas) -> FeatureLevel {
    stored_level(replicas).map_or(FeatureLevel::BASE, |(level, _)| level)
}

/// Lets the partition record failures from its next delivery on, if the level allows it.
pub(crate) fn allow_histories(replicas: &Replicas, partition: &PartitionHandle) {
    let allowed = &partition.may_keep_histories;
    if !allowed.load(Ordering::Relaxed) && feature_level(replicas) >= FeatureLevel::RELEASE_0_4 {
        allowed.store(true, Ordering::Relaxed);
    }
}

fn stored_level(replicas: &Replicas) -> Option<(FeatureLevel, u64)> {
    level_in(&replicas.catalog.machine())
}

fn level_in(catalog: &CatalogMachine) -> Option<(FeatureLevel, u64)> {
    let entry = catalog.registry_entry(TABLE, KEY)?;
    let level = u16::from_le_bytes(entry.value[..].try_into().ok()?);
    Some((FeatureLevel(level), entry.revision))
}

impl Router {
    /// The level in this node's replica of the catalog.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        feature_level(&self.replicas)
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
        Err(conflict(format!(
            "{action} needs feature level {needed}, and the cluster is at level {level}: upgrade every node, then run laneway ctl cluster finalize"
        )))
    }

    /// For a request that also works below `needed`, and so must not depend on the catalog's leader. It fails
    /// only while the cluster has no level yet.
    pub(crate) async fn has_level(&self, needed: FeatureLevel) -> Result<bool, RequestError> {
        match self.stored_level() {
            Some((level, _)) if level >= needed => Ok(true),
            Some(_) => {
                // The replica here may lag behind a finalize that has returned.
                let asked =
                    self.at_group_with(self, Instant::now(), PartitionId::CATALOG, RaiseLevel::IfUnset);
                Ok(asked.await.is_ok_and(|level| level >= needed))
            }
            None => Ok(self.raise_level(RaiseLevel::IfUnset).await? >= needed),
        }
    }

    /// Returns the cluster's level afterwards.
    pub(crate) async fn raise_level(&self, request: RaiseLevel) -> Result<FeatureLevel, RequestError> {
        self.at_group_with(self, self.leader_deadline(), PartitionId::CATALOG, request)
            .await
    }

    /// The level and its entry's revision.
    pub(crate) fn stored_level(&self) -> Option<(FeatureLevel, u64)> {
        stored_level(&self.replicas)
    }

    /// Has every member pin `level`. Pinning the base level changes nothing, and so only asks.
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
        let peers = self.peers.as_ref().ok_or("this node has no peers")?;
        let request = vec![
            Bytes::from_static(&[PinLevel::NUMBER]),
            codec::encode(&level).into(),
        ];
        let response = peers.call(node, PIN_TIMEOUT, request).await;
        codec::decode(&response.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }

    pub(crate) async fn serve_pin(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let level = codec::decode(body).map_err(|error| error.to_string())?;
        Ok(vec![codec::encode(&self.pin(level).await?).into()])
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

    /// Gives a new cluster its level, and pins the level on a node that joined after it was set.
    pub(crate) async fn follow_level(self: Arc<Self>) {
        let mut pinned = FeatureLevel::BASE;
        loop {
            let mut pause = POLL;
            match self.stored_level() {
                Some((level, _)) if level > pinned => match self.pin(level).await {
                    Ok(support) => pinned = support.min,
                    Err(error) => report_error(error),
                },
                Some(_) => {}
                None if self.replicas.leads(PartitionId::CATALOG) => {
                    if let Err(error) = self.raise_level(RaiseLevel::IfUnset).await {
                        report_request_error(error.class, error);
                    }
                }
                None => pause = BOOTSTRAP_POLL,
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Runs on the catalog's leader before it commits level 3 or higher. It does nothing once the cluster has
/// that level.
async fn record_inherited(replicas: &Replicas) -> Result<(), RequestError> {
    let writes = {
        let catalog = replicas.catalog.machine();
        match level_in(&catalog) {
            Some((level, _)) if level >= FeatureLevel::RELEASE_0_3 => return Ok(()),
            stored => inherited::entries(&catalog, stored.is_some()),
        }
    };
    for write in writes {
        match replicas
            .catalog
            .propose(CatalogCommand::Registry(write))
            .await?
            .answer
        {
            CatalogReply::Registry(Ok(_)) => {}
            other => return Err(super::unexpected(&other)),
        }
    }
    Ok(())
}

fn conflict(message: String) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

/// Asks a node to pin the level that follows the verb. The response is its [`FeatureSupport`].
pub(crate) struct PinLevel;

/// Raises the cluster to the highest level that all members support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RaiseLevel {
    /// Only if the catalog has no level: the cluster is new, or its data is from version 0.1.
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
            let stored = router.stored_level();
            if let (Some((level, _)), Self::IfUnset) = (stored, self) {
                return Ok(level);
            }
            let supported = router.pin_all(FeatureLevel::BASE).await?;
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
            if common >= FeatureLevel::RELEASE_0_3 {
                record_inherited(&router.replicas).await?;
            }
            let write = Write {
                table: TABLE,
                key: KEY,
                value: Some(Bytes::copy_from_slice(&common.0.to_le_bytes())),
                if_revision: Some(stored.map_or(0, |(_, revision)| revision)),
                ttl_seconds: None,
            };
            match catalog.propose(CatalogCommand::Registry(write)).await?.answer {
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
