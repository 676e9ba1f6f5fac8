//! Takes the oldest messages of a standard queue whose backlog is in several partitions.
//!
//! The gateway *surveys* the leaders for the times of their next messages, and merges them into one list. Its
//! next receives divide their batches among the partitions by that list. This is best effort: when many
//! receives compete, order means little, so they go back to the partitions that are cheapest to reach.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_replica::Replicas;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::Receiver;
use crate::api::RequestError;
use crate::messages::records::context::Delivered;
use crate::messages::{Error, ErrorCode, WallTime};
use crate::routing::fanout::batched;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Router};

/// A message may come this many places early, so that a batch needs fewer partitions.
const SLACK: usize = 32;

/// A survey merges only so many partitions, those with the oldest messages. Each costs a batch one command.
const PARTITIONS_MAX: usize = 4;

const RECEIVES_PER_SURVEY: usize = 16;
const SURVEY_AGE_MAX: Duration = Duration::from_millis(200);

/// One worker of our libraries makes at most this many receives at a time.
const RECEIVES_MAX: usize = 4;

/// How long a queue goes without surveys after competition or a failure.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest that a receive waits for a survey, or for the receive before it.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Bounds the memory to about 7 MiB. Further queues are not ordered across partitions.
const QUEUES_MAX: usize = 256;

/// The time and partition of each message, oldest first.
type Ages = Vec<(WallTime, PartitionId)>;

/// The backlogs that this gateway drains.
#[derive(Debug, Default)]
pub(in crate::messages) struct Backlogs(Mutex<BTreeMap<QueueId, Arc<tokio::sync::Mutex<Backlog>>>>);

#[derive(Debug, Default)]
struct Backlog {
    /// The surveyed messages that no receive has taken.
    next: Ages,
    /// The partitions had more than the survey listed.
    has_more: bool,
    expires: Option<Instant>,
    /// The last survey found that another gateway had taken messages.
    was_overtaken: bool,
    /// Closes when the latest receive has its messages.
    previous: Option<oneshot::Receiver<()>>,
}

impl Backlogs {
    fn get(&self, queue: QueueId, is_large: bool) -> Option<Arc<tokio::sync::Mutex<Backlog>>> {
        let mut all = self.0.lock();
        if is_large && !all.contains_key(&queue) {
            all.retain(|_, backlog| backlog.try_lock().ok().is_none_or(|it| it.is_fresh()));
            if all.len() < QUEUES_MAX {
                all.insert(queue, Arc::default());
            }
        }
        all.get(&queue).cloned()
    }
}

impl Backlog {
    fn is_fresh(&self) -> bool {
        self.expires.is_some_and(|at| Instant::now() < at)
    }

    fn pause(&mut self) {
        *self = Self {
            expires: Some(Instant::now() + PAUSE),
            ..Self::default()
        };
    }

    async fn survey(
        &mut self,
        router: &Router,
        request: ReadAges,
        mut partitions: Vec<PartitionId>,
    ) -> Option<()> {
        // The leaders must not list what earlier receives are about to take.
        if let Some(previous) = self.previous.take() {
            let _ = previous.await;
        }
        let mut heads = Ages::new();
        if partitions.len() > PARTITIONS_MAX {
            heads = ReadAges { count: 1, ..request }.ask(router, partitions).await?;
            partitions = heads.iter().take(PARTITIONS_MAX).map(|(_, id)| *id).collect();
        }
        let mut ages = request.ask(router, partitions).await?;
        let is_busy = self
            .expires
            .is_some_and(|at| Instant::now() < at + SURVEY_AGE_MAX);
        let is_overtaken = is_busy
            && self.next.first().is_some_and(|(expected, partition)| {
                let head = heads.iter().chain(&ages).find(|(_, id)| id == partition);
                head.is_none_or(|(found, _)| found > expected)
            });
        if std::mem::replace(&mut self.was_overtaken, is_overtaken) && is_overtaken {
            return None;
        }
        self.has_more = ages.len() >= request.count;
        ages.truncate(request.count);
        ages.shrink_to_fit();
        self.next = ages;
        self.expires = Some(Instant::now() + SURVEY_AGE_MAX);
        Some(())
    }

    /// Divides a batch. The partition with the oldest message gives all that it has within the slack.
    fn take(&mut self, mut wanted: usize) -> Vec<(PartitionId, u32)> {
        let mut shares = Vec::new();
        while wanted > 0
            && let Some(&(_, oldest)) = self.next.first()
        {
            let mut window = 0..wanted + SLACK;
            let mut count = 0;
            self.next.retain(|(_, partition)| {
                let is_taken = window.next().is_some() && *partition == oldest && wanted > 0;
                wanted -= usize::from(is_taken);
                count += u32::from(is_taken);
                !is_taken
            });
            shares.push((oldest, count));
        }
        shares
    }
}

impl Receiver<'_> {
    pub(super) fn is_ordered_by_age(&self) -> bool {
        !self.queue.is_fifo() && !self.queue.needs_grants()
    }

    /// Leases the oldest messages of a backlog. It may take none, and leave the batch to the sweep.
    pub(super) async fn take_oldest(&mut self) -> Result<(), Error> {
        let router = &*self.owner.router;
        let queue = self.lease.queue;
        let wanted = self.lease.receive.messages_max as usize;
        let ready = self.ready_partitions();
        let total: usize = ready.iter().map(|(_, count)| count).sum();
        let is_large =
            ready.len() > 1 && total * PARTITIONS_MAX / ready.len().max(PARTITIONS_MAX) > wanted + SLACK;
        let Some(shared) = self.owner.backlogs.get(queue, is_large) else {
            return Ok(());
        };
        let mut backlog = shared.lock().await;
        // The map holds one reference, and each receive another.
        if Arc::strong_count(&shared) > RECEIVES_MAX + 1 {
            backlog.pause();
        }
        if !backlog.is_fresh() || backlog.has_more && backlog.next.len() < wanted + SLACK {
            if !is_large {
                *backlog = Backlog::default();
                return Ok(());
            }
            let mut partitions: Vec<_> = ready.into_iter().map(|(id, _)| id).collect();
            partitions.retain(|id| router.why_unavailable(*id).is_none());
            let count = wanted * RECEIVES_PER_SURVEY + SLACK;
            let survey = Box::pin(backlog.survey(router, ReadAges { queue, count }, partitions));
            if timeout(WAIT_MAX, survey).await != Ok(Some(())) {
                backlog.pause();
            }
        }
        let shares = backlog.take(wanted);
        if shares.is_empty() {
            return Ok(());
        }
        let (_finished, next) = oneshot::channel();
        let previous = backlog.previous.replace(next);
        drop(backlog);
        let result = self.take_shares(&shares).await;
        // A worker's concurrent receives return in the order of their messages.
        if let Some(previous) = previous {
            let _ = timeout(WAIT_MAX, previous).await;
        }
        result
    }

    /// Leases as many shares at once as the response has room for.
    async fn take_shares(&mut self, mut shares: &[(PartitionId, u32)]) -> Result<(), Error> {
        let mut errors = Vec::new();
        while !shares.is_empty() && !self.is_full() {
            let (now, later) = shares.split_at(shares.len().min(self.parts_max()));
            self.take_at_once(now, &mut errors).await;
            shares = later;
        }
        // The sweep meets any other error again, and goes on to the next partition.
        let unknown = errors
            .into_iter()
            .find(|error| error.code == ErrorCode::OutcomeUnknown);
        unknown.filter(|_| !self.has_result()).map_or(Ok(()), Err)
    }
}

/// Sorts a batch by the time of sending. Each lane keeps its order, and tenants keep their turns.
pub(super) fn merge_lanes(messages: &mut Vec<Delivered>) {
    if messages.is_sorted_by_key(|it| it.received.message.sent)
        || messages.iter().any(|it| it.received.message.group_id.is_some())
    {
        return;
    }
    let mut newest = BTreeMap::new();
    let mut keyed = Vec::with_capacity(messages.len());
    for message in messages.drain(..) {
        let time = newest
            .entry(message.received.receipt.position.lane)
            .or_insert(WallTime(0));
        *time = message.received.message.sent.max(*time);
        keyed.push((*time, message));
    }
    keyed.sort_by_cached_key(|(time, _)| *time);
    messages.extend(keyed.into_iter().map(|(_, message)| message));
}

/// Asks when a partition's next `count` messages were stored.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadAges {
    queue: QueueId,
    count: usize,
}

impl ReadAges {
    async fn ask(self, router: &Router, partitions: Vec<PartitionId>) -> Option<Ages> {
        let ask = |id| async move {
            let times = router
                .at_group_with(&*router.replicas, Instant::now(), id, self)
                .await;
            times.ok().flatten().map(|times| (id, times)).ok_or(())
        };
        let calls: Vec<_> = partitions.into_iter().map(ask).collect();
        let mut ages = Ages::new();
        for (id, times) in batched(try_join_all(calls)).await.ok()? {
            ages.extend(times.into_iter().map(|time| (time, id)));
        }
        ages.sort();
        Some(ages)
    }
}

impl AtLeader for ReadAges {
    const WRITES: bool = false;
    /// `None` if its lanes take turns instead.
    type Answer = Option<Vec<WallTime>>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let oldest = partition.look(move |running| running.oldest_messages(self.queue, self.count));
        Ok(oldest
            .await?
            .map(|oldest| oldest.into_iter().map(|(time, _)| time).collect()))
    }
}
