//! Lists stuck lanes and blocked FIFO groups: parked ones first, then by backlog.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::messages::{DeliveryState, Position};
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};

use super::Located;
use crate::api::RequestError;
use crate::inspect::{Inspector, Kind, Scope};
use crate::lanes::controls::head as lanes;
use crate::messages::head as messages;
use crate::routing::AtLeader;
use crate::routing::join::try_join_all;
use crate::stuck::{Head, HeadState, StuckFilter};

const READS_AT_ONCE: usize = 16;

/// Lanes visited in one turn of the partition's actor. A queue's part of a page is never divided.
const LANES_PER_STEP: usize = 1_024;

#[derive(Debug)]
pub struct StuckPage {
    /// Matching rows on all pages.
    pub total: u64,
    pub lanes: Vec<Located>,
}

type Rank = (Reverse<(bool, u64)>, LaneId, Option<String>);

fn rank(head: &Head) -> Rank {
    let weight = (head.state == HeadState::Parked, head.backlog);
    (Reverse(weight), head.lane, head.group.clone())
}

impl Inspector {
    /// Each partition returns up to `skip + limit` rows, so the caller must bound both.
    pub fn stuck_lanes<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: StuckFilter,
        skip: usize,
        limit: usize,
    ) -> BoxFuture<'a, Result<StuckPage, RequestError>> {
        Box::pin(async move {
            let queues = self.queues_with_heads(scope).await?;
            let mut list = ListHeads {
                filter,
                rows_max: skip + limit,
                ..ListHeads::default()
            };
            for queue in queues.values() {
                if queue.kind == Kind::Lane {
                    list.lane_queues.insert(queue.id);
                } else if queue.row.as_ref().is_some_and(|row| row.is_fifo()) {
                    list.fifo_queues.push(queue.id);
                }
            }
            let parts = self.router.ask_all(list).await?;
            let total = parts.iter().map(|(total, _)| total).sum();
            let mut heads: Vec<_> = parts.into_iter().flat_map(|(_, heads)| heads).collect();
            heads.sort_by_cached_key(rank);
            let page: Vec<_> = heads.into_iter().skip(skip).take(limit).collect();
            let mut lanes = Vec::new();
            for heads in page.chunks(READS_AT_ONCE) {
                let mut reads = Vec::new();
                for head in heads {
                    reads.push(self.locate(&queues[&head.queue], head.clone(), false));
                }
                lanes.extend(try_join_all(reads).await?);
            }
            Ok(StuckPage { total, lanes })
        })
    }

    /// The heads of all lanes that have the name of a FIFO group. A dead-letter queue has one for each
    /// source.
    pub(super) async fn heads_named(&self, queue: QueueId, group: &str) -> Result<Vec<Head>, RequestError> {
        let list = ListHeads {
            fifo_queues: vec![queue],
            named: Some(group.to_owned()),
            rows_max: LANES_PER_STEP,
            ..ListHeads::default()
        };
        let parts = self.router.ask_all(list).await?;
        let mut heads: Vec<_> = parts.into_iter().flat_map(|(_, heads)| heads).collect();
        heads.sort_by_cached_key(rank);
        Ok(heads)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListHeads {
    lane_queues: BTreeSet<QueueId>,
    fifo_queues: Vec<QueueId>,
    filter: StuckFilter,
    /// Lists the FIFO groups of this name, stuck or not.
    named: Option<String>,
    rows_max: usize,
}

impl AtLeader for ListHeads {
    const WRITES: bool = false;
    /// The number of matches, and the worst of them.
    type Answer = (u64, Vec<Head>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let mut worst = Worst {
            queues: self
                .lane_queues
                .iter()
                .chain(&self.fifo_queues)
                .copied()
                .collect(),
            list: self,
            total: 0,
            rows: BTreeMap::new(),
            next_lane: LaneId(0),
            visited: 0,
        };
        while !worst.queues.is_empty() {
            worst = partition.look(move |running| worst.step(running)).await?;
            tokio::task::yield_now().await;
        }
        #[cfg(test)]
        tests::VISITED.set(tests::VISITED.get() + worst.visited);
        Ok((worst.total, worst.rows.into_values().collect()))
    }
}

struct Worst {
    list: ListHeads,
    total: u64,
    rows: BTreeMap<Rank, Head>,
    /// The queues that are left.
    queues: Vec<QueueId>,
    /// Where a walk goes on in the last of them.
    next_lane: LaneId,
    visited: usize,
}

impl Worst {
    /// A worker may hang in its first delivery, so asking for leased lanes finds all of them.
    fn wants_all_leased(&self) -> bool {
        self.list.filter.state == Some(HeadState::Leased)
    }

    /// Whether the ranking alone tells which heads match.
    fn follows_ranking(&self) -> bool {
        let StuckFilter {
            state, search, group, ..
        } = &self.list.filter;
        matches!(state, None | Some(HeadState::Parked))
            && search.is_none()
            && group.is_none()
            && self.list.named.is_none()
    }

    /// Goes on for about [`LANES_PER_STEP`] lanes.
    fn step(mut self, running: &Running) -> Self {
        let end = self.visited + LANES_PER_STEP;
        while let Some(&queue) = self.queues.last().filter(|_| self.visited < end) {
            if self.follows_ranking() {
                self.take_worst(running, queue);
            } else {
                for lane in self.candidates(running, queue) {
                    if self.visited >= end {
                        self.next_lane = lane;
                        return self;
                    }
                    self.total += self.visit(running, queue, lane);
                }
            }
            self.queues.pop();
            self.next_lane = LaneId(0);
        }
        self
    }

    /// Visits a queue's lanes from the worst on, until the next one cannot be on the page.
    fn take_worst(&mut self, running: &Running, queue: QueueId) {
        let Some(ranking) = running.machine.stuck_ranking(queue) else {
            return;
        };
        let only_parked = self.list.filter.state.is_some();
        self.total += if only_parked {
            ranking.parked()
        } else {
            ranking.heads()
        };
        for (weight, lane) in ranking.worst_first() {
            let is_full = self.rows.len() >= self.list.rows_max;
            let last = self.rows.keys().next_back();
            let is_beyond = is_full && last.is_none_or(|last| (last.0, last.1) < (Reverse(weight), lane));
            if is_beyond || only_parked && !weight.0 {
                break;
            }
            self.visit(running, queue, lane);
        }
    }

    /// The lanes of a queue that may match, from `next_lane` on.
    fn candidates<'a>(&self, running: &'a Running, queue: QueueId) -> Box<dyn Iterator<Item = LaneId> + 'a> {
        let (machine, first) = (&running.machine, self.next_lane);
        if self.list.named.is_none() && !self.wants_all_leased() {
            let ranking = machine.stuck_ranking(queue).into_iter();
            return Box::new(ranking.flat_map(move |ranking| ranking.lanes_from(first)));
        }
        let lanes = machine.lanes_from(queue, first).map(|(lane, _)| lane);
        Box::new(lanes.chain(machine.messages().lane_ids_from(queue, first)))
    }

    /// Adds the lane's heads that match, and returns how many there are.
    fn visit(&mut self, running: &Running, queue: QueueId, lane: LaneId) -> u64 {
        self.visited += 1;
        if !self.list.lane_queues.contains(&queue) {
            return self.visit_group(running, queue, lane).into();
        }
        let mut matches = 0;
        for (group, state) in running.machine.groups_on(lane) {
            // Most lanes have no delivery outstanding, and describing one allocates.
            if state.attempt > 0
                && let Some((head, is_stuck)) = lanes::describe(running, lane, group)
                && (is_stuck || self.wants_all_leased())
            {
                matches += u64::from(self.add(group, head));
            }
        }
        matches
    }

    fn visit_group(&mut self, running: &Running, queue: QueueId, lane: LaneId) -> bool {
        let tables = running.machine.messages();
        let Some(first) = tables.messages_from(Position::start_of(lane)).next() else {
            return false;
        };
        let is_wanted = match &self.list.named {
            Some(name) => tables.live_lane(lane).is_some_and(|row| row.name.group == *name),
            None if self.wants_all_leased() => matches!(first.state(), DeliveryState::InFlight(_)),
            None => messages::is_stuck(first),
        };
        if is_wanted
            && let Some(row) = tables.queue(queue)
            && let Some(head) = messages::describe(tables, running.now(), first)
        {
            return self.add(&row.name, head);
        }
        false
    }

    /// Returns whether the head matches the filter.
    fn add(&mut self, origin: &str, head: Head) -> bool {
        let filter = &self.list.filter;
        let (name, error) = (head.name.as_deref(), head.error.as_deref());
        let is_match = filter.state.is_none_or(|state| state == head.state)
            && filter.matches(origin, name.unwrap_or_default(), error.unwrap_or_default());
        if is_match {
            self.rows.insert(rank(&head), head);
            if self.rows.len() > self.list.rows_max {
                self.rows.pop_last();
            }
        }
        is_match
    }
}
