//! Writing and reading the audit trail.

use laneway_core::access::{AccessCommand, AuditAction, AuditEvent, AuditFilter, AuditRecord};
use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::{Access, AccessError, Permission, Principal};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// Longer texts in an event are truncated.
const TEXT_BYTES_MAX: usize = 512;

impl Access {
    /// Commits an audit event. If that fails, the event goes to the log instead.
    pub async fn record(
        &self,
        caller: &Principal,
        action: AuditAction,
        target: &str,
        detail: &str,
    ) -> Result<(), RequestError> {
        let truncated = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let record = AuditRecord {
            actor: truncated(caller.actor()),
            project: caller.project().to_owned(),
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
        // Events name queues, so only those who could create a key for another project see its events.
        if caller.check(Permission::Keys).is_err() || !caller.in_default_project() {
            filter.project = Some(caller.project().to_owned());
        }
        Ok(self
            .router
            .at_leader(PartitionId::CATALOG, ListEvents { filter, limit })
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
