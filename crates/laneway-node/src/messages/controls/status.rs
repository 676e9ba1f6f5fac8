//! What a queue's job controls are doing: its counts, why each message waits, and how long limits held
//! messages back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{DeliveryState, Position};
use laneway_core::partition::MessageTables;
use laneway_core::time::Stamps;
use laneway_replica::Replicas;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::RequestError;
use crate::messages::error::failed;
use crate::messages::header::Header;
use crate::messages::leader::Leader;
use crate::messages::peek::PeekFilter;
use crate::messages::{
    Error, MessageState, Messages, Page, PageRequest, PeekedMessage, Queue, QueueRef, WallTime,
};
use crate::routing::AtLeader;

/// A saturated rate has a token now and then. It counts as reached if it had none this recently.
const RECENT_US: u64 = 100_000;

/// Two observations of a limit that are further apart are two separate waits.
const OBSERVATION_GAP_MAX: Duration = Duration::from_secs(1);

/// Queues counted in one turn of the partition's actor.
const QUEUES_PER_QUERY: usize = 1_024;

/// Why a message is not being delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Wait {
    Time,
    Retry,
    Paused,
    Group,
    UniqueKey,
    Priority,
    Rate,
    MaxInFlight,
    KeyRate,
    KeyMaxInFlight,
    /// Its group is paused. The API calls that `paused` too, because released clients know no other word.
    GroupPaused,
}

impl Wait {
    /// Its name in the API and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Time => "time",
            Self::Retry => "retry",
            Self::Paused | Self::GroupPaused => "paused",
            Self::Group => "group",
            Self::UniqueKey => "uniqueKey",
            Self::Priority => "priority",
            Self::Rate => "rate",
            Self::MaxInFlight => "maxInFlight",
            Self::KeyRate => "keyRate",
            Self::KeyMaxInFlight => "keyMaxInFlight",
        }
    }

    /// Its name in a job's `heldBy`, which is newer and so can tell the two pauses apart.
    pub fn as_held_by(self) -> &'static str {
        match self {
            Self::GroupPaused => "groupPaused",
            other => other.as_str(),
        }
    }

    /// The per-key limits that hold back a lane, or any lane of the queue.
    pub(in crate::messages) fn of_keys(
        tables: &MessageTables,
        queue: QueueId,
        at: Option<Position>,
    ) -> impl Iterator<Item = Self> + use<> {
        let held = tables.held_by_key(queue, at.map(|at| at.lane));
        let limits = [Self::KeyRate, Self::KeyMaxInFlight].into_iter().zip(held);
        limits.filter_map(|(limit, holds)| holds.then_some(limit))
    }
}

/// The job controls of a queue, in one partition or in all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlCounts {
    pub scheduled: u64,
    pub expired: u64,
    /// Visible messages and those in flight, for each priority that has any.
    pub priorities: BTreeMap<u8, (u64, u64)>,
    /// The limits that hold messages back now.
    pub throttled_by: Vec<Wait>,
    /// How long the most overdue message has waited for its release or expiry.
    pub lag_ms: u64,
    top_priority: Option<u8>,
    debt_us: u64,
}

impl ControlCounts {
    fn of(tables: &MessageTables, now: Stamps, queue: QueueId) -> Self {
        let (all, state) = (tables.counts(queue), tables.control_state(queue));
        let (mut priorities, mut rest) = (BTreeMap::new(), (all.visible, all.in_flight));
        for (priority, counts) in tables.priority_counts(queue) {
            priorities.insert(priority, (counts.visible, counts.in_flight));
            rest = (rest.0 - counts.visible, rest.1 - counts.in_flight);
        }
        priorities.insert(0, rest);
        Self {
            scheduled: tables.scheduled(queue),
            expired: state.expired,
            priorities,
            throttled_by: Wait::of_keys(tables, queue, None)
                .chain(tables.saves_for_next_job(queue, now.lease).then_some(Wait::Rate))
                .collect(),
            lag_ms: tables
                .next_due_in(queue)
                .map_or(0, |due| now.wall.0.saturating_sub(due.0) / 1000),
            top_priority: tables.top_priority(queue),
            debt_us: state.busy_until.0.saturating_sub(now.lease.0),
        }
    }

    fn add(&mut self, share: Self) {
        self.scheduled += share.scheduled;
        self.expired += share.expired;
        for (priority, (visible, in_flight)) in share.priorities {
            let sum = self.priorities.entry(priority).or_default();
            *sum = (sum.0 + visible, sum.1 + in_flight);
        }
        self.throttled_by.extend(share.throttled_by);
        self.lag_ms = self.lag_ms.max(share.lag_ms);
        self.top_priority = self.top_priority.max(share.top_priority);
        self.debt_us = self.debt_us.max(share.debt_us);
    }

    /// Adds the limits that only the sum of all partitions shows.
    fn finish(&mut self, queue: &Queue) {
        self.priorities.retain(|_, counts| *counts != (0, 0));
        let (limit, in_flight) = (
            queue.limit(),
            self.priorities.values().map(|counts| counts.1).sum::<u64>(),
        );
        if self.top_priority.is_some() {
            let is_empty = self.debt_us > 0
                && limit
                    .rate
                    .is_some_and(|rate| rate.available(self.debt_us + RECENT_US) == 0);
            let is_full = limit.in_flight_max.is_some_and(|max| in_flight >= max.into());
            self.throttled_by.extend(is_empty.then_some(Wait::Rate));
            self.throttled_by.extend(is_full.then_some(Wait::MaxInFlight));
        }
        self.throttled_by.sort_unstable();
        self.throttled_by.dedup();
    }

    /// What holds back a visible message that its own partition would deliver.
    pub(in crate::messages) fn holds(&self, priority: u8) -> Option<Wait> {
        let limit = self.throttled_by.first().copied();
        (self.top_priority > Some(priority))
            .then_some(Wait::Priority)
            .or_else(|| limit.filter(|limit| *limit < Wait::KeyRate))
    }
}

/// The job controls of a peeked message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlView {
    pub priority: u8,
    pub unique_key: Option<String>,
    pub due: Option<WallTime>,
    pub expires: Option<WallTime>,
    pub waits_for: Option<Wait>,
}

impl ControlView {
    /// What the message's partition knows. `None` if it does not have the message.
    fn of(tables: &MessageTables, now: Stamps, queue: QueueId, at: Position) -> Option<Self> {
        let (row, message, controls) = (
            tables.queue(queue)?,
            tables.message_at(queue, at)?,
            tables.controls_at(at),
        );
        let head = || tables.messages_from(Position::start_of(at.lane)).next();
        let (due, waits_for) = match (message.due(), message.state()) {
            _ if controls.is_some_and(|controls| controls.follows) => {
                (controls.map(|controls| controls.due), Some(Wait::UniqueKey))
            }
            (Some(due), _) => (Some(due), Some(Wait::Time)),
            (None, DeliveryState::Delayed(until)) => {
                let due = WallTime(now.wall.0 + until.0.saturating_sub(now.lease.0));
                (
                    Some(due),
                    Some(if message.receive_count() > 0 {
                        Wait::Retry
                    } else {
                        Wait::Time
                    }),
                )
            }
            (None, DeliveryState::Visible) if row.settings.paused => (None, Some(Wait::Paused)),
            (None, DeliveryState::Visible) if tables.is_held_by_pause(queue, at.lane) => {
                (None, Some(Wait::GroupPaused))
            }
            (None, DeliveryState::Visible) if row.is_fifo() && head()?.state() != DeliveryState::Visible => {
                (None, Some(Wait::Group))
            }
            (None, DeliveryState::Visible) => (None, Wait::of_keys(tables, queue, Some(at)).next()),
            (None, _) => (None, None),
        };
        Some(Self {
            priority: tables.lane(queue, at.lane)?.name.priority_and_key().0,
            due,
            expires: controls.and_then(|controls| controls.expires()),
            waits_for,
            ..Self::default()
        })
    }
}

impl Messages {
    /// The job counts of each queue.
    pub async fn control_counts(&self, queues: &[Arc<Queue>]) -> Result<Vec<ControlCounts>, Error> {
        if queues.is_empty() {
            return Ok(Vec::new());
        }
        let mut sums = vec![ControlCounts::default(); queues.len()];
        let count = CountControls(queues.iter().map(|queue| queue.queue_id()).collect());
        for shares in Box::pin(self.router.ask_all(count)).await? {
            sums.iter_mut()
                .zip(shares)
                .for_each(|(sum, share)| sum.add(share));
        }
        sums.iter_mut()
            .zip(queues)
            .for_each(|(sum, queue)| sum.finish(queue));
        Ok(sums)
    }

    /// Like [`Self::peek`], with each message's job controls.
    pub async fn peek_controls(
        &self,
        queue: &QueueRef,
        filter: PeekFilter,
        page: &PageRequest,
    ) -> Result<Page<(PeekedMessage, ControlView)>, RequestError> {
        let (queue, Page { items, next_cursor }) =
            self.peek_stored(queue, filter, page).await.map_err(failed)?;
        let items = items
            .into_iter()
            .map(|(receipt, peeked)| (receipt.position, peeked));
        let items = self
            .explain(&queue, items.collect())
            .await
            .map_err(Error::from)
            .map_err(failed)?;
        Ok(Page { items, next_cursor })
    }

    /// Makes stored messages fit to be shown, and tells why each waits.
    pub(in crate::messages) async fn explain(
        &self,
        queue: &Queue,
        items: Vec<(Position, PeekedMessage)>,
    ) -> Result<Vec<(PeekedMessage, ControlView)>, RequestError> {
        let positions = items.iter().map(|(position, _)| *position).collect();
        let (mut states, counts) = self.control_views(queue, positions).await?;
        let items = items.into_iter().map(|(position, mut peeked)| {
            let Header {
                priority, unique_key, ..
            } = self.show(&mut peeked.message);
            let mut state = ControlView {
                priority,
                unique_key,
                ..states.remove(&position).unwrap_or_default()
            };
            if peeked.state == MessageState::Visible && state.waits_for.is_none() {
                state.waits_for = counts.holds(priority);
            }
            (peeked, state)
        });
        Ok(items.collect())
    }

    /// What the partitions know about these messages, and the counts for [`ControlCounts::holds`].
    pub(in crate::messages) async fn control_views(
        &self,
        queue: &Queue,
        positions: Vec<Position>,
    ) -> Result<(BTreeMap<Position, ControlView>, ControlCounts), RequestError> {
        let (mut states, mut counts) = (BTreeMap::new(), ControlCounts::default());
        if positions.is_empty() {
            return Ok((states, counts));
        }
        // Without priorities or a limit on the whole queue, a message's own partition knows everything.
        let slot = positions[0].lane.slot();
        let is_local = !queue.needs_grants() && positions.iter().all(|at| at.lane.slot() == slot);
        let explain = ExplainControls(queue.queue_id(), positions);
        let shares = if is_local {
            vec![Box::pin(self.router.at_slot(slot, explain)).await?]
        } else {
            Box::pin(self.router.ask_all(explain)).await?
        };
        for (share, found) in shares {
            counts.add(share);
            states.extend(found);
        }
        counts.finish(queue);
        Ok((states, counts))
    }

    /// How long this node has seen each current limit hold back messages, since it started.
    pub fn throttled_times(&self) -> Vec<(Arc<Queue>, Wait, Duration)> {
        let (mut seen, mut times) = (self.throttling.lock(), Vec::new());
        self.catalog(|catalog| {
            seen.retain(|(id, _), _| catalog.queue(*id).is_some());
            for queue in catalog.queues() {
                let (all, mut key) = (queue.limit(), queue.key_limit());
                for (_, own) in queue.group_limits() {
                    key.rate = key.rate.or(own.rate);
                    key.in_flight_max = key.in_flight_max.or(own.in_flight_max);
                }
                let limits = [
                    all.rate.map(|_| Wait::Rate),
                    all.in_flight_max.map(|_| Wait::MaxInFlight),
                    key.rate.map(|_| Wait::KeyRate),
                    key.in_flight_max.map(|_| Wait::KeyMaxInFlight),
                ];
                for limit in limits.into_iter().flatten() {
                    let total = seen.get(&(queue.queue_id(), limit)).map(|(_, total)| *total);
                    times.push((Arc::clone(queue), limit, total.unwrap_or_default()));
                }
            }
        });
        times
    }
}

/// For each queue and limit, when it was last seen to hold back messages, and for how long it has in all.
#[derive(Debug, Default)]
pub(in crate::messages) struct Throttling(Mutex<BTreeMap<(QueueId, Wait), (Instant, Duration)>>);

impl Throttling {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(QueueId, Wait), (Instant, Duration)>> {
        self.0.lock()
    }

    pub(in crate::messages) fn observe(&self, queue: QueueId, limit: Wait) {
        let (mut all, now) = (self.lock(), Instant::now());
        let (last, total) = all.entry((queue, limit)).or_insert((now, Duration::ZERO));
        let gap = now - std::mem::replace(last, now);
        if gap <= OBSERVATION_GAP_MAX {
            *total += gap;
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountControls(Vec<QueueId>);

impl AtLeader for CountControls {
    const WRITES: bool = false;
    type Answer = Vec<ControlCounts>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (leader, mut all) = (Leader::new(replicas, replicas.own_partition(group)?)?, Vec::new());
        leader.sync().await?;
        for queues in self.0.chunks(QUEUES_PER_QUERY).map(<[QueueId]>::to_vec) {
            let counts = leader.query(move |tables, now| {
                queues
                    .into_iter()
                    .map(|queue| ControlCounts::of(tables, now, queue))
                    .collect::<Vec<_>>()
            });
            all.extend(counts.await?);
        }
        Ok(all)
    }
}

/// Describes those of the messages that a partition has. It follows a scan, which has confirmed the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExplainControls(QueueId, Vec<Position>);

impl AtLeader for ExplainControls {
    const WRITES: bool = false;
    type Answer = (ControlCounts, Vec<(Position, ControlView)>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (leader, Self(queue, positions)) = (Leader::new(replicas, replicas.own_partition(group)?)?, self);
        let found = leader.query(move |tables, now| {
            let describe = |at| Some((at, ControlView::of(tables, now, queue, at)?));
            let views = Vec::from_iter(positions.into_iter().filter_map(describe));
            (ControlCounts::of(tables, now, queue), views)
        });
        let ((counts, mut views), offset) = (found.await?, leader.clock_offset().await?);
        for (position, view) in &mut views {
            view.expires = view.expires.map(|time| offset.to_clock(time));
            if let Some(due) = &mut view.due {
                *due = leader.due_by_clock(*position, *due, offset).await?;
            }
        }
        Ok((counts, views))
    }
}
