//! Lists and cancels the running changes of the layout, and keeps what undoes them in the catalog.
//!
//! An [`Undo`] is committed before its change, and deleted once that is done. Without its change it has no
//! effect.

use bytes::Bytes;
use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::PartitionId;
use laneway_core::registry::{Table, Write, tables};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::Cluster;
use super::planner::plan;
use super::running::{self, Undo};
use super::survey::Survey;
use crate::api::{ClusterChange, RequestError};
use crate::cluster::operation::{Operation, OperationId};
use crate::cluster::requests::ListBackups;
use crate::routing::layout::{KnownLayout, Layout};
use crate::routing::{AtLeader, unexpected};

/// Holds one [`Stored`] per node under its number, and one for the replication factor under 0.
const TABLE: Table = tables::PLACEMENT_UNDO;

#[derive(Serialize, Deserialize)]
enum Stored {
    /// With the revision of the layout that the change replaces.
    V1(u64, Undo),
}

struct Record {
    /// Of the registry entry.
    revision: u64,
    layout_revision: u64,
    undo: Undo,
}

/// The response is the operation as it was before.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CancelChange(OperationId);

impl AtLeader<Cluster> for CancelChange {
    const WRITES: bool = true;
    type Answer = Operation;

    async fn run(self, cluster: &Cluster, _: PartitionId) -> Result<Operation, RequestError> {
        loop {
            cluster.replicas.catalog.read_index().await?;
            let (known, layout, survey) = cluster.observe().await;
            let operation = find(cluster.running(&plan(&layout, &survey), &survey), self.0)?;
            let next = running::cancel(layout, &survey, &cluster.undos(), self.0)?;
            if cluster.commit(&known, next, &survey).await? {
                return Ok(operation);
            }
        }
    }
}

impl Cluster {
    /// The running changes of members and replicas, as far as the reachable nodes report them.
    pub(crate) async fn running_changes(&self) -> Vec<Operation> {
        match self.observe().await {
            (KnownLayout { layout: None, .. }, _, survey) => running::list_without_layout(&survey),
            (_, layout, survey) => self.running(&plan(&layout, &survey), &survey),
        }
    }

    pub(crate) async fn cancel_change(&self, id: OperationId) -> Result<Operation, RequestError> {
        let router = &self.router;
        if router.refresh_layout().layout.is_some() {
            let deadline = router.leader_deadline();
            let cancelled = router.at_group_with(self, deadline, PartitionId::CATALOG, CancelChange(id));
            let operation = cancelled.await?;
            if let Some(leader) = router.leader_of(PartitionId::CATALOG) {
                self.fetch_layout(leader, u64::MAX).await;
            }
            return Ok(operation);
        }
        let operation = find(self.running_changes().await, id)?;
        if let OperationId::AddNode(node) = id {
            self.list_backups(ListBackups { cancel: Some(id) }).await;
            self.change_cluster(ClusterChange::RemoveNode(node)).await?;
        }
        Ok(operation)
    }

    /// Call before committing the change that replaces `known`.
    pub(super) async fn save_undo(&self, known: &KnownLayout, undo: Undo) -> Result<(), RequestError> {
        let id = undo.id();
        let value = codec::encode(&Stored::V1(known.revision, undo));
        self.write_undo(id, Some(value.into()), None).await
    }

    /// Deletes the records of finished changes, so that later moves are not taken for theirs.
    pub(super) async fn forget_finished(&self, known: &KnownLayout, planned: &Layout, survey: &Survey) {
        for record in self.records() {
            let id = record.undo.id();
            // Until the layout has changed, the change may be about to be committed.
            if known.revision > record.layout_revision
                && find(running::list(planned, survey, &[record.undo], false), id).is_err()
                && let Err(error) = self.write_undo(id, None, Some(record.revision)).await
            {
                tracing::debug!(%error, "cannot forget a finished cluster change yet");
            }
        }
    }

    fn running(&self, planned: &Layout, survey: &Survey) -> Vec<Operation> {
        let is_growing = self.replicas.catalog.growth().is_running();
        running::list(planned, survey, &self.undos(), is_growing)
    }

    pub(super) fn undos(&self) -> Vec<Undo> {
        self.records().into_iter().map(|record| record.undo).collect()
    }

    fn records(&self) -> Vec<Record> {
        let machine = self.replicas.catalog.machine();
        let records = machine.registry_entries(TABLE).filter_map(|(_, entry)| {
            let Stored::V1(layout_revision, undo) = codec::decode(&entry.value).ok()?;
            Some(Record {
                revision: entry.revision,
                layout_revision,
                undo,
            })
        });
        records.collect()
    }

    async fn write_undo(
        &self,
        id: OperationId,
        value: Option<Bytes>,
        if_revision: Option<u64>,
    ) -> Result<(), RequestError> {
        let write = Write {
            table: TABLE,
            key: id.node().unwrap_or(0).into(),
            value,
            if_revision,
            ttl_seconds: None,
        };
        match self
            .replicas
            .catalog
            .propose(CatalogCommand::Registry(write))
            .await?
            .answer
        {
            // On a conflict, a newer change has taken the record's place.
            CatalogReply::Registry(_) => Ok(()),
            other => Err(unexpected(&other)),
        }
    }
}

fn find(running: Vec<Operation>, id: OperationId) -> Result<Operation, RequestError> {
    let found = running.into_iter().find(|operation| operation.id == id);
    found.ok_or_else(|| id.not_running())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_records_are_golden() {
        let replace = Undo::ReplaceNode {
            node: 7,
            address: "h:1".into(),
            overrides_file: true,
        };
        for (undo, bytes) in [
            (Undo::AddNode(7), &b"\x01\0\x09\0\x07"[..]),
            (replace, b"\x01\0\x09\x01\x07\x03h:1\x01"),
            (Undo::Configure { replicas: Some(3) }, b"\x01\0\x09\x02\x01\x03"),
        ] {
            assert_eq!(codec::encode(&Stored::V1(9, undo)), bytes);
        }
    }
}
