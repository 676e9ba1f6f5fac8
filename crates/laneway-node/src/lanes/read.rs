//! What people and tools look at: queues, lanes, one message.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneCounts, QueueCounts};
use laneway_core::reply::DeadLetter;
use laneway_core::settings::QueueRow;
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running, Stores};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::dead_letters::read_some;
use super::resolve::resolve;
use crate::api::{
    Counts, LaneInfo, MessageGroup, MessageInfo, MessageStatus, QUEUE_MODE_GROUP, QueueInfo, QueueMetrics,
    RequestError,
};
use crate::routing::AtLeader;

/// Lanes of one queue that are shown one by one.
const LANES_SHOWN_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sum {
    counts: QueueCounts,
    consumed: u64,
    retained_bytes: u64,
}

impl Lanes {
    /// All queues, with counters that are exact sums over the partitions.
    pub(crate) async fn queues(&self) -> Result<Vec<QueueInfo>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let rows: Vec<QueueRow> = self
            .replicas
            .catalog
            .machine()
            .queues()
            .filter(|row| row.is_shown())
            .cloned()
            .collect();
        let sums = self.sums(true).await?;
        let info = |row: QueueRow| {
            let sum = sums.get(&row.id).copied().unwrap_or_default();
            queue_info(row, sum, Vec::new())
        };
        Ok(rows.into_iter().map(info).collect())
    }

    async fn sums(&self, with_bytes: bool) -> Result<BTreeMap<QueueId, Sum>, RequestError> {
        let mut sums: BTreeMap<QueueId, Sum> = BTreeMap::new();
        let parts = self.router.ask_all(Sums { with_bytes }).await?;
        for (queue, part) in parts.into_iter().flat_map(At::noted) {
            add(sums.entry(queue).or_default(), part);
        }
        Ok(sums)
    }

    /// Gauges of every queue, for metrics. Errors: `Unavailable` when a partition has no leader.
    pub(crate) async fn queue_gauges(&self) -> Result<Vec<QueueMetrics>, RequestError> {
        let rows: Vec<QueueRow> = self
            .replicas
            .catalog
            .machine()
            .queues()
            .filter(|row| row.is_shown())
            .cloned()
            .collect();
        let sums = self.sums(false).await?;
        let gauge = |row: QueueRow| {
            let counts = sums.get(&row.id).copied().unwrap_or_default().counts;
            QueueMetrics {
                queue: row.name,
                ready: counts.ready_messages,
                leased: counts.processing,
                dead: counts.dead_letters,
                lanes: counts.lanes,
            }
        };
        Ok(rows.into_iter().map(gauge).collect())
    }

    /// One queue with its lanes; `None` when there is no such queue.
    pub(crate) async fn queue(&self, name: &str) -> Result<Option<QueueInfo>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let Some(row) = self.known_queue(name) else {
            return Ok(None);
        };
        let mut sum = Sum::default();
        let mut lanes = Vec::new();
        let parts = self.router.ask_all(DescribeQueue(row.id)).await?;
        for (part, found) in parts.into_iter().map(At::noted) {
            add(&mut sum, part);
            lanes.extend(found);
        }
        lanes.sort_by_key(|lane| lane.lane);
        Ok(Some(queue_info(row, sum, lanes)))
    }

    /// One message with all that is known of it; `None` when there is none with this transaction id on the lane.
    pub(crate) async fn message(
        &self,
        lane: LaneId,
        transaction_id: &str,
    ) -> Result<Option<MessageInfo>, RequestError> {
        let partition = self.router.partition_of_lane(lane);
        let transaction_id = transaction_id.into();
        let find = FindMessage { lane, transaction_id };
        let mut found = self.router.at_leader(partition, find).await?;
        if let Some(info) = &mut found {
            self.keyring.open_one(&mut info.message)?;
        }
        Ok(found)
    }
}

async fn with_stamps(
    partition: &Arc<PartitionHandle>,
    lanes: Vec<(LaneInfo, Offset, Offset)>,
) -> Result<Vec<LaneInfo>, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    let fill = move || {
        let mut infos = Vec::with_capacity(lanes.len());
        for (mut info, head, tail) in lanes {
            info.oldest = stamp_of(&stores, info.lane, head, tail);
            info.newest = stamp_of(&stores, info.lane, Offset(tail.0.saturating_sub(1)), tail);
            infos.push(info);
        }
        infos
    };
    run_blocking(&*vfs, fill)
        .await
        .map_err(|error| crate::routing::unreadable(&error))
}

/// Sums over the lanes of each queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sums {
    with_bytes: bool,
}

impl AtLeader for Sums {
    const WRITES: bool = false;
    type Answer = At<Vec<(QueueId, Sum)>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let sums = move |running: &Running| {
            let queues = running.machine.queue_ids();
            queues
                .map(|queue| (queue, sum_of(running, queue, self.with_bytes)))
                .collect()
        };
        replicas.own_partition(group)?.look_linear_at(sums).await
    }
}

/// One queue's sums and lanes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DescribeQueue(QueueId);

impl AtLeader for DescribeQueue {
    const WRITES: bool = false;
    type Answer = At<(Sum, Vec<LaneInfo>)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (partition, queue) = (replicas.own_partition(group)?, self.0);
        let At { position, answer } = partition
            .look_linear_at(move |running| (sum_of(running, queue, true), lanes_of(running, queue)))
            .await?;
        let (sum, lanes) = answer;
        let answer = (sum, with_stamps(partition, lanes).await?);
        Ok(At { position, answer })
    }
}

/// All that is known of one message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindMessage {
    lane: LaneId,
    transaction_id: Arc<str>,
}

impl AtLeader for FindMessage {
    const WRITES: bool = false;
    type Answer = Option<MessageInfo>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (lane, id) = (self.lane, self.transaction_id);
        let wanted = Arc::clone(&id);
        let dead = partition.look(move |running| {
            let mut rows = running.machine.dead_letters_of_lane(lane);
            rows.by_ref()
                .filter(|row| row.transaction_id == *wanted)
                .last()
                .cloned()
        });
        let dead = dead.await?;
        let offset = match &dead {
            Some(row) => Some(row.offset),
            None => {
                let any_group: Arc<str> = QUEUE_MODE_GROUP.into();
                let found = resolve(replicas, partition, lane, &any_group, None, &[id])
                    .await?
                    .candidates;
                found.into_iter().flatten().next_back()
            }
        };
        match offset {
            Some(offset) => Ok(describe(partition, lane, offset, offset.plus(1)).await?.pop()),
            None => Ok(None),
        }
    }
}

/// All that is known of the messages in `[from, to)` that are still there.
pub(super) async fn describe(
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    from: Offset,
    to: Offset,
) -> Result<Vec<MessageInfo>, RequestError> {
    let messages = read_some(partition, lane, from, to).await?;
    let look = move |running: &Running| {
        let infos = messages.into_iter().filter_map(|message| {
            let standing = standing(running, lane, message.offset)?;
            Some(MessageInfo {
                message,
                queue: standing.queue,
                lane,
                lane_name: standing.lane_name,
                status: standing.status,
                retries_used: standing.retries_used,
                dead_letter: standing.dead_letter,
                groups: standing.groups,
            })
        });
        infos.collect()
    };
    partition.look(look).await
}

/// Stamp of the first message in `[from, to)`; a message that cannot be read shows none.
fn stamp_of(stores: &Stores, lane: LaneId, from: Offset, to: Offset) -> Option<WallTime> {
    let headers = stores.payloads.headers(lane, from, to, 1).ok()?;
    headers.first().map(|header| header.wall)
}

fn queue_info(row: QueueRow, sum: Sum, lanes: Vec<LaneInfo>) -> QueueInfo {
    let counts = Counts {
        total: sum.counts.total,
        pending: sum.counts.pending,
        processing: sum.counts.processing,
        completed: sum.counts.completed,
        dead_letter: sum.counts.dead_letters,
        consumed: sum.consumed,
    };
    QueueInfo {
        row,
        lanes,
        lane_count: sum.counts.lanes,
        counts,
        retained_bytes: sum.retained_bytes,
    }
}

fn sum_of(running: &Running, queue: QueueId, with_bytes: bool) -> Sum {
    let counts = running.machine.queue_counts(queue);
    let mut retained_bytes = 0;
    if with_bytes {
        for (lane, _) in running.machine.lanes_of(queue) {
            retained_bytes += running.payloads().retained_bytes(lane);
        }
    }
    Sum {
        counts,
        consumed: 0,
        retained_bytes,
    }
}

fn add(sum: &mut Sum, part: Sum) {
    let (to, from) = (&mut sum.counts, part.counts);
    to.lanes += from.lanes;
    to.total += from.total;
    to.pending += from.pending;
    to.processing += from.processing;
    to.completed += from.completed;
    to.dead_letters += from.dead_letters;
    to.ready_messages += from.ready_messages;
    sum.consumed += part.consumed;
    sum.retained_bytes += part.retained_bytes;
}

fn lanes_of(running: &Running, queue: QueueId) -> Vec<(LaneInfo, Offset, Offset)> {
    let mut lanes = Vec::new();
    for (lane, view) in running.machine.lanes_of(queue).take(LANES_SHOWN_MAX) {
        let counts = lane_counts(running.machine.lane_counts(lane));
        let info = LaneInfo {
            lane,
            name: view.name.to_owned(),
            counts,
            oldest: None,
            newest: None,
        };
        lanes.push((info, view.head, view.tail));
    }
    lanes
}

fn lane_counts(counts: LaneCounts) -> Counts {
    Counts {
        total: counts.total,
        pending: counts.pending,
        processing: counts.processing,
        completed: counts.completed,
        dead_letter: counts.dead_letters,
        consumed: counts.consumed,
    }
}

/// How the groups stand to one message.
struct Standing {
    queue: QueueRow,
    lane_name: String,
    groups: Vec<MessageGroup>,
    dead_letter: Option<DeadLetter>,
    retries_used: u32,
    status: MessageStatus,
}

fn standing(running: &Running, lane: LaneId, offset: Offset) -> Option<Standing> {
    let view = running.machine.lane(lane)?;
    let queue = running.machine.queue(view.queue)?.clone();
    let now = running.now();
    let (mut groups, mut retries_used) = (Vec::new(), 0);
    for row in running.machine.groups_of(view.queue) {
        let name = row.name.as_str();
        let Some(group) = running.machine.group(lane, name) else {
            continue;
        };
        let live = group.lease.filter(|lease| now.lease < lease.deadline);
        if group.cursor == offset {
            retries_used = retries_used.max(group.retries_used);
        }
        groups.push(MessageGroup {
            name: name.to_owned(),
            cursor: group.cursor,
            consumed: offset < group.cursor,
            // What an undecided transaction holds has no end yet.
            lease_expires: live
                .filter(|lease| !lease.is_held())
                .map(|lease| as_wall(now, lease.deadline)),
        });
    }
    let dead_letter = running.machine.dead_letters_of_message(lane, offset).last();
    Some(Standing {
        queue,
        lane_name: view.name.to_owned(),
        status: LaneStanding::of(running, lane).status(running, lane, offset),
        retries_used: dead_letter.map_or(retries_used, |row| row.retries_used),
        dead_letter: dead_letter.cloned(),
        groups,
    })
}

/// A deadline as a time of day.
fn as_wall(now: Stamps, deadline: LeaseTime) -> WallTime {
    WallTime(now.wall.0.saturating_add(deadline.0.saturating_sub(now.lease.0)))
}

/// How the groups stand to all messages of a lane.
pub(super) struct LaneStanding {
    /// Below this every named group has settled all; without a named group, queue mode. `None` without any.
    settled: Option<Offset>,
    /// Batches under lease.
    pub(super) leased: Vec<Range<Offset>>,
    /// Groups that were looked at.
    pub(super) groups: usize,
}

impl LaneStanding {
    pub(super) fn of(running: &Running, lane: LaneId) -> Self {
        let now = running.now().lease;
        let (mut named, mut queue_mode): (Option<Offset>, Option<Offset>) = (None, None);
        let mut standing = Self {
            settled: None,
            leased: Vec::new(),
            groups: 0,
        };
        for (name, group) in running.machine.groups_on(lane) {
            let lowest = if name == QUEUE_MODE_GROUP {
                &mut queue_mode
            } else {
                &mut named
            };
            *lowest = Some(lowest.map_or(group.cursor, |lowest| lowest.min(group.cursor)));
            if let Some(lease) = group.lease.filter(|lease| now < lease.deadline) {
                standing.leased.push(group.cursor..lease.batch_end);
            }
            standing.groups += 1;
        }
        standing.settled = named.or(queue_mode);
        standing
    }

    /// Spec 2.9.
    pub(super) fn status(&self, running: &Running, lane: LaneId, offset: Offset) -> MessageStatus {
        let mut dead_letters = running.machine.dead_letters_of_message(lane, offset);
        if dead_letters.next().is_some() {
            MessageStatus::DeadLetter
        } else if self.settled.is_some_and(|settled| offset < settled) {
            MessageStatus::Completed
        } else if self.leased.iter().any(|leased| leased.contains(&offset)) {
            MessageStatus::Processing
        } else {
            MessageStatus::Pending
        }
    }
}
