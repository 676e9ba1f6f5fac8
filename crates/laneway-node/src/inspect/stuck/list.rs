//! Lists stuck lanes and blocked FIFO groups: parked ones first, then by backlog.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, try_join_all};
use laneway_core::ids::{LaneId, PartitionId, QueueId};
use laneway_core::messages::{DeliveryState, Position};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_replica::Replicas;
use laneway_replica::partition::{LaneVisitor, Running};
use serde::{Deserialize, Serialize};

use super::Located;
use crate::api::RequestError;
use crate::inspect::{Inspector, Kind, Scope};
use crate::lanes::controls::head as lanes;
use crate::messages::head as messages;
use crate::routing::AtLeader;
use crate::stuck::{Head, HeadState, StuckFilter};

const READS_AT_ONCE: usize = 16;

/// FIFO groups visited in one turn of the partition's actor.
const GROUPS_PER_STEP: usize = 1_024;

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
    #[doc(hidden)]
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

    /// The heads of all lanes that have the name of a FIFO group. A dead-letter queue has one for each source.
    pub(super) async fn heads_named(&self, queue: QueueId, group: &str) -> Result<Vec<Head>, RequestError> {
        let list = ListHeads {
            fifo_queues: vec![queue],
            named: Some(group.to_owned()),
            rows_max: GROUPS_PER_STEP,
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
        let only = self
            .lane_queues
            .first()
            .copied()
            .filter(|_| self.lane_queues.len() == 1);
        let mut worst = Worst {
            list: self,
            total: 0,
            rows: BTreeMap::new(),
            next_group: LaneId(0),
        };
        if !worst.list.lane_queues.is_empty() {
            worst = partition.scan_lanes(LaneScan::new(only), worst).await?.answer;
        }
        while !worst.list.fifo_queues.is_empty() {
            worst = partition.look(move |running| worst.visit_groups(running)).await?;
            tokio::task::yield_now().await;
        }
        Ok((worst.total, worst.rows.into_values().collect()))
    }
}

struct Worst {
    list: ListHeads,
    total: u64,
    rows: BTreeMap<Rank, Head>,
    /// Where the walk goes on in the last of `fifo_queues`.
    next_group: LaneId,
}

impl Worst {
    /// A worker may hang in its first delivery, so asking for leased lanes finds all of them.
    fn wants_all_leased(&self) -> bool {
        self.list.filter.state == Some(HeadState::Leased)
    }

    fn add(&mut self, origin: &str, head: Head) {
        let filter = &self.list.filter;
        let (name, error) = (head.name.as_deref(), head.error.as_deref());
        if filter.state.is_none_or(|state| state == head.state)
            && filter.matches(origin, name.unwrap_or_default(), error.unwrap_or_default())
        {
            self.total += 1;
            self.rows.insert(rank(&head), head);
            if self.rows.len() > self.list.rows_max {
                self.rows.pop_last();
            }
        }
    }

    fn visit_groups(mut self, running: &Running) -> Self {
        let (tables, mut visited) = (running.machine.messages(), 0);
        while let Some(&queue) = self.list.fifo_queues.last() {
            for lane in tables.lane_ids_from(queue, self.next_group) {
                if visited == GROUPS_PER_STEP {
                    self.next_group = lane;
                    return self;
                }
                visited += 1;
                self.visit_group(running, queue, lane);
            }
            self.list.fifo_queues.pop();
            self.next_group = LaneId(0);
        }
        self
    }

    fn visit_group(&mut self, running: &Running, queue: QueueId, lane: LaneId) {
        let tables = running.machine.messages();
        let Some(first) = tables.messages_from(Position::start_of(lane)).next() else {
            return;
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
            self.add(&row.name, head);
        }
    }
}

impl LaneVisitor for Worst {
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        if !self.list.lane_queues.contains(&view.queue) {
            return Visit::SkipQueue;
        }
        for (group, state) in running.machine.groups_on(lane) {
            // Most lanes have no delivery outstanding, and describing one allocates.
            if state.attempt > 0
                && let Some((head, is_stuck)) = lanes::describe(running, lane, group)
                && (is_stuck || self.wants_all_leased())
            {
                self.add(group, head);
            }
        }
        Visit::Next
    }
}
