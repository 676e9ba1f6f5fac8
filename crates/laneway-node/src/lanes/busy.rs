//! The lanes with the most to do.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::settings::QueueRow;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::Lanes;
use crate::api::{BusyLane, RequestError};
use crate::routing::{AtLeader, unreadable};

impl Lanes {
    /// Lanes of one queue, or of all, those with the most pending messages first; none when there is no such queue.
    pub(crate) async fn busiest_lanes(
        &self,
        queue: Option<&str>,
        limit: usize,
    ) -> Result<Vec<BusyLane>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let queue = match queue {
            None => None,
            Some(name) => match self.known_queue(name) {
                Some(row) => Some(row.id),
                None => return Ok(Vec::new()),
            },
        };
        let parts = self.router.ask_all(BusiestLanes { queue, limit }).await?;
        let mut lanes: Vec<BusyLane> = parts.into_iter().flat_map(At::noted).collect();
        lanes.sort_by_key(|lane| (Reverse(lane.pending), lane.lane));
        lanes.truncate(limit);
        Ok(lanes)
    }
}

/// Those of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BusiestLanes {
    queue: Option<QueueId>,
    limit: usize,
}

impl AtLeader for BusiestLanes {
    const WRITES: bool = false;
    type Answer = At<Vec<BusyLane>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let At { position, answer } = partition
            .look_linear_at(move |running| (running.now().wall, self.found(running)))
            .await?;
        let (now, lanes) = answer;
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let stamp = move || {
            let with_age = |(mut lane, oldest): (BusyLane, Option<Offset>)| {
                let pushed = oldest.and_then(|offset| stores.payloads.stamp_near(lane.lane, offset));
                lane.oldest_age = pushed.map(|at| Duration::from_micros(now.0.saturating_sub(at.0)));
                lane
            };
            lanes.into_iter().map(with_age).collect()
        };
        let answer = run_blocking(&*vfs, stamp)
            .await
            .map_err(|error| unreadable(&error))?;
        Ok(At { position, answer })
    }
}

impl BusiestLanes {
    /// With the first message of each that is not completed.
    fn found(&self, running: &Running) -> Vec<(BusyLane, Option<Offset>)> {
        let machine = &running.machine;
        let queues: Vec<QueueId> = match self.queue {
            Some(queue) => vec![queue],
            None => {
                let is_shown = |queue: &QueueId| machine.queue(*queue).is_some_and(QueueRow::is_shown);
                machine.queue_ids().filter(is_shown).collect()
            }
        };
        let lanes = queues.into_iter().flat_map(|queue| machine.lanes_of(queue));
        let mut found: Vec<_> = lanes
            .map(|(lane, view)| (machine.lane_counts(lane), lane, view))
            .collect();
        found.sort_by_key(|(counts, lane, _)| (Reverse(counts.pending), *lane));
        found.truncate(self.limit);
        let told = found.into_iter().filter_map(|(counts, lane, view)| {
            let open = counts.pending + counts.processing;
            let busy = BusyLane {
                queue: machine.queue(view.queue)?.name.clone(),
                lane,
                name: view.name.to_owned(),
                pending: counts.pending,
                processing: counts.processing,
                oldest_age: None,
            };
            Some((busy, (open > 0).then(|| Offset(view.tail.0.saturating_sub(open)))))
        });
        told.collect()
    }
}
