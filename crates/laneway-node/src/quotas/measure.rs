//! Measuring usage: queues and subscriptions in the catalog, lanes and bytes at the partitions' leaders.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures_util::future::try_join_all;
use laneway_core::catalog::CatalogMachine;
use laneway_core::ids::{LaneId, PartitionId, QueueId, SLOTS, Slot};
use laneway_core::messages::LaneName;
use laneway_core::messages::controls::SlotKey;
use laneway_core::registry::tables;
use laneway_core::state::value_lane;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::DEFAULT_PROJECT;
use crate::api::RequestError;
use crate::hash::name_hash;
use crate::routing::fanout::batched;
use crate::routing::{AtLeader, Route, RouteTable, Router};

/// Queues and lanes visited in one turn of a partition's actor.
const STEP_MAX: usize = 1_024;

/// The same for slots of the state store.
const STEP_SLOTS: u16 = 64;

/// What a key counts for until its rate has refilled.
pub(super) const KEY_RATE_BYTES: u64 = 128;

/// Lane queues that were only popped from hold nothing, and do not count. Nor does the queue that the broker
/// has made for the dead letters of a queue or topic, while that exists.
pub(super) fn queue_count(catalog: &CatalogMachine, project: &str) -> u64 {
    let messages = catalog.messages();
    let unasked = messages
        .queues_after(project, "")
        .filter(|queue| catalog.is_implicit_with_source(queue));
    (queue_ids(catalog, project).count() - unasked.count()) as u64
}

pub(super) fn subscription_count(catalog: &CatalogMachine, project: &str) -> u64 {
    let messages = catalog.messages();
    let queues = messages
        .all_subscriptions()
        .filter_map(|subscription| messages.queue(subscription.queue.queue_id()));
    queues.filter(|queue| queue.project == project).count() as u64
}

fn queue_ids<'a>(catalog: &'a CatalogMachine, project: &'a str) -> impl Iterator<Item = QueueId> {
    let lane_queues = (project == DEFAULT_PROJECT).then(|| catalog.queues().filter(|row| row.listed));
    let message_queues = catalog.messages().queues_after(project, "");
    message_queues
        .map(|queue| queue.queue_id())
        .chain(lane_queues.into_iter().flatten().map(|row| row.id))
}

/// Asks every partition. It waits for no election, so a partition without a leader does not delay sends to
/// the others.
pub(super) async fn all_partitions(
    router: &Router,
    project: &str,
    with_bytes: bool,
) -> Vec<Result<(PartitionId, Share), RequestError>> {
    let measure = |route: Route| async move {
        let request = Measure {
            project: project.to_owned(),
            with_bytes,
        };
        let share = router.at_route_by(Instant::now(), route, request).await?;
        Ok((route.partition(), share))
    };
    Box::pin(router.on_each_partition(measure)).await
}

/// What a project stores in one partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(super) lanes: u64,
    pub(super) bytes: u64,
}

/// Lanes are counted per queue. Only `with_bytes` visits each lane.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Measure {
    pub(super) project: String,
    pub(super) with_bytes: bool,
}

impl AtLeader for Measure {
    const WRITES: bool = false;
    type Answer = Share;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Share, RequestError> {
        let partition = replicas.own_partition(group)?;
        let mut scan = Scan {
            queues: queue_ids(&replicas.catalog.machine(), &self.project).collect(),
            next_lane: LaneId(0),
            next_key: None,
            with_bytes: self.with_bytes,
            share: Share::default(),
        };
        while !scan.queues.is_empty() {
            scan = partition.look(move |running| scan.step(running)).await?;
            tokio::task::yield_now().await;
        }
        if self.with_bytes {
            let project = self.project.clone();
            let records = partition.look(move |running| running.machine.messages().record_bytes(&project));
            scan.share.bytes += records.await?;
        }
        if self.with_bytes && self.project == DEFAULT_PROJECT {
            scan.share.bytes += state_bytes(partition).await?;
        }
        // Every node has the catalog, so one partition reports it.
        if self.with_bytes && group == PartitionId(0) {
            scan.share.bytes += definition_bytes(&replicas.catalog.machine(), &self.project);
        }
        Ok(scan.share)
    }
}

/// The keys, timers, locks and stream state of a partition, with their values.
async fn state_bytes(partition: &PartitionHandle) -> Result<u64, RequestError> {
    let (keys, of_jobs) = partition
        .look(|running| {
            (
                running.machine.state_counts().bytes,
                running.machine.messages().job_value_bytes(),
            )
        })
        .await?;
    if keys == 0 {
        return Ok(0);
    }
    let mut bytes = 0;
    for first in (0..SLOTS).step_by(STEP_SLOTS.into()) {
        let values = move |running: &Running| {
            let lanes = (first..first + STEP_SLOTS).map(|slot| value_lane(Slot(slot)));
            lanes
                .map(|lane| running.payloads().retained_and_pinned_bytes(lane))
                .sum::<u64>()
        };
        bytes += partition.look(values).await?;
    }
    // The values of jobs share these lanes, and count for their own projects.
    Ok(keys + bytes.saturating_sub(of_jobs))
}

/// The registry keys of a project's schedules.
pub(super) fn schedule_keys(project: &str) -> RangeInclusive<u128> {
    let first = u128::from(name_hash(project)) << 64;
    first..=first | u128::from(u64::MAX)
}

/// A project's schedules, and the queries of streams.
fn definition_bytes(catalog: &CatalogMachine, project: &str) -> u64 {
    let mut bytes = catalog.registry_bytes(tables::SCHEDULES, schedule_keys(project));
    if project == DEFAULT_PROJECT {
        bytes += catalog.registry_bytes(tables::STREAM_QUERIES, 0..=u128::MAX);
    }
    bytes
}

/// A [`Measure`] in progress. It proceeds in steps, so that the partition applies commands in between.
struct Scan {
    /// The queues that are left. The last one continues at `next_lane`, or at `next_key` once its lanes are
    /// done.
    queues: Vec<QueueId>,
    next_lane: LaneId,
    next_key: Option<SlotKey>,
    with_bytes: bool,
    share: Share,
}

impl Scan {
    fn step(mut self, running: &Running) -> Self {
        let (machine, mut visited) = (&running.machine, 0);
        while let Some(&queue) = self.queues.last().filter(|_| visited < STEP_MAX) {
            if self.with_bytes {
                // Both kinds of queue take their ids from one counter, so one of these is empty.
                let (bytes, next) = running.lane_bytes_from(queue, self.next_lane, true);
                self.share.bytes += bytes;
                if let Some(next) = next {
                    self.next_lane = next;
                    return self;
                }
                visited += usize::try_from(machine.queue_counts(queue).lanes).unwrap_or(STEP_MAX);
                for lane in machine.messages().lane_ids_from(queue, self.next_lane) {
                    if visited == STEP_MAX {
                        self.next_lane = lane;
                        return self;
                    }
                    self.share.bytes += running.payloads().retained_and_pinned_bytes(lane);
                    visited += 1;
                }
                for key in machine.messages().key_rates_from(queue, self.next_key) {
                    if visited == STEP_MAX {
                        (self.next_lane, self.next_key) = (LaneId(u64::MAX), Some(key));
                        return self;
                    }
                    self.share.bytes += KEY_RATE_BYTES;
                    visited += 1;
                }
            }
            self.share.lanes +=
                machine.queue_counts(queue).lanes + machine.messages().lane_count(queue) as u64;
            self.queues.pop();
            (self.next_lane, self.next_key) = (LaneId(0), None);
            visited += 1;
        }
        self
    }
}

/// A lane that a request writes to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LaneKey {
    OfLaneQueue(QueueId, Arc<str>),
    OfMessageQueue(QueueId, LaneName),
}

impl LaneKey {
    fn slot(&self) -> Slot {
        match self {
            Self::OfLaneQueue(queue, name) => Slot::of(*queue, name),
            Self::OfMessageQueue(_, name) => name.slot,
        }
    }
}

/// How many of these lanes do not exist yet.
pub(super) async fn count_new(router: &Router, lanes: &[LaneKey]) -> Result<u64, RequestError> {
    let ask = |table: RouteTable| {
        let mut parts: BTreeMap<Route, Vec<LaneKey>> = BTreeMap::new();
        for lane in lanes {
            parts
                .entry(table.route(lane.slot()))
                .or_default()
                .push(lane.clone());
        }
        try_join_all(
            parts
                .into_iter()
                .map(|(route, lanes)| router.at_route(route, CountNewLanes(lanes))),
        )
    };
    Ok(batched(router.routed(ask)).await?.iter().sum())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountNewLanes(Vec<LaneKey>);

impl AtLeader for CountNewLanes {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<u64, RequestError> {
        let count = move |running: &Running| {
            let machine = &running.machine;
            let is_new = |lane: &&LaneKey| match lane {
                LaneKey::OfLaneQueue(queue, name) => machine.lane_id(*queue, name).is_none(),
                LaneKey::OfMessageQueue(queue, name) => !machine.messages().has_lane_named(*queue, name),
            };
            self.0.iter().filter(is_new).count() as u64
        };
        replicas.own_partition(group)?.look(count).await
    }
}
