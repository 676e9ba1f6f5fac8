//! How topics count towards a project's `storedBytes`.
//!
//! Topics and subscriptions count with the project's queues. Undelivered messages are in a project of their
//! own and are limited apart, or else they could fill the quota that their own delivery needs. The usage that
//! is shown has both.

use std::sync::Arc;

use super::Admitted;
use crate::migrate::inherited::has_default_quotas;
use crate::quotas::ledger::Ledger;
use crate::quotas::{Amounts, Limits, Quota, Quotas, TOPICS_PROJECT_PREFIX, limit_reached, measure};

/// A copy is stored before its original leaves the inbox, so copies need room beyond a full inbox.
const BACKLOG_FACTOR: u64 = 2;

pub(crate) fn holder_of(project: &str) -> String {
    format!("{TOPICS_PROJECT_PREFIX}{project}")
}

impl Quotas {
    pub(crate) const TOPICS_PROJECT_PREFIX: &str = TOPICS_PROJECT_PREFIX;

    pub(crate) fn set_topic_bytes(&self, project: &str, bytes: u64) {
        self.ledger(project).set_topic_bytes(bytes);
    }

    pub(crate) fn topic_bytes(&self, project: &str) -> u64 {
        let ledgers = self.ledgers.lock();
        ledgers.get(project).map_or(0, |ledger| ledger.topic_bytes())
    }

    /// Measures the undelivered messages in the partitions that respond.
    pub(crate) async fn held_bytes(&self, project: &str) -> u64 {
        let holder = holder_of(project);
        let queues = measure::queue_count(&self.router.replicas.catalog.machine(), &holder);
        if queues == 0 {
            return 0;
        }
        let shares = measure::all_partitions(&self.router, &holder, true).await;
        shares.iter().flatten().map(|(_, share)| share.bytes).sum()
    }

    /// Admits a definition in the catalog that grows by `bytes`: a topic, a subscription, a schedule or a
    /// stream's query. A workflow with its jobs is admitted the same way.
    pub(crate) async fn admit_definition(&self, project: &str, bytes: u64) -> Admitted {
        reserve(self.ledger(project), self.limits(project), bytes).await
    }

    pub(crate) async fn admit_to_inbox(&self, project: &str, bytes: u64) -> Admitted {
        reserve(
            self.ledger(&holder_of(project)),
            self.held_limits(project, 1),
            bytes,
        )
        .await
    }

    pub(crate) async fn admit_to_backlog(&self, project: &str, bytes: u64) -> Admitted {
        // A ledger measures again whenever it is given other limits, so these have their own.
        let ledger = {
            let mut ledgers = self.ledgers.lock();
            let new = || Arc::new(Ledger::new(Arc::clone(&self.router), &holder_of(project)));
            Arc::clone(ledgers.entry(format!("backlogs:{project}")).or_insert_with(new))
        };
        let reserved = reserve(ledger, self.held_limits(project, BACKLOG_FACTOR), bytes).await;
        reserved.map_err(|_| {
            limit_reached(format!(
                "the undelivered messages of project {project} are at its storedBytes quota"
            ))
        })
    }

    /// Inboxes and backlogs may be as many as the project's own queues, and at least half of `queues_max`.
    pub(in crate::quotas) fn limits_of_holder(&self, project: &str) -> Limits {
        let (mut limits, own) = (Limits::default(), self.limits(project)[Quota::Queues]);
        if has_default_quotas(&self.router.replicas.catalog.machine()) {
            let half = u64::from(self.router.replicas.limits.queues_max.div_ceil(2));
            limits[Quota::Queues] = own.map(|own| own.max(half));
        }
        limits
    }

    fn held_limits(&self, project: &str, factor: u64) -> Limits {
        let (mut limits, quota) = (Limits::default(), self.limits(project)[Quota::StoredBytes]);
        limits[Quota::StoredBytes] = quota.map(|quota| quota.saturating_mul(factor));
        limits
    }
}

async fn reserve(ledger: Arc<Ledger>, limits: Limits, bytes: u64) -> Admitted {
    if limits[Quota::StoredBytes].is_none() {
        return Ok(None);
    }
    let mut wanted = Amounts::default();
    wanted[Quota::StoredBytes] = bytes;
    Box::pin(ledger.reserve(limits, wanted, Vec::new)).await.map(Some)
}
