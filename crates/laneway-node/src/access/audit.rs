//! Writing and reading the audit trail.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use laneway_core::access::{AccessCommand, AuditAction, AuditEvent, AuditFilter, AuditRecord};
use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Access, AccessError, Permission, Principal};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Longer texts in an event are truncated.
const TEXT_BYTES_MAX: usize = 512;

/// Receives and fetches are too frequent to commit an event for each. A node records one per caller and queue
/// in this time.
const READ_WINDOW: Duration = Duration::from_secs(600);

/// Pairs of caller and queue that a node remembers. More end the window early.
const RECENT_READS_MAX: usize = 100_000;

/// The reads that were recorded in the current window, as keyed hashes.
#[derive(Debug, Default)]
pub(super) struct RecentReads {
    hasher: RandomState,
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Window {
    end: Option<Instant>,
    reads: BTreeSet<u64>,
}

impl RecentReads {
    fn lock(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }

    fn key(&self, caller: &Principal, action: AuditAction, queue: &str) -> u64 {
        self.hasher.hash_one((caller.actor(), action, queue))
    }
}

impl Access {
    /// Whether a receive or fetch is the first of this caller from this queue in the current window, and so
    /// must be recorded.
    pub fn is_first_read(&self, caller: &Principal, action: AuditAction, queue: &str) -> bool {
        let (key, now) = (self.recent_reads.key(caller, action, queue), Instant::now());
        let mut window = self.recent_reads.lock();
        if window.end.is_none_or(|end| end <= now) || window.reads.len() >= RECENT_READS_MAX {
            window.end = Some(now + READ_WINDOW);
            window.reads.clear();
        }
        window.reads.insert(key)
    }

    /// Makes the next read a first one again, after its event could not be committed.
    pub fn forget_read(&self, caller: &Principal, action: AuditAction, queue: &str) {
        let key = self.recent_reads.key(caller, action, queue);
        self.recent_reads.lock().reads.remove(&key);
    }

    /// Commits an audit event. If that fails, the event goes to the log instead.
    pub async fn record(
        &self,
        caller: &Principal,
        action: AuditAction,
        target: &str,
        detail: &str,
    ) -> Result<(), RequestError> {
        self.record_in(caller.project(), caller, action, target, detail)
            .await
    }

    /// Records an action by the admin of a protocol that has credentials of its own.
    pub async fn record_for_adapter(
        &self,
        actor: &str,
        action: AuditAction,
        target: &str,
        detail: &str,
    ) -> Result<(), RequestError> {
        self.record(&Principal::admin(actor), action, target, detail)
            .await
    }

    /// Records that a queue has expired. With an action of their own, the many expiries of reply queues push
    /// no deletion out of the trail.
    pub(crate) async fn record_expiry(
        &self,
        project: &str,
        queue: &str,
        unused: Duration,
    ) -> Result<(), RequestError> {
        let detail = format!("expiresAfter: no receive for {} s", unused.as_secs());
        self.record_in(
            project,
            &Principal::admin("broker"),
            AuditAction::ExpireQueue,
            queue,
            &detail,
        )
        .await
    }

    /// Like [`Self::record`], in the trail of the given project.
    pub(super) async fn record_in(
        &self,
        project: &str,
        caller: &Principal,
        action: AuditAction,
        target: &str,
        detail: &str,
    ) -> Result<(), RequestError> {
        let truncated = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let record = AuditRecord {
            actor: truncated(caller.actor()),
            project: project.to_owned(),
            action,
            target: truncated(target),
            detail: truncated(detail),
        };
        let committed = self.propose(AccessCommand::Record(record.clone())).await;
        committed
            .map(drop)
            .inspect_err(|error| tracing::warn!(%error, ?record, "cannot commit an audit event"))
    }

    /// Up to `limit` matching events of the projects that `caller` manages, newest first.
    pub async fn audit_events(
        &self,
        caller: &Principal,
        mut filter: AuditFilter,
        limit: usize,
    ) -> Result<Vec<AuditEvent>, AccessError> {
        caller.check(Permission::Audit)?;
        filter.project = caller.visible_project().or(filter.project);
        Ok(self
            .router
            .at_group(PartitionId::CATALOG, ListEvents { filter, limit })
            .await?)
    }
}

/// A linearizable read of audit events.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListEvents {
    filter: AuditFilter,
    limit: usize,
}

impl AtLeader for ListEvents {
    const WRITES: bool = false;
    type Answer = Vec<AuditEvent>;

    async fn run(self, replicas: &Replicas, _group: PartitionId) -> Result<Self::Answer, RequestError> {
        replicas.catalog.read_index().await?;
        Ok(replicas.catalog.machine().audit_events(&self.filter, self.limit))
    }
}
