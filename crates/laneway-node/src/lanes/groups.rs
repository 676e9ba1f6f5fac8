//! Consumer groups as people and tools look at them: how far they are behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::settings::{GroupRow, GroupStart, HIDDEN_QUEUE, QueueRow};
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::Lanes;
use crate::api::{
    DeletedGroup, ErrorClass, ErrorCode, GroupDepth, GroupInfo, GroupLane, RequestError, SeekRequest,
    SeekTarget,
};
use crate::routing::{AtLeader, unexpected, unreadable};

/// Lanes that one partition tells one by one.
const LANES_SHOWN_MAX: usize = 10_000;

/// So far a client's clock may be ahead of the partitions', in µs.
const AHEAD_MAX_US: u64 = 60_000_000;

impl Lanes {
    /// All consumer groups on all queues, or the group of that name, by queue name. Sums are exact; `with_lanes` also gives the
    /// lanes, up to ten thousand of each partition.
    pub(crate) async fn groups(
        &self,
        name: Option<&str>,
        with_lanes: bool,
    ) -> Result<Vec<GroupInfo>, RequestError> {
        self.groups_on(None, name, with_lanes).await
    }

    /// A consumer group on one queue, with up to ten thousand lanes of each partition; `None` when it is not registered there.
    pub(crate) async fn group_on(&self, queue: &str, name: &str) -> Result<Option<GroupInfo>, RequestError> {
        Ok(self.groups_on(Some(queue), Some(name), true).await?.pop())
    }

    async fn groups_on(
        &self,
        queue: Option<&str>,
        name: Option<&str>,
        with_lanes: bool,
    ) -> Result<Vec<GroupInfo>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let mut infos: BTreeMap<(QueueId, String), GroupInfo> = BTreeMap::new();
        {
            let catalog = self.replicas.catalog.machine();
            let asked = catalog
                .queues()
                .filter(|row| !row.name.starts_with(HIDDEN_QUEUE))
                .filter(|row| queue.is_none_or(|queue| row.name == queue));
            for queue in asked {
                let groups = catalog.groups(queue.id);
                for row in groups.filter(|row| name.is_none_or(|name| row.name == name)) {
                    let mut info = info(queue, row);
                    info.conflates = catalog.conflates(queue.id, &row.name);
                    infos.insert((queue.id, row.name.clone()), info);
                }
            }
        }
        if infos.is_empty() {
            return Ok(Vec::new());
        }
        let ask = DescribeGroups {
            queue: queue.and_then(|_| infos.keys().next().map(|(id, _)| *id)),
            group: name.map(Arc::from),
            with_lanes,
        };
        let parts = self.router.ask_all(ask.clone()).await?;
        for part in parts.into_iter().flat_map(At::noted) {
            // One that was registered meanwhile is told the next time.
            if let Some(info) = infos.get_mut(&(part.queue, part.group.clone())) {
                add(info, part);
            }
        }
        let mut infos: Vec<GroupInfo> = infos.into_values().collect();
        infos.sort_by(|one, other| (&one.queue, &one.row.name).cmp(&(&other.queue, &other.row.name)));
        for info in &mut infos {
            info.lanes.sort_by_key(|lane| lane.lane);
        }
        Ok(infos)
    }

    /// Deletes a group on one queue, or on all: its cursors, leases and counters, and where it started. Its next pop is a first one.
    pub(crate) async fn delete_group(
        &self,
        group: &str,
        queue: Option<&str>,
        keeps_start: bool,
    ) -> Result<DeletedGroup, RequestError> {
        let mut deleted = DeletedGroup::default();
        let known = self.groups(Some(group), false).await?;
        let known = known
            .into_iter()
            .filter(|info| queue.is_none_or(|queue| info.queue == queue));
        if !keeps_start && queue.is_none() {
            self.forget_discoveries(group).await?;
        }
        // What an earlier attempt has deleted may not be gone everywhere.
        let mut version = self.replicas.catalog.machine().version().0;
        for info in known {
            if keeps_start {
                match self.seek(seek_to_start(&info)).await {
                    // Nobody has pushed to the queue yet, or it was deleted meanwhile.
                    Err(error) if error.class == ErrorClass::NotFound => {}
                    sought => drop(sought?),
                }
            } else {
                let command = CatalogCommand::DeleteGroup {
                    queue: info.queue.clone(),
                    group: group.to_owned(),
                };
                version = self.router.propose_to_catalog(command).await?.noted().1;
            }
            deleted.lanes += info.lane_count;
            deleted.queues.push(info.queue);
        }
        self.router.taken_everywhere(version).await?;
        Ok(deleted)
    }

    /// Changes where a group starts on all queues that it is on: in lanes yet to come, and when its cursors are deleted. Those
    /// that it has stay. Says how many queues there are.
    pub(crate) async fn set_group_start(&self, group: &str, at: WallTime) -> Result<u64, RequestError> {
        let known = self.groups(Some(group), false).await?;
        if known
            .iter()
            .any(|info| at.0 > info.now.0.saturating_add(AHEAD_MAX_US))
        {
            let message = "a group cannot start at a time ahead once it has popped: name one that is past";
            return Err(RequestError::of(
                ErrorClass::Invalid,
                ErrorCode::BadRequest,
                message,
            ));
        }
        let (mut queues, mut version) = (0, 0);
        for info in known {
            let command = CatalogCommand::SetGroupStart {
                queue: info.queue,
                group: group.to_owned(),
                // One that has a partition to learn of the group yet must not pass over messages there.
                start: GroupStart::At(at.min(info.now)),
            };
            match self.router.propose_to_catalog(command).await?.noted() {
                (CatalogReply::Group { group, .. }, _) => {
                    version = group.version.0;
                    queues += 1;
                }
                // Deleted meanwhile.
                (CatalogReply::Done, _) => {}
                (reply, _) => return Err(unexpected(&reply)),
            }
        }
        self.router.taken_everywhere(version).await?;
        Ok(queues)
    }
}

/// Back to where the group began.
fn seek_to_start(info: &GroupInfo) -> SeekRequest {
    SeekRequest {
        request_id: None,
        queue: info.queue.as_str().into(),
        group: info.row.name.as_str().into(),
        lane: None,
        to: SeekTarget::Start,
    }
}

fn info(queue: &QueueRow, row: &GroupRow) -> GroupInfo {
    GroupInfo {
        queue: queue.name.clone(),
        row: row.clone(),
        conflates: false,
        lane_count: 0,
        lanes_behind: 0,
        lag: 0,
        leased_lanes: 0,
        oldest: None,
        oldest_ready: None,
        now: WallTime(0),
        lanes: Vec::new(),
        depth: GroupDepth::default(),
    }
}

fn add(info: &mut GroupInfo, part: GroupPart) {
    info.lane_count += part.lane_count;
    info.lanes_behind += part.lanes_behind;
    info.lag += part.lag;
    info.leased_lanes += part.leased_lanes;
    info.oldest = info.oldest.into_iter().chain(part.oldest).min();
    info.oldest_ready = info.oldest_ready.into_iter().chain(part.oldest_ready).min();
    info.now = info.now.max(part.now);
    info.lanes.extend(part.lanes);
    info.depth.add(part.depth);
}

/// What a partition knows of the groups of all queues or of one, or of those with one name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DescribeGroups {
    queue: Option<QueueId>,
    group: Option<Arc<str>>,
    with_lanes: bool,
}

/// A group on the lanes of one queue in one partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GroupPart {
    queue: QueueId,
    group: String,
    lane_count: u64,
    lanes_behind: u64,
    lag: u64,
    leased_lanes: u64,
    oldest: Option<WallTime>,
    oldest_ready: Option<WallTime>,
    now: WallTime,
    lanes: Vec<GroupLane>,
    depth: GroupDepth,
}

/// A part whose stamps are still to be looked up: of the first unsettled message of each lane that is behind.
struct Unstamped {
    part: GroupPart,
    behind: Vec<Behind>,
    /// Each message is held back for so long, in microseconds.
    delay_us: u64,
}

struct Behind {
    lane: LaneId,
    first: Offset,
    /// Somebody could pop it now.
    is_ready: bool,
}

impl AtLeader for DescribeGroups {
    const WRITES: bool = false;
    type Answer = At<Vec<GroupPart>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let At { position, answer } = partition
            .look_linear_at(move |running| self.parts(running))
            .await?;
        let stores = partition.stores()?;
        let vfs = Arc::clone(&stores.vfs);
        let stamp = move || {
            let near = |lane, offset| stores.payloads.stamp_near(lane, offset);
            answer
                .into_iter()
                .map(|unstamped: Unstamped| unstamped.stamped(near))
                .collect()
        };
        let answer = run_blocking(&*vfs, stamp)
            .await
            .map_err(|error| unreadable(&error))?;
        Ok(At { position, answer })
    }
}

impl Unstamped {
    fn stamped(self, stamp: impl Fn(LaneId, Offset) -> Option<WallTime>) -> GroupPart {
        let mut part = self.part;
        let mut stamps: BTreeMap<LaneId, WallTime> = BTreeMap::new();
        for behind in self.behind {
            let Some(at) = stamp(behind.lane, behind.first) else {
                continue;
            };
            stamps.insert(behind.lane, at);
            if behind.is_ready {
                let ready = WallTime(at.0.saturating_add(self.delay_us));
                part.oldest_ready = part.oldest_ready.into_iter().chain([ready]).min();
            }
        }
        part.oldest = stamps.values().min().copied();
        for lane in &mut part.lanes {
            lane.oldest = stamps.get(&lane.lane).copied();
        }
        part
    }
}

impl DescribeGroups {
    fn parts(&self, running: &Running) -> Vec<Unstamped> {
        let machine = &running.machine;
        let mut parts = Vec::new();
        let mut shown = 0;
        let asked = machine
            .queue_ids()
            .filter(|queue| self.queue.is_none_or(|asked| *queue == asked));
        for queue in asked {
            for row in machine.groups_of(queue) {
                if self.group.as_deref().is_none_or(|name| row.name == name) {
                    parts.push(self.part(running, queue, &row.name, &mut shown));
                }
            }
        }
        parts
    }

    fn part(&self, running: &Running, queue: QueueId, group: &str, shown: &mut usize) -> Unstamped {
        let now = running.now();
        let mut part = GroupPart {
            queue,
            group: group.to_owned(),
            lane_count: 0,
            lanes_behind: 0,
            lag: 0,
            leased_lanes: 0,
            oldest: None,
            oldest_ready: None,
            now: now.wall,
            lanes: Vec::new(),
            depth: GroupDepth::default(),
        };
        let mut behind = Vec::new();
        for (lane, view) in running.machine.lanes_of(queue) {
            let Some(state) = running.machine.group(lane, group) else {
                continue;
            };
            let from = state.cursor.max(view.head);
            let lag = view.tail.0.saturating_sub(from.0);
            let lease = state.lease.filter(|lease| now.lease < lease.deadline);
            part.lane_count += 1;
            part.lag += lag;
            part.leased_lanes += u64::from(lease.is_some());
            let ready = match lease {
                Some(_) => 0,
                None => running.machine.deliverable_messages(lane, group),
            };
            if lag > 0 {
                part.lanes_behind += 1;
                behind.push(Behind {
                    lane,
                    first: from,
                    is_ready: ready > 0,
                });
            }
            if !self.with_lanes {
                continue;
            }
            let leased = lease.map_or(0, |lease| lease.batch_end.0.saturating_sub(from.0));
            part.depth.add_lane(lag, leased, ready);
            if *shown < LANES_SHOWN_MAX {
                *shown += 1;
                part.lanes.push(GroupLane {
                    lane,
                    name: view.name.to_owned(),
                    lag,
                    leased,
                    ready,
                    lease: lease.map(|lease| lease.id),
                    consumed: state.consumed,
                    oldest: None,
                });
            }
        }
        let queue = running.machine.queue(queue);
        let delay_seconds = queue.map_or(0, |queue| queue.settings.delayed_processing_seconds);
        Unstamped {
            part,
            behind,
            delay_us: delay_seconds.saturating_mul(1_000_000),
        }
    }
}
