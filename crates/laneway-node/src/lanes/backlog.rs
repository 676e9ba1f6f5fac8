//! The size and age of each lane queue's backlog in one partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, QueueCounts, Visit};
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, Running};
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::routing::{AtLeader, unreadable};

/// Measures one queue, or all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MeasureBacklog(pub(crate) Option<QueueId>);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) counts: BTreeMap<QueueId, QueueCounts>,
    /// When each queue's oldest unsettled message was pushed.
    pub(crate) oldest: BTreeMap<QueueId, WallTime>,
    pub(crate) now: WallTime,
    /// Running totals of the whole partition.
    pub(crate) pushed: u64,
    pub(crate) completed: u64,
    /// Messages whose timestamps are still to be read. That may block, so it happens outside the actor.
    unsettled: Vec<(QueueId, LaneId, Offset)>,
}

impl AtLeader for MeasureBacklog {
    const WRITES: bool = false;
    type Answer = (PartitionId, Backlog);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (mut scan, mut backlog) = (LaneScan::new(self.0), Backlog::default());
        loop {
            backlog = partition.scan_step(&mut scan, backlog).await?.answer;
            let stores = partition.stores()?;
            let vfs = Arc::clone(&stores.vfs);
            let read_times = move || {
                for (queue, lane, offset) in backlog.unsettled.drain(..) {
                    if let Some(pushed) = stores.payloads.stamp_near(lane, offset) {
                        let oldest = backlog.oldest.entry(queue).or_insert(pushed);
                        *oldest = pushed.min(*oldest);
                    }
                }
                backlog
            };
            backlog = run_blocking(&*vfs, read_times)
                .await
                .map_err(|error| unreadable(&error))?;
            if scan.is_done() {
                return Ok((group, backlog));
            }
        }
    }
}

impl LaneVisitor for Backlog {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        let counts = running.machine.lane_counts(lane);
        let first = Offset(view.tail.0.saturating_sub(counts.pending + counts.processing));
        if first < view.tail {
            self.unsettled.push((view.queue, lane, first));
        }
        Visit::Next
    }

    fn finish(&mut self, running: &Running) {
        let machine = &running.machine;
        self.counts = machine
            .queue_ids()
            .map(|queue| (queue, machine.queue_counts(queue)))
            .collect();
        self.now = running.now().wall;
        let totals = machine.totals();
        self.pushed = totals.pushed;
        self.completed = totals.settled.saturating_sub(totals.dead_lettered);
    }
}
