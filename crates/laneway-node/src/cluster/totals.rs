//! The message counters of the whole cluster, on a node that may hold only some partitions.

use std::collections::BTreeMap;

use laneway_core::ids::PartitionId;
use laneway_core::partition::Totals;
use laneway_replica::Replicas;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::{Cluster, LEADER_TIMEOUT};
use crate::api::RequestError;
use crate::routing::AtLeader;
use crate::routing::fanout::batched;
use crate::routing::join::join_all;

/// Pushed, delivered, settled, dead-lettered, expired leases.
type Counters = [u64; 5];

/// The highest counters seen per partition. They keep the sums from falling during an election or a move.
pub(super) type LastTotals = Mutex<BTreeMap<PartitionId, Counters>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadTotals;

impl AtLeader for ReadTotals {
    const WRITES: bool = false;
    type Answer = Counters;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Counters, RequestError> {
        let totals = replicas
            .own_partition(group)?
            .look(|running| running.machine.totals())
            .await?;
        Ok([
            totals.pushed,
            totals.delivered,
            totals.settled,
            totals.dead_lettered,
            totals.expired_leases,
        ])
    }
}

impl Cluster {
    /// Only the five counters are filled in.
    pub(crate) async fn totals(&self) -> Totals {
        let read = |id| async move {
            let counters = if self.router.is_local(id) {
                ReadTotals.run(&self.replicas, id).await
            } else {
                timeout(
                    LEADER_TIMEOUT,
                    self.router.at_group_by(Instant::now(), id, ReadTotals),
                )
                .await
                .ok()?
            };
            Some((id, counters.ok()?))
        };
        let read = batched(join_all(self.router.partition_ids().map(read))).await;
        let mut last = self.last_totals.lock();
        for (id, counters) in read.into_iter().flatten() {
            let known = last.entry(id).or_default();
            *known = counters.max(*known);
        }
        let [pushed, delivered, settled, dead_lettered, expired_leases] =
            std::array::from_fn(|at| last.values().map(|counters| counters[at]).sum());
        Totals {
            pushed,
            delivered,
            settled,
            dead_lettered,
            expired_leases,
            ..Totals::default()
        }
    }

    pub(crate) fn knows_all_totals(&self) -> bool {
        self.last_totals.lock().len() >= self.router.partition_ids().len()
    }
}
