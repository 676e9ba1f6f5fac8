//! Queue listings, details and gauges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneCounts, LaneScan, LaneView, QueueCounts, Visit};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, PartitionHandle, Running, Stores};
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use crate::api::{Counts, LaneInfo, QueueInfo, QueueMetrics, RequestError};
use crate::lanes::Lanes;
use crate::routing::AtLeader;

/// The most lanes that one partition lists for a whole queue, and that all partitions list for a page.
const LANES_SHOWN_MAX: usize = 10_000;

/// After this many lanes, one turn of a partition's actor begins no further queue.
const STEP_LANES: u64 = 512;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sum {
    counts: QueueCounts,
    consumed: u64,
    retained_bytes: u64,
}

impl Sum {
    /// An estimate, which takes all messages to be of one size.
    pub(crate) fn settled_bytes(&self) -> u64 {
        let bytes = u128::from(self.retained_bytes) * u128::from(self.counts.completed);
        u64::try_from(bytes / u128::from(self.counts.total.max(1))).unwrap_or(u64::MAX)
    }
}

/// A queue with some of its lanes.
#[derive(Clone, Debug)]
pub struct QueuePage {
    pub info: QueueInfo,
    /// Where the next page starts, unless this is the last.
    pub next: Option<LaneId>,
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
        let sums = add_up(self.router.ask_all(Sums { with_bytes: true }).await?);
        let info = |row: QueueRow| {
            let sum = sums.get(&row.id).copied().unwrap_or_default();
            queue_info(row, sum, Vec::new())
        };
        Ok(rows.into_iter().map(info).collect())
    }

    /// Gauges of every queue, for metrics. Errors: `Unavailable` when a partition has no leader.
    ///
    /// Unless it is `linearizable`, the leaders do not confirm with a quorum that they still lead.
    pub(crate) async fn queue_gauges(&self, linearizable: bool) -> Result<Vec<QueueMetrics>, RequestError> {
        let rows: Vec<QueueRow> = self
            .replicas
            .catalog
            .machine()
            .queues()
            .filter(|row| row.is_shown())
            .cloned()
            .collect();
        let sums = if linearizable {
            add_up(self.router.ask_all(Sums { with_bytes: false }).await?)
        } else if rows.is_empty() {
            BTreeMap::new()
        } else {
            add_up(self.router.ask_all(UnconfirmedSums).await?)
        };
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

    pub(crate) async fn queue_page(
        &self,
        name: &str,
        from: LaneId,
        limit: usize,
    ) -> Result<Option<QueuePage>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let Some(row) = self.known_queue(name) else {
            return Ok(None);
        };
        let request = DescribePage {
            queue: row.id,
            from,
            limit: limit.min(LANES_SHOWN_MAX / self.router.group_ids().count()),
        };
        let parts = self.router.ask_all(request).await?;
        // The page ends before the first lane that any partition left out.
        let end = parts.iter().filter_map(|part| part.answer.next).min();
        let mut sum = Sum::default();
        let mut lanes = Vec::new();
        for part in parts.into_iter().map(At::noted) {
            add(&mut sum, part.sum);
            lanes.extend(part.lanes);
        }
        lanes.retain(|lane| end.is_none_or(|end| lane.lane < end));
        lanes.sort_by_key(|lane| lane.lane);
        let next = lanes.get(limit).map(|lane| lane.lane).or(end);
        lanes.truncate(limit);
        let info = queue_info(row, sum, lanes);
        Ok(Some(QueuePage { info, next }))
    }
}

fn add_up(parts: Vec<At<Vec<(QueueId, Sum)>>>) -> BTreeMap<QueueId, Sum> {
    let mut sums = BTreeMap::new();
    for (queue, part) in parts.into_iter().flat_map(At::noted) {
        add(sums.entry(queue).or_default(), part);
    }
    sums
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
    scan_blocking(&*vfs, fill)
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
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let found = sums(partition, None, self.with_bytes).await?;
        Ok(found.map(|found| found.into_iter().collect()))
    }
}

/// The sums of one queue or of all, as this replica has them.
pub(crate) async fn sums(
    partition: &PartitionHandle,
    queue: Option<QueueId>,
    with_bytes: bool,
) -> Result<At<BTreeMap<QueueId, Sum>>, RequestError> {
    let mut sums = QueueSums {
        queue,
        next: with_bytes.then_some((QueueId(0), LaneId(0))),
        sums: BTreeMap::new(),
    };
    loop {
        let stepped = partition.look_at(move |running| sums.step(running)).await?;
        if stepped.answer.next.is_none() {
            return Ok(stepped.map(|done| done.sums));
        }
        sums = stepped.answer;
        tokio::task::yield_now().await;
    }
}

/// [`Sums`] without bytes, and without a quorum's confirmation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnconfirmedSums;

impl AtLeader for UnconfirmedSums {
    const WRITES: bool = false;
    type Answer = At<Vec<(QueueId, Sum)>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        // A new leader may not have applied its predecessor's entries yet.
        if !partition.serving.load(Ordering::Acquire) {
            partition.read_index().await?;
        }
        let sums = |running: &Running| {
            let sum = |queue| Sum {
                counts: running.machine.queue_counts(queue),
                ..Sum::default()
            };
            running
                .machine
                .queue_ids()
                .map(|queue| (queue, sum(queue)))
                .collect()
        };
        partition.look_at(sums).await
    }
}

/// Counts are running totals; only the bytes need the lanes.
struct QueueSums {
    queue: Option<QueueId>,
    /// The first lane whose bytes are still to be added.
    next: Option<(QueueId, LaneId)>,
    sums: BTreeMap<QueueId, Sum>,
}

impl QueueSums {
    fn step(mut self, running: &Running) -> Self {
        let (machine, wanted) = (&running.machine, self.queue);
        let queues = || {
            machine
                .queue_ids()
                .filter(|queue| wanted.is_none_or(|it| it == *queue))
        };
        if let Some(from) = self.next.take() {
            let mut lanes = 0;
            for queue in queues().filter(|queue| *queue >= from.0) {
                let first = if queue == from.0 { from.1 } else { LaneId(0) };
                let (bytes, next) = if lanes < STEP_LANES {
                    running.lane_bytes_from(queue, first, false)
                } else {
                    (0, Some(first))
                };
                self.sums.entry(queue).or_default().retained_bytes += bytes;
                if let Some(next) = next {
                    self.next = Some((queue, next));
                    return self;
                }
                lanes += machine.queue_counts(queue).lanes;
            }
        }
        for queue in queues() {
            self.sums.entry(queue).or_default().counts = machine.queue_counts(queue);
        }
        self
    }
}

/// One queue's sums and lanes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DescribeQueue(QueueId);

impl AtLeader for DescribeQueue {
    const WRITES: bool = false;
    type Answer = At<(Sum, Vec<LaneInfo>)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let first = DescribePage {
            queue: self.0,
            from: LaneId(0),
            limit: LANES_SHOWN_MAX,
        };
        Ok(first
            .run(replicas, group)
            .await?
            .map(|part| (part.sum, part.lanes)))
    }
}

/// One queue's sums, and up to `limit` lanes by ascending id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DescribePage {
    queue: QueueId,
    from: LaneId,
    limit: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PagePart {
    sum: Sum,
    lanes: Vec<LaneInfo>,
    next: Option<LaneId>,
}

impl AtLeader for DescribePage {
    const WRITES: bool = false;
    type Answer = At<PagePart>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let page = PageOfLanes {
            limit: self.limit,
            lanes: Vec::new(),
            next: None,
        };
        let scan = LaneScan::starting_at(self.queue, self.from);
        let PageOfLanes { lanes, next, .. } = partition.scan_lanes(scan, page).await?.answer;
        let found = sums(partition, Some(self.queue), true).await?;
        let mut sum = found.answer.get(&self.queue).copied().unwrap_or_default();
        if self.from == LaneId(0) && next.is_none() {
            // A lane that was created during the scan must not make a whole list look truncated.
            sum.counts.lanes = lanes.len() as u64;
        }
        let lanes = with_stamps(partition, lanes).await?;
        Ok(found.map(|_| PagePart { sum, lanes, next }))
    }
}

struct PageOfLanes {
    limit: usize,
    /// Each with its head and tail.
    lanes: Vec<(LaneInfo, Offset, Offset)>,
    next: Option<LaneId>,
}

impl LaneVisitor for PageOfLanes {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        if self.lanes.len() == self.limit {
            self.next = Some(lane);
            return Visit::Stop;
        }
        let info = LaneInfo {
            lane,
            name: view.name.to_owned(),
            counts: lane_counts(running.machine.lane_counts(lane)),
            oldest: None,
            newest: None,
        };
        self.lanes.push((info, view.head, view.tail));
        Visit::Next
    }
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
