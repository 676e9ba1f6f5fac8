//! Rolling upgrades: the public side of `routing::features`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::registry::tables;
use laneway_core::settings::QueueRow;
use laneway_raft::FeatureLevel;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::api::{FeatureSupport, RequestError};
use crate::migrate::inherited;
use crate::routing::features::{RaiseLevel, known_level};

/// How often a node asks the members what they support, while the cluster is below its highest level.
const SUPPORT_POLL: Duration = Duration::from_secs(2);

/// How often the log repeats that `finalize` is due.
const REMINDER_INTERVAL: Duration = Duration::from_hours(6);

impl Node {
    /// The cluster's feature level, as far as this node knows. It is the floor until the node knows one.
    pub fn feature_level(&self) -> FeatureLevel {
        self.inner.router.feature_level()
    }

    /// `None` until this node knows the level, as with an empty catalog.
    pub fn known_feature_level(&self) -> Option<FeatureLevel> {
        known_level(&self.inner.replicas).ok()
    }

    /// The level to tell clients. A node that knows none reports its highest: if that is too high, a request
    /// is rejected instead of being stored with less.
    pub fn presumed_feature_level(&self) -> FeatureLevel {
        self.known_feature_level()
            .unwrap_or_else(|| self.feature_level_max())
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

    /// Whether the queue's `maxWaitTimeSeconds` has no effect, because it is from before release 0.3.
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
        self.inner.router.pin_members(FeatureLevel::FLOOR).await
    }

    /// Raises the cluster to its members' highest level, which ends rollback. Needs every member. Idempotent.
    pub async fn finalize_upgrade(&self) -> Result<FeatureLevel, RequestError> {
        self.inner.router.raise_level(RaiseLevel::Finalize).await
    }

    /// Whether every member runs and supports a higher level than the cluster has. It makes no call, and may
    /// be a few seconds old.
    pub fn is_finalize_due(&self) -> bool {
        self.feature_level() < self.feature_level_max()
            && self.inner.members_offer_more.load(Ordering::Relaxed)
    }

    pub(super) async fn watch_level(self) {
        tokio::join!(self.inner.router.follow_level(), self.remind_of_finalize());
    }

    async fn remind_of_finalize(&self) {
        let mut reminded: Option<Instant> = None;
        while self.feature_level() < self.feature_level_max() {
            sleep(SUPPORT_POLL).await;
            // Without its catalog, this node knows neither the level nor the members.
            if !self.inner.router.has_stored_floor() {
                continue;
            }
            let (members, level) = (self.feature_support().await, self.feature_level());
            let offer_more = members
                .iter()
                .all(|(_, support)| support.as_ref().is_ok_and(|support| support.max > level));
            self.inner.members_offer_more.store(offer_more, Ordering::Relaxed);
            if offer_more && reminded.is_none_or(|at| at.elapsed() >= REMINDER_INTERVAL) {
                reminded = Some(Instant::now());
                tracing::warn!(
                    feature_level = level.0,
                    "all nodes are upgraded, but new features stay off until you run laneway ctl cluster finalize, which ends rollback"
                );
            }
        }
    }
}
