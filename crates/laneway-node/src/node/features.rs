//! Rolling upgrades: the public side of `routing::features`.

use laneway_core::registry::tables;
use laneway_core::settings::QueueRow;
use laneway_raft::FeatureLevel;

use super::Node;
use crate::api::{FeatureSupport, RequestError};
use crate::routing::features::{RaiseLevel, inherited, known_level};

impl Node {
    /// The cluster's feature level, as far as this node knows. It is level 1 until the node knows one.
    pub fn feature_level(&self) -> FeatureLevel {
        self.inner.router.feature_level()
    }

    /// `None` until this node knows the level, as with an empty catalog.
    pub fn known_feature_level(&self) -> Option<FeatureLevel> {
        known_level(&self.inner.replicas).ok()
    }

    /// The level to tell clients. If this node knows none, it is the most likely one.
    pub fn presumed_feature_level(&self) -> FeatureLevel {
        self.inner.router.presumed_level()
    }

    /// Fails as `Unavailable` if this node has not read the catalog yet, and cannot do so now.
    pub async fn require_catalog(&self) -> Result<(), RequestError> {
        self.inner.router.require_catalog().await
    }

    /// The highest level that this node offers.
    pub fn feature_level_max(&self) -> FeatureLevel {
        self.inner.replicas.settings.feature_level_max
    }

    /// Rejects `action` with a conflict unless the cluster has reached `level`.
    pub async fn require_level(&self, level: FeatureLevel, action: &str) -> Result<(), RequestError> {
        self.inner.router.require_level(level, action).await
    }

    /// Whether the cluster has reached `level`, for a request that also works below it.
    pub async fn has_level(&self, level: FeatureLevel) -> Result<bool, RequestError> {
        Box::pin(self.inner.router.has_level(level)).await
    }

    /// Whether the queue's `maxWaitTimeSeconds` has no effect, because it was stored below feature level 3.
    pub fn is_max_wait_inert(&self, queue: &QueueRow) -> bool {
        inherited::is_max_wait_inert(&self.inner.replicas.catalog.machine(), queue)
    }

    /// How this cluster differs from a new one because it was upgraded, in sentences for an operator.
    pub async fn upgrade_notes(&self) -> Result<Vec<String>, RequestError> {
        self.registry().sync(tables::FEATURE_LEVEL).await?;
        Ok(inherited::notes(&self.inner.replicas.catalog.machine()))
    }

    /// What each member supports, or why it did not respond.
    pub async fn feature_support(&self) -> Vec<(u16, Result<FeatureSupport, String>)> {
        self.inner.router.pin_members(FeatureLevel::BASE).await
    }

    /// Raises the cluster to its members' highest level, which ends rollback. Needs every member. Idempotent.
    pub async fn finalize_upgrade(&self) -> Result<FeatureLevel, RequestError> {
        self.inner.router.raise_level(RaiseLevel::Finalize).await
    }
}
