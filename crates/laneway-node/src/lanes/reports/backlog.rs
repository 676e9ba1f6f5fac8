//! The size and age of each lane queue's backlog in one partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, PartitionMachine, QueueCounts, Visit};
use laneway_core::settings::QUEUE_MODE_GROUP;
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, Running};
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::api::unsettled::Unsettled;
use crate::lanes::Lanes;
use crate::routing::{AtLeader, unreadable};

pub(crate) type Backlogs = Vec<(PartitionId, Backlog)>;

impl Lanes {
    /// Each partition's backlog of one queue or of all.
    pub(crate) async fn backlogs(
        &self,
        queue: Option<QueueId>,
    ) -> Result<(Backlogs, BTreeMap<QueueId, Unsettled>), RequestError> {
        let (mut backlogs, mut unsettled) = (Vec::new(), BTreeMap::<_, Unsettled>::new());
        for (backlog, shares) in self.router.ask_all(MeasureUnsettled(queue)).await? {
            backlogs.push(backlog);
            for (queue, share) in shares {
                unsettled.entry(queue).or_default().add(share);
            }
        }
        Ok((backlogs, unsettled))
    }
}

/// Measures one queue, or all.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MeasureUnsettled(Option<QueueId>);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) counts: BTreeMap<QueueId, QueueCounts>,
    /// When each queue's oldest unsettled message was pushed.
    oldest: BTreeMap<QueueId, WallTime>,
    pub(crate) now: WallTime,
    /// Running totals of the whole partition.
    pub(crate) pushed: u64,
    pub(crate) completed: u64,
    /// Messages whose timestamps are still to be read. That may block, so it happens outside the actor.
    unsettled: Vec<(QueueId, LaneId, Offset)>,
    /// Lanes that are stuck for any group. Sent in [`Unsettled`].
    #[serde(skip)]
    stuck_lanes: BTreeMap<QueueId, u64>,
    /// The queue that the scan is in.
    #[serde(skip)]
    queue: Option<QueueId>,
}

impl Backlog {
    /// The age of a queue's oldest unsettled message; 0 if it has none.
    pub(crate) fn oldest_age_ms(&self, queue: QueueId) -> u64 {
        let pushed = self.oldest.get(&queue);
        pushed.map_or(0, |pushed| self.now.0.saturating_sub(pushed.0) / 1000)
    }

    fn unsettled_figures(&self) -> BTreeMap<QueueId, Unsettled> {
        let figures = |queue| Unsettled {
            oldest_age_ms: self.oldest_age_ms(queue),
            stuck_lanes: self.stuck_lanes.get(&queue).copied().unwrap_or(0),
        };
        let queues = self.oldest.keys().chain(self.stuck_lanes.keys());
        queues.map(|&queue| (queue, figures(queue))).collect()
    }
}

impl AtLeader for MeasureUnsettled {
    const WRITES: bool = false;
    type Answer = ((PartitionId, Backlog), BTreeMap<QueueId, Unsettled>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (mut scan, mut backlog) = (LaneScan::new(self.0).for_unsettled(), Backlog::default());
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
            backlog = scan_blocking(&*vfs, read_times)
                .await
                .map_err(|error| unreadable(&error))?;
            if scan.is_done() {
                let unsettled = backlog.unsettled_figures();
                return Ok(((group, backlog), unsettled));
            }
        }
    }
}

impl LaneVisitor for Backlog {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        let machine = &running.machine;
        if self.queue.replace(view.queue) != Some(view.queue) && is_settled(machine, view.queue) {
            return Visit::SkipQueue;
        }
        let mut groups = machine.groups_on(lane);
        if groups.any(|(name, group)| machine.is_stuck(lane, view, name, group)) {
            *self.stuck_lanes.entry(view.queue).or_default() += 1;
        }
        let counts = machine.lane_counts(lane);
        let first = Offset(view.tail.0.saturating_sub(counts.pending + counts.processing));
        if first.plus(1) == view.tail {
            let oldest = self.oldest.entry(view.queue).or_insert(view.newest);
            *oldest = view.newest.min(*oldest);
        } else if first < view.tail {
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

/// Whether the queue's running sums show that every group has settled everything, so that its lanes need no
/// visit.
fn is_settled(machine: &PartitionMachine, queue: QueueId) -> bool {
    let counts = machine.queue_counts(queue);
    // Beside named groups, the sums ignore the cursor of queue mode.
    let covers_all_groups =
        !machine.has_group(queue, QUEUE_MODE_GROUP) || machine.groups_of(queue).nth(1).is_none();
    counts.pending + counts.processing == 0 && covers_all_groups
}
