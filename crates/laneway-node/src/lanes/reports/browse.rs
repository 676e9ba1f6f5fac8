//! Lists retained messages, newest first.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use super::page::{Page, Row, candidates_for};
use super::read::{LaneProgress, describe};
use crate::api::{MessageFilter, MessageInfo, MessageStatus, RequestError};
use crate::lanes::Lanes;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, unreadable};

/// The most messages per partition that are checked against a status filter.
const CANDIDATES_MAX: usize = 20_000;

/// About this many lanes are searched at a time.
const PAGE_LANES: usize = 4_096;

/// How many of a lane's message headers are read at a time.
const HEADERS_PER_READ: u64 = 64;

/// The most consecutive messages that one request describes. Messages of one push are then read from disk
/// only once.
const RUN_MESSAGES_MAX: usize = 32;

/// The most groups and leases that one step of a status filter examines. The partition's actor does nothing
/// else during a step.
const STEP_WORK_MAX: usize = 10_000;

/// The approximate bytes that each consumer group adds to a message in the response.
const GROUP_BYTES: usize = 100;

/// How far back a listing reaches by default, in microseconds.
const WINDOW_US: u64 = 3_600_000_000;

impl Lanes {
    /// Retained messages, newest first. Returns fewer than the limit if together they exceed `pop_bytes_max`.
    pub(crate) async fn messages(&self, filter: MessageFilter) -> Result<Vec<MessageInfo>, RequestError> {
        self.message_page(filter).await?.read().await
    }

    pub(crate) async fn message_page(
        &self,
        filter: MessageFilter,
    ) -> Result<Page<MessageInfo>, RequestError> {
        // The search reads headers, and each is loaded with its payload.
        let _memory = crate::budget::reserve_for_payloads().await?;
        self.router.catalog_up_to_date().await?;
        let candidates = candidates_for(filter.limit);
        let browse = Browse {
            queues: self.selected_queues(&filter),
            lane: filter.lane,
            status: filter.status,
            from: filter.from,
            to: filter.to,
            wanted: filter.skip.saturating_add(candidates),
        };
        if browse.queues.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Page::new(self, Vec::new(), filter.limit));
        }
        let parts = self.router.ask_all(browse.clone()).await?;
        let mut found: Vec<MessageKey> = parts.into_iter().flat_map(At::noted).collect();
        found.sort_by_key(|key| Reverse(*key));
        let keys = found.iter().skip(filter.skip).take(candidates).copied();
        Ok(Page::new(self, keys.collect(), filter.limit))
    }

    /// The queues that a filter selects. `None` means all.
    fn selected_queues(&self, filter: &MessageFilter) -> Option<BTreeSet<QueueId>> {
        let MessageFilter {
            queue,
            namespace,
            task,
            ..
        } = filter;
        if queue.is_none() && namespace.is_none() && task.is_none() {
            return None;
        }
        let matches =
            |wanted: &Option<Arc<str>>, name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
        let catalog = self.replicas.catalog.machine();
        let selected = catalog.queues().filter(|row| {
            row.is_shown()
                && matches(queue, &row.name)
                && matches(namespace, &row.settings.namespace)
                && matches(task, &row.settings.task)
        });
        Some(selected.map(|row| row.id).collect())
    }
}

/// A message's push time, lane and offset. The newest message has the greatest key.
type MessageKey = (WallTime, LaneId, Offset);

impl Row for MessageInfo {
    type Key = MessageKey;
    const AT_ONCE_MAX: usize = RUN_MESSAGES_MAX;

    async fn load(lanes: &Lanes, keys: &[MessageKey]) -> Result<Vec<Self>, RequestError> {
        let reads = consecutive_runs(keys)
            .into_iter()
            .map(|run| lanes.router.at_slot(run.lane.slot(), run));
        let mut infos: Vec<Self> = try_join_all(reads).await?.into_iter().flatten().collect();
        for info in &mut infos {
            lanes.keyring.show(&mut info.message);
        }
        Ok(infos)
    }

    fn bytes(&self) -> usize {
        self.message.payload.len() + self.message.transaction_id.len() + self.groups.len() * GROUP_BYTES
    }
}

/// Asks a partition for the keys of its newest matching messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Browse {
    queues: Option<BTreeSet<QueueId>>,
    lane: Option<Arc<str>>,
    status: Option<MessageStatus>,
    from: Option<WallTime>,
    to: Option<WallTime>,
    wanted: usize,
}

impl AtLeader for Browse {
    const WRITES: bool = false;
    type Answer = At<Vec<MessageKey>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let Self {
            status, to, wanted, ..
        } = self;
        let from = self.from;
        let now = partition.look_linear(|running| running.now().wall).await?;
        let an_hour_before = WallTime(to.unwrap_or(now).0.saturating_sub(WINDOW_US));
        let from = from.unwrap_or(an_hour_before);
        let range = TimeRange { from, to };
        let candidates = if status.is_some() { CANDIDATES_MAX } else { wanted };
        let matching = MatchingLanes {
            browse: self,
            range,
            lanes: Vec::new(),
        };
        let At { position, mut answer } = matching.search(partition, candidates).await?;
        if let Some(status) = status {
            let mut filter = StatusFilter {
                keys: answer.into(),
                status,
                wanted,
                found: Vec::new(),
            };
            while !filter.keys.is_empty() && filter.found.len() < wanted {
                filter = partition.look(move |running| filter.step(running)).await?;
            }
            answer = filter.found;
        }
        Ok(At { position, answer })
    }
}

/// Filters messages by status in bounded steps, so that the partition's actor can do other work in between.
struct StatusFilter {
    keys: VecDeque<MessageKey>,
    status: MessageStatus,
    wanted: usize,
    found: Vec<MessageKey>,
}

impl StatusFilter {
    fn step(mut self, running: &Running) -> Self {
        let mut lanes: HashMap<LaneId, LaneProgress> = HashMap::new();
        let mut work = 0;
        while work < STEP_WORK_MAX
            && self.found.len() < self.wanted
            && let Some(key) = self.keys.pop_front()
        {
            let (_, lane, offset) = key;
            let progress = lanes.entry(lane).or_insert_with(|| {
                let progress = LaneProgress::of(running, lane);
                work += progress.groups;
                progress
            });
            work += 1 + progress.leased.len();
            if progress.status(running, lane, offset) == self.status {
                self.found.push(key);
            }
        }
        self
    }
}

/// A range of push times, including both ends. Without `to` it is open-ended.
#[derive(Clone, Copy, Debug)]
struct TimeRange {
    from: WallTime,
    to: Option<WallTime>,
}

/// Collects the head and tail of each non-empty lane that the filter selects.
struct MatchingLanes {
    browse: Browse,
    range: TimeRange,
    lanes: Vec<(LaneId, Offset, Offset)>,
}

impl MatchingLanes {
    /// The keys of the `wanted` newest messages, found in one page of lanes after another.
    async fn search(
        mut self,
        partition: &PartitionHandle,
        wanted: usize,
    ) -> Result<At<Vec<MessageKey>>, RequestError> {
        let mut scan = LaneScan::new(None);
        let mut found: Vec<MessageKey> = Vec::new();
        loop {
            let At { position, answer } = partition.scan_step(&mut scan, self).await?;
            self = answer;
            if self.lanes.len() < PAGE_LANES && !scan.is_done() {
                tokio::task::yield_now().await;
                continue;
            }
            let stores = partition.stores()?;
            let vfs = Arc::clone(&stores.vfs);
            let lanes = std::mem::take(&mut self.lanes);
            let range = self.range;
            let read = move || newest_keys(&stores.payloads, lanes, range, wanted);
            let page = scan_blocking(&*vfs, read)
                .await
                .map_err(|error| unreadable(&error))?;
            found.extend(page.map_err(|error| unreadable(&error))?);
            found.sort_by_key(|key| Reverse(*key));
            found.truncate(wanted);
            if scan.is_done() {
                return Ok(At {
                    position,
                    answer: found,
                });
            }
            // No older message can be among the newest any more.
            if let Some(oldest) = found.last().filter(|_| found.len() == wanted) {
                self.range.from = oldest.0;
            }
        }
    }
}

impl LaneVisitor for MatchingLanes {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        let is_selected = match &self.browse.queues {
            Some(queues) => queues.contains(&view.queue),
            None => running.machine.queue(view.queue).is_some_and(QueueRow::is_shown),
        };
        if !is_selected {
            return Visit::SkipQueue;
        }
        if view.head < view.tail
            && view.newest >= self.range.from
            && self.browse.lane.as_deref().is_none_or(|name| view.name == name)
        {
            self.lanes.push((lane, view.head, view.tail));
        }
        Visit::Next
    }
}

/// An entry of the heap that merges lanes by push time: either one message, or a range whose headers are not
/// read yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HeapEntry {
    /// The message's push time. For a range, an upper bound of its push times.
    wall: WallTime,
    /// `Some(start)` for the range `[start, offset)`, and `None` for the message at `offset`. At equal times
    /// a range is popped first, because it may hold a message with that time.
    range_start: Option<Offset>,
    lane: LaneId,
    offset: Offset,
}

/// The keys of the `wanted` newest messages in `lanes`. It reads few headers beyond theirs.
fn newest_keys(
    payloads: &PayloadStore,
    lanes: Vec<(LaneId, Offset, Offset)>,
    range: TimeRange,
    wanted: usize,
) -> Result<Vec<MessageKey>, PayloadError> {
    let mut heap = BinaryHeap::new();
    for (lane, head, tail) in lanes {
        let end = match range.to {
            Some(to) => payloads.offset_at(lane, WallTime(to.0.saturating_add(1)), tail)?,
            None => tail,
        };
        let Some(last) = end.0.checked_sub(1).map(Offset).filter(|last| *last >= head) else {
            continue;
        };
        // If the last message is gone, the times of the earlier ones are unknown, so read this lane first.
        let wall = payloads.stamp_near(lane, last).unwrap_or(WallTime(u64::MAX));
        heap.push(HeapEntry {
            wall,
            range_start: Some(head),
            lane,
            offset: end,
        });
    }
    let mut found = Vec::new();
    while let Some(entry) = heap.pop() {
        if entry.wall < range.from || found.len() == wanted {
            break;
        }
        let HeapEntry { lane, offset, .. } = entry;
        let Some(head) = entry.range_start else {
            found.push((entry.wall, lane, offset));
            continue;
        };
        let first = head.max(Offset(offset.0.saturating_sub(HEADERS_PER_READ)));
        let mut oldest = entry.wall;
        for header in payloads.headers(lane, first, offset, usize::MAX)? {
            oldest = oldest.min(header.wall);
            heap.push(HeapEntry {
                wall: header.wall,
                range_start: None,
                lane,
                offset: header.offset,
            });
        }
        if first > head {
            heap.push(HeapEntry {
                wall: oldest,
                range_start: Some(head),
                lane,
                offset: first,
            });
        }
    }
    Ok(found)
}

/// Groups keys, which are sorted newest first, into runs of consecutive offsets in one lane.
fn consecutive_runs(page: &[MessageKey]) -> Vec<DescribeMessages> {
    let mut groups: Vec<DescribeMessages> = Vec::new();
    for (_, lane, offset) in page {
        match groups.last_mut() {
            Some(last)
                if last.lane == *lane && last.first == offset.plus(1) && last.count < RUN_MESSAGES_MAX =>
            {
                last.first = *offset;
                last.count += 1;
            }
            _ => groups.push(DescribeMessages {
                lane: *lane,
                first: *offset,
                count: 1,
            }),
        }
    }
    groups
}

/// Asks a partition's leader to describe `count` consecutive messages of a lane, newest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DescribeMessages {
    lane: LaneId,
    first: Offset,
    count: usize,
}

impl AtLeader for DescribeMessages {
    const WRITES: bool = false;
    type Answer = Vec<MessageInfo>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.until_serving().await?;
        let end = self.first.plus(self.count as u64);
        let mut infos = describe(partition, self.lane, self.first, end).await?;
        infos.reverse();
        Ok(infos)
    }
}

#[cfg(test)]
mod tests {
    use laneway_core::ids::Slot;

    use super::*;

    #[test]
    fn only_consecutive_messages_are_described_together() {
        let (a, b) = (LaneId::new(Slot(1), 0), LaneId::new(Slot(2), 0));
        let key = |lane, offset| (WallTime(9), lane, Offset(offset));
        let found = consecutive_runs(&[key(a, 7), key(a, 6), key(b, 5), key(a, 5), key(a, 3)]);
        let found: Vec<(LaneId, u64, usize)> = found
            .iter()
            .map(|found| (found.lane, found.first.0, found.count))
            .collect();
        assert_eq!(found, [(a, 6, 2), (b, 5, 1), (a, 5, 1), (a, 3, 1)]);
    }
}
