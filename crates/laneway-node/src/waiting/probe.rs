//! Asks a partition's leader what is ready.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::{CatalogVersion, PartitionId, QueueId, Slot};
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_replica::ready::{Consumer, ReadyKey, ReadySink};
use serde::{Deserialize, Serialize};

use super::{Query, Waiters};
use crate::api::RequestError;
use crate::background::report_request_error;
use crate::routing::AtLeader;

/// Between two probes while the local replica keeps up.
pub(super) const PERIOD: Duration = Duration::from_millis(700);

/// A replica that is further behind lags, and its leader is probed at this rate instead.
const LAG_MAX: Duration = Duration::from_millis(50);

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

impl AtLeader for Probe {
    const WRITES: bool = false;
    type Answer = At<Report>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<At<Report>, RequestError> {
        let partition = replicas.own_partition(group)?;
        if self.linearizable {
            partition.read_index().await?;
        }
        let report = move |running: &Running| Report {
            catalog_version: running.machine.catalog_version(),
            ready: self
                .queries
                .iter()
                .flat_map(|(consumer, queue)| running.ready_for(consumer, *queue))
                .collect(),
        };
        partition.look_at(report).await
    }
}

impl Waiters {
    /// Keeps the board current when the local replica does not, and retries work whose claim failed. Runs
    /// until aborted.
    pub(super) async fn probe_leader(self: Arc<Self>, handle: Arc<PartitionHandle>) {
        let partition = handle.id;
        loop {
            while !self.router.is_local(partition) {
                self.follow_remote(&handle).await;
            }
            tokio::time::sleep(PERIOD).await;
            while let Some(leader_index) = self.probe_once(partition).await {
                tokio::time::sleep(LAG_MAX).await;
                let local = self.replicas.partition(partition);
                if local.is_none_or(|local| local.applied_index.load(Ordering::Acquire) >= leader_index) {
                    break;
                }
            }
        }
    }

    pub(super) fn concerns(&self, query: &Query, partition: PartitionId) -> bool {
        match query {
            (Consumer::Lane { lane, .. }, Some(queue)) => {
                self.router.partition_of_slot(Slot::of(*queue, lane)) == partition
            }
            _ => true,
        }
    }

    pub(super) fn watched_in(&self, partition: PartitionId) -> Vec<Query> {
        let board = self.board.lock();
        let queries = board.watched().map(|(consumer, queue)| (consumer.clone(), queue));
        queries.filter(|query| self.concerns(query, partition)).collect()
    }

    /// Returns the leader's applied index, unless nobody waits or the leader cannot be reached.
    async fn probe_once(&self, partition: PartitionId) -> Option<u64> {
        let queries = self.watched_in(partition);
        if queries.is_empty() {
            return None;
        }
        let report = self
            .router
            .at_group(
                partition,
                Probe {
                    queries,
                    linearizable: false,
                },
            )
            .await
            .inspect_err(|error| report_request_error(error.class, error))
            .ok()?;
        for (key, count) in report.answer.ready {
            self.board.publish(partition, &key, count);
        }
        Some(report.position.index)
    }
}
