//! What a task asks of a partition's leader: to count its dead letters, and to resolve the next batch.
//!
//! A dead letter is removed by the same command that replays it, so a step can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};
use laneway_core::time::WallTime;
use laneway_replica::partition::Running;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::filter::{Cutoffs, Filter, Predicate};
use super::search::has_dead_letters;
use super::{DeadLetters, Holder, Kind, START, Stepped, lanes};
use crate::api::RequestError;
use crate::api::triage::{self, LetterId};
use crate::lanes::dead_letters::Audience;
use crate::messages::DEFAULT_PROJECT;
use crate::routing::fanout::batched;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Route, RouteError};

/// Pages that one [`Count`] scans, so that it responds in time.
const COUNT_PAGES_MAX: usize = 16;

/// The dead letters that a task covers. Stored, so it never gains a field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection {
    pub(super) queue: QueueId,
    pub(super) filter: Filter,
    /// Excludes later dead letters, so that a message which fails again is not replayed again.
    pub(super) cutoffs: Option<Cutoffs>,
}

/// The options of a task that [`Selection`] lacks. Stored, so it never gains a serialized field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extension {
    pub(super) kind: Kind,
    pub(super) project: String,
    /// Only these dead letters of a message queue or realm.
    pub(super) letters: Option<BTreeSet<LetterId>>,
    pub(super) audience: Audience,
    /// Stored after the other fields, and sent as [`InErrorGroup`].
    #[serde(skip)]
    pub(super) error_group: Option<u64>,
}

impl Default for Extension {
    fn default() -> Self {
        Self {
            kind: Kind::Lane,
            project: DEFAULT_PROJECT.to_owned(),
            letters: None,
            audience: Audience::AllGroups,
            error_group: None,
        }
    }
}

impl Extension {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The part of a task that partitions need.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Job(pub(super) Arc<Selection>, pub(super) Arc<Extension>);

impl Job {
    fn to_scan(&self) -> (Holder, Arc<Predicate>) {
        let Self(selection, extension) = self;
        let mut predicate = Predicate::new(selection.filter.clone());
        predicate.cutoffs = selection.cutoffs.clone();
        predicate.letters = extension.letters.clone();
        predicate.error_group = extension.error_group;
        ((extension.kind, selection.queue), Arc::new(predicate))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counted {
    pub(super) count: u64,
    pub(super) newest: Option<WallTime>,
    pub(super) cutoffs: Cutoffs,
}

impl Counted {
    fn add(&mut self, count: u64, newest: Option<WallTime>, rows: impl IntoIterator<Item = DeadLetterId>) {
        self.count += count;
        self.newest = self.newest.max(newest);
        for row in rows {
            let cutoff = self.cutoffs.entry(row.partition()).or_insert(row);
            *cutoff = row.max(*cutoff);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Move each dead letter to the tail of the lane or queue that it came from.
    Replay,
    Discard,
}

impl DeadLetters {
    /// Counts the matches in all partitions that a replay to `audience` can deliver.
    pub(super) async fn count(&self, job: &Job, audience: Audience) -> Result<Counted, RequestError> {
        let mut job = job.clone();
        Arc::make_mut(&mut job.1).audience = audience;
        let (router, job) = (&self.lanes.router, &job);
        let in_partition = |route| async move {
            let (mut parts, mut next) = (Vec::new(), Some(START));
            while let Some(from) = next {
                let (count, deadline) = (Count(job.clone(), from), router.leader_deadline());
                let part;
                (part, next) = match job.1.error_group {
                    Some(key) => {
                        router
                            .at_route_with(self, deadline, route, InErrorGroup(key, count))
                            .await?
                    }
                    None => router.at_route_with(self, deadline, route, count).await?,
                };
                parts.push(part);
            }
            Ok::<_, RouteError>(parts)
        };
        let parts = router.routed(|table| batched(try_join_all(table.routes().map(in_partition))));
        let mut all = Counted::default();
        for part in parts.await?.into_iter().flatten() {
            all.add(part.count, part.newest, part.cutoffs.into_values());
        }
        Ok(all)
    }

    /// Makes one attempt, so that a partition without a leader does not hold up the others.
    pub(super) async fn send_step(&self, route: Route, step: Step) -> Result<Stepped, RouteError> {
        let (router, now) = (&self.lanes.router, Instant::now());
        match step.job.1.error_group {
            Some(key) => {
                router
                    .at_route_with(self, now, route, InErrorGroup(key, step))
                    .await
            }
            None => router.at_route_with(self, now, route, step).await,
        }
    }

    async fn count_pages(
        &self,
        group: PartitionId,
        Count(job, from): Count,
        pages_max: usize,
    ) -> Result<(Counted, Option<LetterId>), RequestError> {
        let (partition, (holder, predicate)) = (self.synced(group).await?, job.to_scan());
        let has_any = partition
            .look(move |running| has_dead_letters(running, holder))
            .await?;
        let (mut counted, mut next) = (Counted::default(), has_any.then_some(from));
        for _ in 0..pages_max {
            let Some(from) = next else { break };
            let mut page = self.scan(partition, holder, &predicate, from, usize::MAX).await?;
            if job.1.audience == Audience::FailedGroup {
                let with_group = move |running: &Running| {
                    page.found
                        .retain(|it| running.machine.has_group(holder.1, &it.origin));
                    page
                };
                page = partition.look(with_group).await?;
            }
            for found in page.found {
                let row = (holder.0 == Kind::Lane).then_some(found.id.row());
                counted.add(1, Some(found.failed), row);
            }
            next = page.next;
        }
        Ok((counted, next))
    }
}

/// Counts from a cursor on, and responds with the next cursor too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Count(Job, LetterId);

impl AtLeader<DeadLetters> for Count {
    const WRITES: bool = false;
    type Answer = (Counted, Option<LetterId>);

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        owner.count_pages(group, self, COUNT_PAGES_MAX).await
    }
}

/// Counts a whole partition of a lane queue. Only release 0.9 sends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountV1(Arc<Selection>);

impl AtLeader<DeadLetters> for CountV1 {
    const WRITES: bool = false;
    type Answer = Counted;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Counted, RequestError> {
        let count = Count(Job(self.0, Arc::default()), START);
        Ok(owner.count_pages(group, count, usize::MAX).await?.0)
    }
}

/// Resolves up to `rows_max` matches from a cursor on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(super) job: Job,
    pub(super) action: Action,
    pub(super) from: LetterId,
    pub(super) rows_max: usize,
}

impl AtLeader<DeadLetters> for Step {
    const WRITES: bool = true;
    type Answer = Stepped;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Stepped, RequestError> {
        let (partition, (holder, predicate)) = (owner.synced(group).await?, self.job.to_scan());
        let page = owner
            .scan(partition, holder, &predicate, self.from, self.rows_max)
            .await?;
        let ids: Vec<_> = page.found.iter().map(|found| found.id).collect();
        let mut stepped = match (holder.0, self.action) {
            _ if ids.is_empty() => Stepped::default(),
            (Kind::Lane, Action::Replay) => {
                lanes::replay(&owner.lanes, partition, ids, self.job.1.audience).await?
            }
            (Kind::Lane, Action::Discard) => lanes::discard(partition, &ids).await?,
            (_, Action::Replay) => {
                owner
                    .resolve_messages(group, holder, ids, triage::Action::Replay, None)
                    .await?
            }
            (_, Action::Discard) => {
                owner
                    .resolve_messages(group, holder, ids, triage::Action::Discard, None)
                    .await?
            }
        };
        stepped.next = stepped.next.or(page.next);
        Ok(stepped)
    }
}

/// A request for only the error group with this key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InErrorGroup<R>(u64, R);

impl AtLeader<DeadLetters> for InErrorGroup<Count> {
    const WRITES: bool = false;
    type Answer = (Counted, Option<LetterId>);

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self(key, Count(mut job, from)) = self;
        Arc::make_mut(&mut job.1).error_group = Some(key);
        Count(job, from).run(owner, group).await
    }
}

impl AtLeader<DeadLetters> for InErrorGroup<Step> {
    const WRITES: bool = true;
    type Answer = Stepped;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Stepped, RequestError> {
        let Self(key, mut step) = self;
        Arc::make_mut(&mut step.job.1).error_group = Some(key);
        step.run(owner, group).await
    }
}

/// A [`Step`] on a lane queue. Only release 0.9 sends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StepV1(Arc<Selection>, Action, DeadLetterId, usize);

impl AtLeader<DeadLetters> for StepV1 {
    const WRITES: bool = true;
    type Answer = Stepped<DeadLetterId>;

    async fn run(self, owner: &DeadLetters, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self(selection, action, first, rows_max) = self;
        // A scan of a lane queue ignores the lane in its cursor.
        let step = Step {
            job: Job(selection, Arc::default()),
            action,
            from: LetterId {
                number: first.0,
                ..START
            },
            rows_max,
        };
        Ok(step.run(owner, group).await?.map(|next| next.row()))
    }
}
