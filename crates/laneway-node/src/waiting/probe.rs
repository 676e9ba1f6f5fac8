//! Asks a partition's leader what is ready.

use std::time::Duration;

use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use laneway_replica::ready::{Consumer, ReadyKey};
use serde::{Deserialize, Serialize};

use super::Query;
use crate::api::RequestError;
use crate::routing::AtLeader;

/// The time between two rounds of probes.
pub(super) const PERIOD: Duration = Duration::from_millis(700);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// Each consumer with its queue, or `None` for all queues.
    pub(crate) queries: Vec<(Consumer, Option<QueueId>)>,
    /// The leader first confirms with a quorum that it still leads.
    pub(crate) linearizable: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) catalog_version: CatalogVersion,
    /// Only counts above zero.
    pub(crate) ready: Vec<(ReadyKey, usize)>,
}

impl Report {
    pub(super) fn empty(catalog_version: CatalogVersion) -> Self {
        Self {
            catalog_version,
            ready: Vec::new(),
        }
    }

    pub(super) fn of(running: &Running, queries: &[Query]) -> Self {
        let ready = queries
            .iter()
            .flat_map(|(consumer, queue)| running.ready_for(consumer, *queue));
        Self {
            catalog_version: running.machine.catalog_version(),
            ready: ready.collect(),
        }
    }
}

impl AtLeader for Probe {
    const WRITES: bool = false;
    type Answer = At<Report>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Report>, RequestError> {
        let partition = replicas.own_partition(group)?;
        let index = if self.linearizable {
            partition.read_index().await?
        } else {
            0
        };
        if let Some(idle) = partition.occupancy.idle(&self.queries, index) {
            return Ok(idle.map(Report::empty));
        }
        partition
            .look_at(move |running| Report::of(running, &self.queries))
            .await
    }
}
