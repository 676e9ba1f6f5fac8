//! Receives from a queue that has limits or priorities, which no partition can apply alone.
//!
//! A dispatcher surveys the partitions, grants each receive a number of messages in one of them, and leases
//! those. For limits, the leader of the queue's home partition is the only dispatcher, and its fence makes
//! the partitions reject all others. While that partition is down, the next one stands in. For priorities
//! alone, each gateway is its own. A receive that knows where to look limits the survey to a [`Scope`].

mod correct;
mod ledger;
mod outages;
mod scope;
mod shares;
mod survey;
mod urgent;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt;
use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::controls::{FencingToken, Grant};
use laneway_core::messages::jobs::Recipient;
use laneway_core::messages::{Flag, Rejection};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::correct::CorrectRate;
use self::ledger::{Ledger, Verdict, Wanted};
use self::outages::Outages;
use self::scope::Scope;
pub(crate) use self::survey::{Survey, SurveyNode};
use self::urgent::Listeners;
pub(crate) use self::urgent::UrgentSent;
use super::status::Wait;
use crate::api::{ErrorClass, RequestError};
use crate::messages::lease::{Lease, LeaseRequest, Tally};
use crate::messages::records::context::Delivered;
use crate::messages::{Error, ErrorCode, Messages, Queue};
use crate::routing::{AtLeader, Route, RouteTable, Target};

/// The longest that one call waits for a limit. A long poll then calls again.
pub(in crate::messages) const WAIT_MAX: Duration = Duration::from_millis(500);

/// Well below the 100 ms after which a higher priority must be noticed.
const SURVEY_AGE_MAX: Duration = Duration::from_millis(25);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// A receive that waits for messages in flight to be settled surveys at doubling intervals.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// After a lease has failed, the other partitions go first for this long. Otherwise a full or damaged
/// partition would keep the oldest message, and get every grant.
const DEFER_AFTER_ERROR: Duration = Duration::from_secs(5);

/// Grants that may find nothing, or surveys that may be out of date, before a receive gives up.
const ATTEMPTS_MAX: usize = 8;

/// Throttled receives that one gateway sends to the dispatcher at a time. Each holds memory for its response.
const WAITING_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// Another call could get more.
    More,
    Done,
    Empty,
    Throttled,
}

type Turn<'a> = tokio::sync::MutexGuard<'a, ()>;

/// `None` if nothing was leased.
pub(in crate::messages) type Dispatched = (Option<Vec<Delivered>>, Outcome);

#[derive(Debug, Default)]
pub(in crate::messages) struct Dispatchers(Mutex<BTreeMap<QueueId, Arc<Dispatcher>>>);

/// This node's state for one queue.
#[derive(Debug)]
pub(in crate::messages) struct Dispatcher {
    /// Held while a receive waits for its grant, so that receives get theirs in order and share surveys.
    turn: tokio::sync::Mutex<()>,
    /// The holder of the turn waits for a limit.
    is_throttled: AtomicBool,
    /// A task is giving raised shares back.
    is_watched: AtomicBool,
    /// A receive has arrived or a grant has ended, which may have made room.
    poke: Notify,
    ledger: Mutex<Option<Ledger>>,
    listeners: Listeners,
    outages: Outages,
    pub(in crate::messages) waiting: Semaphore,
    /// Held while the queue's first priority is recorded in the catalog.
    pub(in crate::messages) enabling: tokio::sync::Mutex<()>,
}

impl Dispatcher {
    fn ledger(&self) -> MutexGuard<'_, Option<Ledger>> {
        self.ledger.lock()
    }

    /// The caller has the turn, and has made a ledger.
    fn with_ledger<T>(&self, act: impl FnOnce(&mut Ledger) -> T) -> T {
        act(self.ledger().as_mut().expect("a ledger is never removed"))
    }
}

/// A grant that is under way. Once it is sent, it counts as lost unless its outcome is recorded.
pub(in crate::messages) struct Permit {
    dispatcher: Arc<Dispatcher>,
    owner: FencingToken,
    route: Route,
    pub(in crate::messages) count: u32,
    /// The highest priority in its partition.
    pub(in crate::messages) priority: u8,
    grant: Grant,
    leased: Option<Tally>,
    /// How long the other partitions go first afterwards.
    defer: Duration,
    /// It delivered a message that keeps coming back.
    is_repeat: bool,
}

impl Drop for Permit {
    fn drop(&mut self) {
        // A newer ledger has fenced this grant, or has seen its messages.
        if let Some(ledger) = self
            .dispatcher
            .ledger()
            .as_mut()
            .filter(|ledger| ledger.token == self.owner)
        {
            let leased = self.leased.map(|tally| tally.messages);
            ledger.complete(self.route.partition(), self.count, leased, Instant::now());
            ledger.count_costs(self.route.partition(), self.leased, Instant::now());
            ledger.defer(self.route.partition(), Instant::now() + self.defer);
            if self.is_repeat {
                ledger.yield_to_others(self.route.partition());
            }
        }
        self.dispatcher.poke.notify_one();
    }
}

fn retry(message: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::NoLeader, message)
}

impl Messages {
    pub(in crate::messages) fn dispatcher(&self, queue: QueueId) -> Arc<Dispatcher> {
        let mut all = self.dispatchers.0.lock();
        if !all.contains_key(&queue) {
            self.catalog(|catalog| all.retain(|id, _| catalog.queue(*id).is_some()));
        }
        let new = || Dispatcher {
            turn: tokio::sync::Mutex::default(),
            is_throttled: AtomicBool::new(false),
            is_watched: AtomicBool::new(false),
            poke: Notify::new(),
            ledger: Mutex::default(),
            listeners: Listeners::default(),
            outages: Outages::default(),
            waiting: Semaphore::new(WAITING_MAX),
            enabling: tokio::sync::Mutex::default(),
        };
        Arc::clone(all.entry(queue).or_insert_with(|| Arc::new(new())))
    }

    /// Leases through the queue's dispatcher, which waits up to `wait` while a limit is reached. `hint` is
    /// where the receive expects messages.
    pub(in crate::messages) async fn dispatch(
        &self,
        queue: &Queue,
        lease: Lease,
        worker: Recipient,
        wait: Duration,
        hint: Option<PartitionId>,
    ) -> Result<Dispatched, Error> {
        let scope = hint.and_then(|hint| self.scope(queue, hint));
        let request = Dispatch {
            lease,
            worker,
            wait,
            scope,
        };
        if !queue.limit().is_set() {
            return self.dispatch_here(request).await;
        }
        let router = &self.router;
        let partition = self.dispatching_partition(queue, &router.slots());
        // After an election, a scope would be out of date.
        let leader_by = if request.scope.is_some() {
            Instant::now()
        } else {
            router.leader_deadline()
        };
        let response = router.at_group_with(self, leader_by, partition, request).await;
        match response.map_err(Error::from) {
            // The dispatcher may have leased messages. Once those are released, the receive can go on. With a
            // key they stay leased, and the client's retry gets them.
            Err(error) if error.code == ErrorCode::OutcomeUnknown && lease.replay_key.is_none() => {
                self.waiters
                    .release_unknown_lease(lease.queue, lease.receive.nonce);
                Err(retry("the queue's dispatcher did not respond; retry"))
            }
            response => response?,
        }
    }

    /// The partition whose leader dispatches a limited queue: the first from its home on that is up.
    fn dispatching_partition(&self, queue: &Queue, table: &RouteTable) -> PartitionId {
        let home = table.owner(queue.home_slot());
        let mut in_turn = (home.0..table.count()).chain(0..home.0).map(PartitionId);
        in_turn
            .find(|id| self.router.why_unavailable(*id).is_none())
            .unwrap_or(home)
    }

    fn may_dispatch(&self, queue: &Queue, table: &RouteTable) -> bool {
        !queue.limit().is_set() || self.replicas.leads(self.dispatching_partition(queue, table))
    }

    fn is_current(&self, ledger: &Ledger, queue: &Queue, table: &RouteTable) -> bool {
        (ledger.version, ledger.partitions()) == (queue.version, table.routes().len())
            && ledger.superseded_by.is_none()
    }

    fn new_ledger(&self, old: Option<&Ledger>, queue: &Queue, table: &RouteTable) -> Ledger {
        let last = old.map_or(0, |old| old.superseded_by.unwrap_or(old.token.epoch));
        let epoch = self.now().0.max(last + 1);
        let mut ledger = Ledger::new(queue.version, queue.limit(), epoch, table.ids());
        ledger.counts_costs = queue.limit().rate.is_some() && queue.has(Flag::Costs);
        ledger
    }

    async fn dispatch_here(&self, request: Dispatch) -> Result<Dispatched, Error> {
        let Dispatch {
            lease,
            worker,
            wait,
            scope,
        } = request;
        let scope = scope.map(|partitions| Scope::new(partitions, lease.version));
        self.router.catalog_reaches(lease.version.0).await?;
        let (dispatcher, deadline) = (self.dispatcher(lease.queue), Instant::now() + wait.min(WAIT_MAX));
        let wanted = Wanted {
            messages_max: lease.receive.messages_max,
            in_one_grant: lease.replay_key.is_some(),
        };
        for _ in 0..ATTEMPTS_MAX {
            let permit = match self
                .await_grant(&dispatcher, lease.queue, wanted, deadline, scope.clone())
                .await?
            {
                Ok((permit, _turn)) => permit,
                Err(outcome) => return Ok((None, outcome)),
            };
            match self.lease_granted(permit, lease, worker.clone()).await {
                Ok((None, _)) => {}
                Err(error) if error.code == ErrorCode::NoLeader => {}
                result => return result,
            }
        }
        Err(retry("the queue changed during the request; retry"))
    }

    /// Up to `count_max` grants that may be leased at once, highest priority first.
    pub(in crate::messages) async fn permits(
        &self,
        lease: Lease,
        count_max: usize,
    ) -> Result<Result<Vec<Permit>, Outcome>, Error> {
        let owner = self.clone();
        let mut granting = async move { owner.grant_batch(lease, count_max).await }.boxed();
        match granting.as_mut().now_or_never() {
            Some(granted) => granted,
            // A survey must outlive a cancelled receive, or the ledger would miss partitions.
            None => tokio::spawn(granting).await.map_err(retry)?,
        }
    }

    async fn grant_batch(
        &self,
        lease: Lease,
        count_max: usize,
    ) -> Result<Result<Vec<Permit>, Outcome>, Error> {
        self.router.catalog_reaches(lease.version.0).await?;
        let dispatcher = self.dispatcher(lease.queue);
        let mut left = lease.receive.messages_max;
        let first = self.await_grant(
            &dispatcher,
            lease.queue,
            Wanted::up_to(left),
            Instant::now(),
            None,
        );
        let (mut next, _turn) = match first.await? {
            Ok((permit, turn)) => (Some(permit), turn),
            Err(outcome) => return Ok(Err(outcome)),
        };
        let mut permits = Vec::new();
        while let Some(permit) = next.take() {
            left -= permit.count;
            // Any other grant may stop early, and leave messages that outrank the next one's.
            let takes_all = permit.count == 1 || permit.grant.priority_min == 0;
            permits.push(permit);
            if left > 0
                && takes_all
                && permits.len() < count_max
                && let Some(queue) = self.catalog(|catalog| catalog.queue(lease.queue).cloned())
            {
                next = self
                    .decide(
                        &dispatcher,
                        &queue,
                        &self.router.slots(),
                        Wanted::up_to(left),
                        true,
                    )?
                    .ok();
            }
        }
        Ok(Ok(permits))
    }

    /// Leases what `permit` allows, and records the outcome in its ledger.
    ///
    /// Errors: `no_leader` if the partition is changing hands, and so still has its messages.
    pub(in crate::messages) async fn lease_granted(
        &self,
        mut permit: Permit,
        mut lease: Lease,
        worker: Recipient,
    ) -> Result<Dispatched, Error> {
        let dispatcher = Arc::clone(&permit.dispatcher);
        lease.receive.messages_max = permit.count;
        lease.version = permit.grant.version;
        permit.leased = None;
        permit.defer = DEFER_AFTER_ERROR;
        let request = LeaseRequest {
            lease,
            grant: Some(permit.grant),
            worker,
        };
        let answer = Box::pin(request.send(&self.router, Target::Route(permit.route))).await;
        let (leased, messages) = match answer {
            Ok(answer) => answer,
            Err(error) if error.error().class == ErrorClass::Unavailable => {
                (Tally::default(), Err(retry(error.into_error())))
            }
            Err(error) => return Err(error.into_error().into()),
        };
        permit.leased = Some(leased);
        permit.is_repeat = matches!(&messages, Ok(Some(batch)) if self.repeats.record(batch));
        permit.defer = match &messages {
            Ok(Some(_)) => Duration::ZERO,
            // Another gateway's dispatcher may be taking the same oldest messages.
            Ok(None) => SURVEY_AGE_MAX,
            Err(error) if error.code == ErrorCode::NoLeader => SURVEY_AGE_MAX,
            Err(_) => DEFER_AFTER_ERROR,
        };
        let is_short = leased.messages < permit.count;
        drop(permit);
        if leased.need > 0 {
            Box::pin(self.enable(lease.queue, Flag::Costs)).await;
        }
        let messages = messages?;
        let next = dispatcher.with_ledger(|ledger| ledger.decide(Wanted::up_to(1), Instant::now()));
        let has_more = is_short || matches!(next, Verdict::Grant(..) | Verdict::Borrow(..));
        Ok((messages, if has_more { Outcome::More } else { Outcome::Done }))
    }

    /// Returns a grant with the dispatcher's turn, under which further grants can follow.
    async fn await_grant<'a>(
        &self,
        dispatcher: &'a Arc<Dispatcher>,
        id: QueueId,
        wanted: Wanted,
        deadline: Instant,
        mut scope: Option<Scope>,
    ) -> Result<Result<(Permit, Turn<'a>), Outcome>, Error> {
        dispatcher.poke.notify_one();
        let mut turn = pin!(dispatcher.turn.lock());
        let turn = loop {
            match timeout_at(deadline.max(Instant::now() + PAUSE_MIN), &mut turn).await {
                Ok(turn) => break turn,
                Err(_) if dispatcher.is_throttled.load(Relaxed) => return Ok(Err(Outcome::Throttled)),
                Err(_) if deadline.elapsed() > SURVEY_TIMEOUT => {
                    return Err(retry("a partition of the queue is slow; retry"));
                }
                Err(_) => {}
            }
        };
        let (mut pause, mut surveys) = (PAUSE_MIN, 0);
        loop {
            dispatcher.is_throttled.store(false, Relaxed);
            let queue = self
                .catalog(|catalog| catalog.queue(id).cloned())
                .ok_or(Rejection::QueueGone)?;
            let (table, now) = (self.router.slots(), Instant::now());
            // Outside a scope, the ledger still counts messages that have been settled.
            let is_recounted = surveys > 0 && scope.as_ref().is_none_or(|scope| scope.recounts);
            let (limit, wait) = match self.decide(dispatcher, &queue, &table, wanted, surveys > 0)? {
                Ok(permit) => return Ok(Ok((permit, turn))),
                Err(Some(Verdict::Rate(wait))) => (Wait::Rate, wait.max(PAUSE_MIN)),
                Err(Some(Verdict::InFlight)) if is_recounted => (Wait::MaxInFlight, pause),
                Err(Some(Verdict::Empty)) if surveys > 0 => return Ok(Err(Outcome::Empty)),
                Err(Some(Verdict::Borrow(shares))) if is_recounted => {
                    Box::pin(self.set_shares(dispatcher, id, shares)).await?;
                    self.watch_shares(dispatcher, id);
                    continue;
                }
                Err(Some(Verdict::Unfenced(partition))) if surveys > 0 => {
                    return Err(retry(format!(
                        "the queue's limits cannot be kept while partition {partition} is unavailable"
                    )));
                }
                Err(Some(Verdict::Awaited(partition))) if surveys > 0 => {
                    return Err(retry(format!(
                        "partition {partition} is changing hands, and may have a higher priority; retry"
                    )));
                }
                Err(_) if surveys == ATTEMPTS_MAX => {
                    return Err(retry("the queue's dispatcher is changing; retry"));
                }
                Err(_) => {
                    scope = scope.filter(|scope| scope.is_valid_for(&queue));
                    scope.iter_mut().for_each(|scope| scope.recounts = surveys > 0);
                    surveys += 1;
                    Box::pin(self.survey_among(dispatcher, &queue, &table, &mut scope)).await?;
                    self.watch_shares(dispatcher, id);
                    continue;
                }
            };
            self.throttling.observe(id, limit);
            if now >= deadline {
                return Ok(Err(Outcome::Throttled));
            }
            dispatcher.is_throttled.store(true, Relaxed);
            let _ = timeout_at(deadline.min(now + wait), dispatcher.poke.notified()).await;
            self.throttling.observe(id, limit);
            (pause, surveys) = (PAUSE_MAX.min(pause * 2), 0);
        }
    }

    /// Makes a grant, or says why not. `Err(None)`: that takes a survey.
    fn decide(
        &self,
        dispatcher: &Arc<Dispatcher>,
        queue: &Queue,
        table: &RouteTable,
        wanted: Wanted,
        is_surveyed: bool,
    ) -> Result<Result<Permit, Option<Verdict>>, Error> {
        // A gateway stops waiting for a former leader, so what that leased would be overtaken.
        if !self.may_dispatch(queue, table) {
            return Err(retry("another node dispatches the queue by now; retry"));
        }
        let (mut slot, now) = (dispatcher.ledger(), Instant::now());
        let Some(ledger) = slot
            .as_mut()
            .filter(|ledger| self.is_current(ledger, queue, table))
        else {
            *slot = Some(self.new_ledger(slot.as_ref(), queue, table));
            return Ok(Err(None));
        };
        let Some(surveyed) = ledger.surveyed.or_else(|| is_surveyed.then_some(now)) else {
            return Ok(Err(None));
        };
        let is_stale = !is_surveyed && now - surveyed > SURVEY_AGE_MAX;
        // A partition that is back may have used less than was assumed.
        if is_stale && ledger.misses_partition() {
            return Ok(Err(None));
        }
        let verdict = ledger.decide(wanted, now);
        let Verdict::Grant(partition, count, grant) = verdict else {
            return Ok(Err(Some(verdict)));
        };
        if is_stale {
            return Ok(Err(None));
        }
        let priority = ledger.top_priority().unwrap_or(0);
        ledger.reserve(partition, count);
        let route = table
            .routes()
            .nth(partition.0.into())
            .expect("the ledger is for this table");
        Ok(Ok(Permit {
            dispatcher: Arc::clone(dispatcher),
            priority,
            owner: ledger.token,
            route,
            count,
            grant,
            leased: Some(Tally::default()),
            defer: Duration::ZERO,
            is_repeat: false,
        }))
    }
}

/// Asks a queue's dispatcher to lease messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Dispatch {
    pub(crate) lease: Lease,
    pub(crate) worker: Recipient,
    /// How long it may wait for a limit.
    pub(crate) wait: Duration,
    /// The partitions to survey. `None` stands for all.
    pub(crate) scope: Option<BTreeSet<PartitionId>>,
}

impl AtLeader<Messages> for Dispatch {
    /// It writes only through calls of its own. Counting it as a write would make a split wait for it, and
    /// those calls for the split.
    const WRITES: bool = false;
    const REPEATABLE: bool = false;
    type Answer = Result<Dispatched, Error>;

    async fn run(self, owner: &Messages, _: PartitionId) -> Result<Self::Answer, RequestError> {
        Ok(Box::pin(owner.dispatch_here(self)).await)
    }
}
