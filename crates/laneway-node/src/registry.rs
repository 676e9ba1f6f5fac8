//! Replicated key-value tables for metadata. Reads use this node's replica of the catalog.
//!
//! All table numbers are listed in `registry/tables.rs` of `laneway-core`.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::PartitionId;
use laneway_core::registry::VALUE_BYTES_MAX;
pub use laneway_core::registry::tables;
pub use laneway_core::registry::{Entry, Table, Write, WriteError};
use laneway_replica::Replicas;
use laneway_replica::caller::WhoseOutcome;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::api::RequestError;
use crate::routing::catalog::not_taken_everywhere;
use crate::routing::{AtLeader, Router, unexpected};

const CATCH_UP_POLL: Duration = Duration::from_millis(2);

/// See [`crate::Node::registry`]. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Registry {
    pub(crate) router: Arc<Router>,
}

impl Registry {
    /// Rises with every change of the table.
    pub fn revision(&self, table: Table) -> u64 {
        self.router
            .replicas
            .catalog
            .machine()
            .registry_header(table)
            .revision
    }

    pub fn get(&self, table: Table, key: u128) -> Option<Entry> {
        self.router
            .replicas
            .catalog
            .machine()
            .registry_entry(table, key)
            .cloned()
    }

    pub fn entries(&self, table: Table) -> Vec<(u128, Entry)> {
        let machine = self.router.replicas.catalog.machine();
        machine
            .registry_entries(table)
            .map(|(key, entry)| (key, entry.clone()))
            .collect()
    }

    /// The keys that changed after revision `from`, up to revision `to`. On `None`, read the whole table.
    pub fn changes(&self, table: Table, from: u64, to: u64) -> Option<Vec<u128>> {
        self.router.replicas.catalog.registry_changes(table, from, to)
    }

    /// Why this node cannot store anything now: it is fenced, or reaches no leader of the catalog or of any
    /// partition.
    pub fn outage(&self) -> Option<String> {
        let router = &self.router;
        let fence = router.replicas.catalog.fence();
        fence
            .map(|fence| fence.error().message)
            .or_else(|| router.apart())
            .or_else(|| router.why_unavailable(PartitionId::CATALOG))
            .or_else(|| {
                let reasons: Option<Vec<_>> = router
                    .partition_ids()
                    .map(|id| router.why_unavailable(id))
                    .collect();
                reasons?.pop()
            })
    }

    /// Whether this node is fenced or outside the cluster, so that waiting will not end its outage.
    pub fn is_outside_cluster(&self) -> bool {
        self.router.outsider_refusal().is_some() || self.router.replicas.catalog.fence().is_some()
    }

    /// Waits until reads on this node reflect every write that was committed before the call.
    pub async fn sync(&self, table: Table) -> Result<(), RequestError> {
        let read = Box::pin(self.router.at_group(PartitionId::CATALOG, Revision(table)));
        let revision = self.router.unless_down(PartitionId::CATALOG, read).await?;
        self.catch_up(table, revision.unwrap_or(0)).await
    }

    /// Commits a write, and waits until reads on this node reflect it.
    pub async fn write(&self, write: Write) -> Result<Result<(), WriteError>, RequestError> {
        if write
            .value
            .as_ref()
            .is_some_and(|value| value.len() > VALUE_BYTES_MAX)
        {
            return Ok(Err(WriteError::TooLarge));
        }
        let table = write.table;
        match Box::pin(self.router.propose_to_catalog(CatalogCommand::Registry(write)))
            .await?
            .answer
            .0
        {
            CatalogReply::Registry(Ok(revision)) => {
                let applied = self.catch_up(table, revision).await;
                applied
                    .map(Ok)
                    .map_err(|_| not_taken_everywhere(&*self.router.replicas.catalog))
            }
            CatalogReply::Registry(Err(error)) => Ok(Err(error)),
            other => Err(unexpected(&other)),
        }
    }

    async fn catch_up(&self, table: Table, revision: u64) -> Result<(), RequestError> {
        let deadline = self.router.leader_deadline();
        while self.revision(table) < revision {
            if Instant::now() >= deadline {
                return Err(self.router.replicas.catalog.not_taken_up());
            }
            sleep(CATCH_UP_POLL).await;
        }
        Ok(())
    }
}

/// Asks for a table's newest committed revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Revision(Table);

impl AtLeader for Revision {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, _: PartitionId) -> Result<u64, RequestError> {
        replicas.catalog.read_index().await?;
        Ok(replicas.catalog.machine().registry_header(self.0).revision)
    }
}
