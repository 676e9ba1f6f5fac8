//! The background work of a partition's leader: dead-lettering, retention, trimming, the rounds of
//! workflows, and making jobs dormant.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{Offset, QueueId};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{Age, ExpiredPrefix, Flag, MessageCommand, Operation, Position};
use laneway_core::partition::MessageTables;
use laneway_core::time::{Stamps, WallTime};
use laneway_raft::FeatureLevel;
use laneway_replica::partition::PartitionHandle;

use super::Messages;
use super::controls::status::Wait;
use super::deferred::expires;
use super::leader::Leader;
use super::payloads::{first_in, skip_older};
use crate::api::RequestError;
use crate::background::Next;
use crate::routing::features::known_level;

const PAUSE: Duration = Duration::from_millis(200);

/// A pass visits every queue that has a lane, so the pause grows with their number.
const PAUSE_PER_QUEUE: Duration = Duration::from_micros(50);

/// Pauses between two passes over a partition that has not changed.
const IDLE_PAUSES_MAX: usize = 5;

/// Dead-letter batches per queue and pass.
const MOVES_PER_PASS_MAX: usize = 16;

/// Rounds of jobs and workflows per pass.
const ROUNDS_PER_PASS_MAX: usize = 64;

/// Lanes checked for retention per queue and pass.
const EXPIRY_LANES_MAX: usize = 2_048;

#[derive(Default)]
pub(crate) struct Work {
    has_queues: bool,
    /// Those that have a lane here.
    queues: u32,
    dead_letters: Vec<QueueId>,
    /// Queues with failed jobs and no dead-letter queue.
    dead_jobs: Vec<QueueId>,
    /// With the retention cutoff.
    expiries: Vec<(QueueId, WallTime)>,
    /// Queues that have messages with a priority, such as dead letters, and do not know yet.
    priorities: Vec<QueueId>,
    /// Queues in which a due replacement waits for a delayed message.
    superseded: Vec<QueueId>,
    throttled: Vec<(QueueId, Wait)>,
    /// Queues with `expiresAfter` that have lanes here.
    temporary: Vec<QueueId>,
    trim: bool,
    /// The time at which jobs or workflows needed a round, if they did.
    round: Option<WallTime>,
    pub(crate) has_records: bool,
    has_low_limits: bool,
    needs_free_cancels: bool,
    keeps_jobs: bool,
    has_packable_jobs: bool,
    pub(crate) parked: u64,
}

impl Work {
    fn find(tables: &MessageTables, now: Stamps) -> Self {
        let mut work = Self {
            trim: tables.needs_trim()
                || tables.has_expired_pack(now.wall)
                || tables.expired_lists(now.wall).is_some(),
            round: tables.needs_workflow_round(now.wall).then_some(now.wall),
            has_records: tables.has_records(),
            has_low_limits: tables.has_records() && tables.limit_factor() == 1,
            needs_free_cancels: tables.needs_free_cancels(),
            keeps_jobs: tables.keeps_jobs(),
            has_packable_jobs: tables.has_packable_jobs(),
            parked: tables.parked_workflows() as u64,
            has_queues: tables.queues().next().is_some(),
            ..Self::default()
        };
        for queue in tables.queues_with_lanes() {
            let (id, cutoff) = (queue.queue_id(), queue.settings.retention_cutoff(now.wall));
            work.queues += 1;
            if expires(queue) {
                work.temporary.push(id);
            }
            work.dead_letters
                .extend(tables.has_dead_letters_due(id).then_some(id));
            work.dead_jobs
                .extend(tables.needs_dead_letter_queue(queue).then_some(id));
            work.expiries
                .extend(tables.needs_expiry(id, cutoff).then_some((id, cutoff)));
            if !queue.has(Flag::Priorities) && !tables.priority_counts(id).is_empty() {
                work.priorities.push(id);
            }
            work.superseded
                .extend(tables.has_superseded(id, now.wall).then_some(id));
            work.throttled
                .extend(Wait::of_keys(tables, id, None).map(|limit| (id, limit)));
        }
        work
    }
}

/// One round on a partition. `jobs::upkeep` runs it, and adds its own work.
pub(crate) struct Pass<'a> {
    pub(crate) leader: Leader<'a>,
    pub(crate) work: Work,
    /// The last failure. The next pass retries that work.
    pub(crate) error: Option<RequestError>,
    owner: &'a Messages,
    partition: &'a PartitionHandle,
    applied: u64,
}

impl<'a> Pass<'a> {
    /// Finds the work that is due.
    pub(crate) async fn begin(
        owner: &'a Messages,
        partition: &'a PartitionHandle,
    ) -> Result<Self, RequestError> {
        partition.until_serving().await?;
        let leader = Leader::new(&owner.replicas, partition)?;
        let applied = partition.applied_index.load(Ordering::Acquire);
        let pack_counts = partition.pack_counts()?;
        let work = leader.query(move |tables, now| {
            pack_counts.lock().shrink(tables);
            Work::find(tables, now)
        });
        let work = work.await?;
        owner.count_ends(partition);
        owner.drop_deleted(partition, &work.temporary);
        Ok(Self {
            leader,
            work,
            error: None,
            owner,
            partition,
            applied,
        })
    }

    /// Whether only a new queue can bring work.
    pub(crate) fn is_empty(&self) -> bool {
        !self.work.has_queues && !self.work.trim && !self.work.has_records
    }

    pub(crate) async fn maintain_queues(&mut self) -> Result<(), RequestError> {
        let (owner, leader, work) = (self.owner, &self.leader, &self.work);
        Box::pin(turn_on_rules(owner, leader, work)).await?;
        // One queue's failure must not hold up the others.
        let mut error = None;
        for &(queue, limit) in &work.throttled {
            owner.throttling.observe(queue, limit);
        }
        for &queue in &work.priorities {
            owner.enable_priorities(queue).await;
        }
        for &queue in &work.superseded {
            let supersede = leader.run(queue, Operation::Control(ControlOp::Supersede));
            error = supersede.await.err().or(error);
        }
        for &(queue, cutoff) in &work.expiries {
            error = leader.expire(queue, cutoff).await.err().or(error);
        }
        error = Box::pin(move_dead_letters(owner, leader, work)).await.or(error);
        if work.trim {
            error = leader
                .propose(MessageCommand::Trim, Bytes::new())
                .await
                .err()
                .or(error);
        }
        if let Some(now) = work.round {
            error = leader.run_rounds(now).await.err().or(error);
        }
        if work.has_packable_jobs {
            let packed = Box::pin(leader.make_jobs_dormant(owner.dormant_policy())).await;
            error = packed.err().or(error);
        }
        self.error = error;
        Ok(())
    }

    pub(crate) fn next(self) -> Next {
        let Self { work, error, .. } = self;
        let pause = PAUSE + PAUSE_PER_QUEUE * work.queues;
        let is_waiting = work.has_records || !work.throttled.is_empty() || !work.dead_letters.is_empty();
        match self.owner.replicas.handle(self.partition.id) {
            Some(handle) if !is_waiting && error.is_none() => {
                Next::when(idle(Arc::clone(handle), self.applied, pause))
            }
            _ => Next::after(pause).despite(error),
        }
    }
}

/// Commits the switches that turn on newer rules in a partition, each once. The rest of a round must wait for
/// them: without `KeepJobs`, retention would delete jobs that have not ended.
async fn turn_on_rules(owner: &Messages, leader: &Leader<'_>, work: &Work) -> Result<(), RequestError> {
    let has_level_10 = known_level(&owner.replicas)? >= FeatureLevel::RELEASE_0_10;
    // Without a limit on memory, nothing else would bound the records.
    let has_memory_limit = owner.router.memory.total_bytes() < u64::MAX;
    for (switch, is_due) in [
        (MessageCommand::KeepJobs, has_level_10 && !work.keeps_jobs),
        (
            MessageCommand::RaiseRecordLimits,
            has_memory_limit && work.has_low_limits,
        ),
        (MessageCommand::FreeCancels, work.needs_free_cancels),
    ] {
        if is_due {
            leader.propose(switch, Bytes::new()).await?;
        }
    }
    Ok(())
}

/// Returns the last error.
async fn move_dead_letters(owner: &Messages, leader: &Leader<'_>, work: &Work) -> Option<RequestError> {
    let mut error = None;
    for &queue in &work.dead_jobs {
        error = owner.keep_dead_jobs(queue).await.err().or(error);
    }
    for &queue in work.dead_letters.iter().chain(&work.dead_jobs) {
        for _ in 0..MOVES_PER_PASS_MAX {
            let moved = leader.move_dead_letters(queue).await;
            if moved != Ok(true) {
                error = moved.err().or(error);
                break;
            }
        }
    }
    error
}

/// Until an entry after `applied`, only retention can bring new work, and that need not be prompt.
async fn idle(partition: Arc<PartitionHandle>, applied: u64, pause: Duration) {
    for _ in 0..IDLE_PAUSES_MAX {
        tokio::time::sleep(pause).await;
        if partition.applied_index.load(Ordering::Acquire) != applied {
            return;
        }
    }
}

impl Leader<'_> {
    /// Processes what was due at `now`. A later time would never be caught up with while records keep
    /// expiring.
    async fn run_rounds(&self, now: WallTime) -> Result<(), RequestError> {
        for _ in 0..ROUNDS_PER_PASS_MAX {
            if !self
                .query(move |tables, _| tables.needs_workflow_round(now))
                .await?
            {
                break;
            }
            self.propose(MessageCommand::Trim, Bytes::new()).await?;
        }
        Ok(())
    }

    async fn expire(&self, queue: QueueId, cutoff: WallTime) -> Result<(), RequestError> {
        let Some(prefixes) = self.expiry_due(queue, cutoff).await? else {
            return Ok(());
        };
        let operation = Operation::Control(ControlOp::Retention(prefixes));
        Box::pin(self.run_retention(queue, operation)).await
    }

    /// Whether retention has work that was due at `now`, and that waits for no message in flight.
    pub(crate) async fn has_expiry_due(&self, now: WallTime) -> Result<bool, RequestError> {
        let work = self.query(move |tables, stamps| Work::find(tables, Stamps { wall: now, ..stamps }));
        for (queue, cutoff) in work.await?.expiries {
            if self.expiry_due(queue, cutoff).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `None` if retention would change nothing, as while the only old job runs.
    async fn expiry_due(
        &self,
        queue: QueueId,
        cutoff: WallTime,
    ) -> Result<Option<Vec<ExpiredPrefix>>, RequestError> {
        let prefixes = self.expired_prefixes(queue, cutoff).await?;
        self.query(move |tables, _| (!tables.is_expiry_blocked(queue, &prefixes, cutoff)).then_some(prefixes))
            .await
    }

    async fn expired_prefixes(
        &self,
        queue: QueueId,
        cutoff: WallTime,
    ) -> Result<Vec<ExpiredPrefix>, RequestError> {
        let lanes = self.query(move |tables, _| {
            let old = tables
                .expiring_lanes(queue)
                .take_while(|(_, lane)| lane.oldest < cutoff);
            let spans = old.take(EXPIRY_LANES_MAX).map(|(id, lane)| {
                let first = tables.messages_from(Position::start_of(id)).next();
                (
                    id,
                    first.map_or(lane.tail, |message| message.position.offset),
                    lane.tail,
                )
            });
            spans.collect::<Vec<_>>()
        });
        let lanes = lanes.await?;
        let prefixes = self.on_disk(move |store| {
            let prefixes = lanes.into_iter().map(|(lane, first, tail)| {
                let end = skip_older(
                    store,
                    lane,
                    first..tail,
                    Age {
                        since: cutoff,
                        rank: Offset(0),
                    },
                )?;
                let oldest = first_in(store, lane, end..tail)?.map_or(cutoff, |age| age.since);
                Ok(ExpiredPrefix {
                    lane,
                    end,
                    cutoff,
                    oldest,
                })
            });
            prefixes.collect()
        });
        prefixes.await
    }
}
