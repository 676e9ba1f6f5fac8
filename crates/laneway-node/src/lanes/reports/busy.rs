//! Lists the lanes with the most pending messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_raft::scan_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, Running};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use crate::api::{BusyLane, RequestError};
use crate::lanes::Lanes;
use crate::routing::{AtLeader, unreadable};

impl Lanes {
    /// The lanes of one queue, or of all queues, with the most pending messages first. Empty if the queue
    /// does not exist.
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

/// Asks one partition for its busiest lanes.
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
        let now = partition.look_linear(|running| running.now().wall).await?;
        let scan = LaneScan::new(self.queue);
        let ranking = Ranking {
            request: self,
            top: BTreeMap::new(),
        };
        let At { position, answer } = partition.scan_lanes(scan, ranking).await?;
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let add_ages = move || {
            let with_age = |(mut lane, oldest): (BusyLane, Option<Offset>)| {
                let pushed = oldest.and_then(|offset| stores.payloads.stamp_near(lane.lane, offset));
                lane.oldest_age = pushed.map(|at| Duration::from_micros(now.0.saturating_sub(at.0)));
                lane
            };
            answer.top.into_values().map(with_age).collect()
        };
        let answer = scan_blocking(&*vfs, add_ages)
            .await
            .map_err(|error| unreadable(&error))?;
        Ok(At { position, answer })
    }
}

/// The busiest lanes that the scan has seen so far, each with the offset of its oldest unsettled message.
struct Ranking {
    request: BusiestLanes,
    top: BTreeMap<(Reverse<u64>, LaneId), (BusyLane, Option<Offset>)>,
}

impl LaneVisitor for Ranking {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        let queue = running.machine.queue(view.queue);
        let Some(queue) = queue.filter(|row| row.is_shown() || self.request.queue.is_some()) else {
            return Visit::SkipQueue;
        };
        let counts = running.machine.lane_counts(lane);
        let unsettled = counts.pending + counts.processing;
        let busy = BusyLane {
            queue: queue.name.clone(),
            lane,
            name: view.name.to_owned(),
            pending: counts.pending,
            processing: counts.processing,
            oldest_age: None,
        };
        let oldest = (unsettled > 0).then(|| Offset(view.tail.0.saturating_sub(unsettled)));
        self.top.insert((Reverse(counts.pending), lane), (busy, oldest));
        if self.top.len() > self.request.limit {
            self.top.pop_last();
        }
        Visit::Next
    }
}
