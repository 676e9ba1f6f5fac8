//! Looking through messages, newest first.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;

use futures_util::future::try_join_all;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::settings::QueueRow;
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, Running};
use laneway_replica::position::At;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use super::Lanes;
use super::page::{Page, Row, candidates_for};
use super::read::{LaneStanding, describe};
use crate::api::{MessageFilter, MessageInfo, MessageStatus, RequestError};
use crate::routing::{AtLeader, unreadable};

/// Messages of a partition whose status is looked at for a filter by it.
const CANDIDATES_MAX: usize = 20_000;

/// Messages of a lane looked at together.
const HEADERS_PER_READ: u64 = 64;

/// Neighbours described together: a push is read once for all of them.
const NEIGHBOURS_MAX: usize = 32;

/// Consumer groups looked at in one go: while the partition's actor does that, nothing else of the partition is done.
const LOOKS_AT_ONCE: usize = 10_000;

/// What a message's standing takes of the answer for each consumer group, roughly.
const GROUP_BYTES: usize = 100;

/// How far back a listing reaches that does not say it, in µs.
const WINDOW_US: u64 = 3_600_000_000;

impl Lanes {
    /// Retained messages, newest first; fewer than asked for when they are over `pop_bytes_max` together.
    pub(crate) async fn messages(&self, filter: MessageFilter) -> Result<Vec<MessageInfo>, RequestError> {
        self.message_page(filter).await?.read().await
    }

    pub(crate) async fn message_page(
        &self,
        filter: MessageFilter,
    ) -> Result<Page<MessageInfo>, RequestError> {
        let _memory = crate::budget::reserve_for_listing().await?;
        self.router.catalog_up_to_date().await?;
        let candidates = candidates_for(filter.limit);
        let browse = Browse {
            queues: self.queues_meant(&filter),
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
        let mut found: Vec<Place> = parts.into_iter().flat_map(At::noted).collect();
        found.sort_by_key(|place| Reverse(*place));
        let places = found.iter().skip(filter.skip).take(candidates).copied();
        Ok(Page::new(self, places.collect(), filter.limit))
    }

    /// The queues that a filter names; `None` = all.
    fn queues_meant(&self, filter: &MessageFilter) -> Option<BTreeSet<QueueId>> {
        let MessageFilter {
            queue,
            namespace,
            task,
            ..
        } = filter;
        if queue.is_none() && namespace.is_none() && task.is_none() {
            return None;
        }
        let is =
            |wanted: &Option<Arc<str>>, name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
        let catalog = self.replicas.catalog.machine();
        let meant = catalog.queues().filter(|row| {
            row.is_shown()
                && is(queue, &row.name)
                && is(namespace, &row.settings.namespace)
                && is(task, &row.settings.task)
        });
        Some(meant.map(|row| row.id).collect())
    }
}

/// When a message was pushed, and where it is. The newest is the greatest.
type Place = (WallTime, LaneId, Offset);

impl Row for MessageInfo {
    type Key = Place;
    const AT_ONCE_MAX: usize = NEIGHBOURS_MAX;

    async fn load(lanes: &Lanes, places: &[Place]) -> Result<Vec<Self>, RequestError> {
        let reads = neighbours(places)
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

/// The newest messages of a partition.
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
    type Answer = At<Vec<Place>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let Self {
            status, to, wanted, ..
        } = self;
        let from = self.from;
        let now = partition.look_linear(|running| running.now().wall).await?;
        let matching = MatchingLanes {
            browse: self,
            lanes: Vec::new(),
        };
        let At { position, answer } = partition.scan_lanes(LaneScan::new(None), matching).await?;
        let lanes = answer.lanes;
        let an_hour_before = WallTime(to.unwrap_or(now).0.saturating_sub(WINDOW_US));
        let from = from.unwrap_or(an_hour_before);
        let span = Span { from, to };
        let candidates = if status.is_some() { CANDIDATES_MAX } else { wanted };
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let read = move || newest(&stores.payloads, lanes, span, candidates);
        let found = run_blocking(&*vfs, read)
            .await
            .map_err(|error| unreadable(&error))?;
        let mut answer = found.map_err(|error| unreadable(&error))?;
        if let Some(status) = status {
            let mut sieve = Sieve {
                places: answer.into(),
                status,
                wanted,
                found: Vec::new(),
            };
            while !sieve.places.is_empty() && sieve.found.len() < wanted {
                sieve = partition.look(move |running| sieve.some(running)).await?;
            }
            answer = sieve.found;
        }
        Ok(At { position, answer })
    }
}

/// Picks the messages with a status out of others, some at a time.
struct Sieve {
    places: VecDeque<Place>,
    status: MessageStatus,
    wanted: usize,
    found: Vec<Place>,
}

impl Sieve {
    fn some(mut self, running: &Running) -> Self {
        let mut lanes: HashMap<LaneId, LaneStanding> = HashMap::new();
        let mut looks = 0;
        while looks < LOOKS_AT_ONCE
            && self.found.len() < self.wanted
            && let Some(place) = self.places.pop_front()
        {
            let (_, lane, offset) = place;
            let standing = lanes.entry(lane).or_insert_with(|| {
                let standing = LaneStanding::of(running, lane);
                looks += standing.groups;
                standing
            });
            looks += 1 + standing.leased.len();
            if standing.status(running, lane, offset) == self.status {
                self.found.push(place);
            }
        }
        self
    }
}

/// A time of pushes; without `to` it has no end.
#[derive(Clone, Copy, Debug)]
struct Span {
    from: WallTime,
    to: Option<WallTime>,
}

/// Collects the head and tail of each non-empty lane that the filter selects.
struct MatchingLanes {
    browse: Browse,
    lanes: Vec<(LaneId, Offset, Offset)>,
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
        if view.head < view.tail && self.browse.lane.as_deref().is_none_or(|name| view.name == name) {
            self.lanes.push((lane, view.head, view.tail));
        }
        Visit::Next
    }
}

/// What is to be looked at next: the one with the newest messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Next {
    /// When the message was pushed; of several the newest, or later.
    wall: WallTime,
    /// The messages of the lane before `offset` down to this one; `None` = the message at `offset` alone. Several of the
    /// same time come first, for a message of that time may be among them.
    down_to: Option<Offset>,
    lane: LaneId,
    offset: Offset,
}

/// The `wanted` newest messages of some lanes. Reads little more than these.
fn newest(
    payloads: &PayloadStore,
    lanes: Vec<(LaneId, Offset, Offset)>,
    span: Span,
    wanted: usize,
) -> Result<Vec<Place>, PayloadError> {
    let mut next = BinaryHeap::new();
    for (lane, head, tail) in lanes {
        let end = match span.to {
            Some(to) => payloads.offset_at(lane, WallTime(to.0.saturating_add(1)), tail)?,
            None => tail,
        };
        let Some(last) = end.0.checked_sub(1).map(Offset).filter(|last| *last >= head) else {
            continue;
        };
        // One that is not there any more says nothing of those before it.
        let wall = payloads.stamp_near(lane, last).unwrap_or(WallTime(u64::MAX));
        next.push(Next {
            wall,
            down_to: Some(head),
            lane,
            offset: end,
        });
    }
    let mut found = Vec::new();
    while let Some(newest) = next.pop() {
        if newest.wall < span.from || found.len() == wanted {
            break;
        }
        let Next { lane, offset, .. } = newest;
        let Some(head) = newest.down_to else {
            found.push((newest.wall, lane, offset));
            continue;
        };
        let first = head.max(Offset(offset.0.saturating_sub(HEADERS_PER_READ)));
        let mut oldest = newest.wall;
        for header in payloads.headers(lane, first, offset, usize::MAX)? {
            oldest = oldest.min(header.wall);
            next.push(Next {
                wall: header.wall,
                down_to: None,
                lane,
                offset: header.offset,
            });
        }
        if first > head {
            next.push(Next {
                wall: oldest,
                down_to: Some(head),
                lane,
                offset: first,
            });
        }
    }
    Ok(found)
}

/// Groups places that follow each other, newest first.
fn neighbours(page: &[Place]) -> Vec<DescribeMessages> {
    let mut groups: Vec<DescribeMessages> = Vec::new();
    for (_, lane, offset) in page {
        match groups.last_mut() {
            Some(last)
                if last.lane == *lane && last.first == offset.plus(1) && last.count < NEIGHBOURS_MAX =>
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

/// All that is known of some messages of a lane, newest first.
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
    fn only_neighbours_are_described_together() {
        let (a, b) = (LaneId::new(Slot(1), 0), LaneId::new(Slot(2), 0));
        let place = |lane, offset| (WallTime(9), lane, Offset(offset));
        let found = neighbours(&[place(a, 7), place(a, 6), place(b, 5), place(a, 5), place(a, 3)]);
        let found: Vec<(LaneId, u64, usize)> = found
            .iter()
            .map(|found| (found.lane, found.first.0, found.count))
            .collect();
        assert_eq!(found, [(a, 6, 2), (b, 5, 1), (a, 5, 1), (a, 3, 1)]);
    }
}
