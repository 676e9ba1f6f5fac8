//! Limits per project on queues, lanes, stored bytes, subscriptions and schedule runs.
//!
//! The limits are registry entries. The gateway checks them before it proposes, so `apply` knows nothing of
//! quotas. Only requests that add something are checked: receives, deletions, dead-lettering and redrives
//! always work.

mod admit;
mod ledger;
pub(crate) mod measure;
pub(crate) mod schedule_runs;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::registry::{Table, Write, WriteError, tables};
use laneway_storage::codec;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

pub use self::usage::QuotaUsage;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::migrate::inherited::has_default_quotas;
use crate::registry::Registry;
use crate::routing::Router;
use ledger::Ledger;
pub(crate) use ledger::Reservation;

/// Followed by a project's name, it names the project of that one's inboxes and backlogs.
const TOPICS_PROJECT_PREFIX: &str = "topics:";

/// The project of lane queues, of JWTs, and of every request when authentication is off.
pub(crate) const DEFAULT_PROJECT: &str = "default";

pub(crate) const PROJECT_BYTES_MAX: usize = 80;

/// One [`Row`] per project, under the hash of its name.
const TABLE: Table = tables::QUOTAS;

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quota {
    Queues,
    Lanes,
    StoredBytes,
    Subscriptions,
}

impl Quota {
    const ALL: [Self; 4] = [Self::Queues, Self::Lanes, Self::StoredBytes, Self::Subscriptions];

    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queues => "queues",
            Self::Lanes => "lanes",
            Self::StoredBytes => "storedBytes",
            Self::Subscriptions => "subscriptions",
        }
    }
}

/// One value for each [`Quota`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerQuota<T>([T; 4]);

impl<T> std::ops::Index<Quota> for PerQuota<T> {
    type Output = T;

    fn index(&self, quota: Quota) -> &T {
        &self.0[quota as usize]
    }
}

impl<T> std::ops::IndexMut<Quota> for PerQuota<T> {
    fn index_mut(&mut self, quota: Quota) -> &mut T {
        &mut self.0[quota as usize]
    }
}

type Limits = PerQuota<Option<u64>>;
type Amounts = PerQuota<u64>;

/// A project's limits and usage.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ProjectQuotas {
    pub project: String,
    /// Including defaults. `None` is no limit.
    pub limits: PerQuota<Option<u64>>,
    pub used: PerQuota<u64>,
    /// Per minute.
    pub schedule_runs_limit: Option<u64>,
    pub schedule_runs_used: u64,
    /// False if some partition did not respond, so that its lanes and bytes are missing.
    pub complete: bool,
}

/// The stored form. A limit of `None` means the default.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Row {
    project: String,
    limits: Limits,
}

/// A node's view of the quotas.
#[derive(Debug)]
pub(crate) struct Quotas {
    router: Arc<Router>,
    ledgers: Mutex<BTreeMap<String, Arc<Ledger>>>,
    last_usage: Mutex<Option<usage::Measured>>,
    schedule_runs: Mutex<schedule_runs::ScheduleRuns>,
}

impl Quotas {
    pub(crate) fn new(router: Arc<Router>, runs_per_minute: schedule_runs::RunsPerMinute) -> Self {
        Self {
            router,
            ledgers: Mutex::default(),
            last_usage: Mutex::default(),
            schedule_runs: Mutex::new(schedule_runs::ScheduleRuns::new(runs_per_minute)),
        }
    }

    /// Sets the given limits. `None` restores a default.
    pub(crate) async fn set(
        &self,
        project: &str,
        changes: &[(Quota, Option<u64>)],
    ) -> Result<(), RequestError> {
        self.sync().await?;
        loop {
            let (mut limits, revision) = self.stored(project);
            for &(quota, limit) in changes {
                limits[quota] = limit;
            }
            let row = Row {
                project: project.to_owned(),
                limits,
            };
            let write = Write {
                table: TABLE,
                key: key_of(project),
                value: (limits != Limits::default()).then(|| codec::encode(&row).into()),
                if_revision: Some(revision),
                ttl_seconds: None,
            };
            match self.registry().write(write).await? {
                Ok(()) => return Ok(()),
                Err(WriteError::Conflict) => self.sync().await?,
                Err(error) => return Err(limit_reached(format!("cannot store the quotas: {error}"))),
            }
        }
    }

    /// Waits until this node knows every committed quota and queue.
    pub(crate) async fn sync(&self) -> Result<(), RequestError> {
        self.registry().sync(TABLE).await?;
        self.registry().sync(schedule_runs::TABLE).await?;
        self.router.catalog_up_to_date().await
    }

    /// The projects for which a limit is set. One may be listed twice.
    pub(crate) fn projects(&self) -> Vec<String> {
        let entries = self.registry().entries(TABLE).into_iter();
        let rows = entries.filter_map(|(_, entry)| codec::decode::<Row>(&entry.value).ok());
        rows.map(|row| row.project)
            .chain(self.projects_with_schedule_quota())
            .collect()
    }

    /// Measures a project now.
    pub(crate) async fn describe(&self, project: String) -> ProjectQuotas {
        let shares = measure::all_partitions(&self.router, &project, true).await;
        let mut used = Amounts::default();
        used[Quota::StoredBytes] = self.topic_bytes(&project) + Box::pin(self.held_bytes(&project)).await;
        for (_, share) in shares.iter().flatten() {
            used[Quota::Lanes] += share.lanes;
            used[Quota::StoredBytes] += share.bytes;
        }
        let catalog = self.router.replicas.catalog.machine();
        used[Quota::Queues] = measure::queue_count(&catalog, &project);
        used[Quota::Subscriptions] = measure::subscription_count(&catalog, &project);
        drop(catalog);
        ProjectQuotas {
            limits: self.limits(&project),
            schedule_runs_limit: self.schedule_runs_limit(&project),
            schedule_runs_used: self.schedule_runs_used(&project),
            complete: shares.iter().all(Result::is_ok),
            project,
            used,
        }
    }

    /// The limits in force. By default a tenant gets half of each limit that it shares with the other
    /// projects, unless the cluster began without quotas.
    fn limits(&self, project: &str) -> Limits {
        if let Some(owner) = project.strip_prefix(TOPICS_PROJECT_PREFIX) {
            return self.limits_of_holder(owner);
        }
        let (mut limits, _) = self.stored(project);
        if project != DEFAULT_PROJECT && has_default_quotas(&self.router.replicas.catalog.machine()) {
            let shared = &self.router.replicas.limits;
            limits[Quota::Queues].get_or_insert_with(|| shared.queues_max.div_ceil(2).into());
            // A protocol adapter chooses the lanes of its queues itself, so its clients cannot add any.
            if is_project_name(project) {
                limits[Quota::Lanes].get_or_insert_with(|| shared.lanes_max.div_ceil(2).into());
            }
        }
        limits
    }

    /// The limits that were set, and the revision of their entry.
    fn stored(&self, project: &str) -> (Limits, u64) {
        let catalog = self.router.replicas.catalog.machine();
        let Some(entry) = catalog.registry_entry(TABLE, key_of(project)) else {
            return (Limits::default(), 0);
        };
        let row: Row = codec::decode(&entry.value).unwrap_or_default();
        (row.limits, entry.revision)
    }

    fn ledger(&self, project: &str) -> Arc<Ledger> {
        let mut ledgers = self.ledgers.lock();
        if let Some(ledger) = ledgers.get(project) {
            return Arc::clone(ledger);
        }
        let ledger = Arc::new(Ledger::new(Arc::clone(&self.router), project));
        ledgers.insert(project.to_owned(), Arc::clone(&ledger));
        ledger
    }

    fn registry(&self) -> Registry {
        Registry {
            router: Arc::clone(&self.router),
        }
    }
}

/// Whether a key or a quota can name this project. Protocol adapters keep their own queues under other names.
pub(crate) fn is_project_name(name: &str) -> bool {
    (1..=PROJECT_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

fn key_of(project: &str) -> u128 {
    xxh3_128(project.as_bytes())
}

fn limit_reached(message: String) -> RequestError {
    RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_is_golden() {
        let mut row = Row {
            project: "shop".to_owned(),
            limits: Limits::default(),
        };
        row.limits[Quota::Queues] = Some(1);
        row.limits[Quota::Lanes] = Some(2);
        row.limits[Quota::StoredBytes] = Some(3);
        let stored = b"\x01\x04shop\x01\x01\x01\x02\x01\x03\x00";
        assert_eq!(codec::encode(&row), stored);
        assert_eq!(codec::decode::<Row>(stored).unwrap(), row);
        assert_eq!(key_of("shop"), 0x2013_bee7_80ae_9dcc_065b_c032_36a9_a027);
    }
}
