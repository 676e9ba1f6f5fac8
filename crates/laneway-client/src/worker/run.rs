//! The life of one response's messages: handling each run in order, renewing the leases, and settling.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::batch::{Offers, Outcome};
use super::concurrency::{Slot, Slots, Turn};
use super::confirm::Confirmation;
use super::details::Details;
use super::fate::{Attempt, Delay, Ending, Settlement};
use super::message::{Content, Lease};
use super::prefetch::{JOB_WAIT_MAX, RECALL, Recall, Usage};
use super::protocol::{Ack, Run};
use super::retries::Retries;
use super::store::Store;
use super::suspects::{Admission, Guard, Isolation};
use super::watch::Watcher;
use super::{Failure, Message, SECONDS_MAX, Worker};
use crate::handle::Kind;
use crate::{Client, LanewayError, Next};

/// Messages that have waited this long for a handler go back, so that other workers can have them.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// While a run goes on, its finished messages are acknowledged at this interval.
const ACK_INTERVAL: Duration = Duration::from_millis(20);

/// A renewal also tells the broker that a busy worker is alive.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How long an ack, or an outcome after the shutdown timeout, waits for the job's last progress. A low disk
/// refuses progress, and still takes these.
const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) type Handler = Box<dyn Fn(Message) -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

pub(super) enum Handling {
    Each(Arc<Handler>),
    Batches(Offers),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Running,
    /// No handler starts.
    Stopping,
    /// The shutdown timeout has passed.
    Cancelling,
}

/// What a run tells the scheduler. An ack and the end of its run come together, so that the ack can travel
/// with a receive.
pub(super) struct Progress {
    pub(super) ack: Option<Ack>,
    pub(super) ended: Option<Usage>,
    /// Messages that no longer count as held, although their run goes on.
    pub(super) freed: usize,
}

/// What the tasks of one worker share.
pub(super) struct Shared {
    pub(super) worker: Arc<Worker>,
    pub(super) handling: Handling,
    pub(super) slots: Arc<Slots>,
    pub(super) recall: Option<Arc<Recall>>,
    pub(super) watcher: Watcher,
    pub(super) has_warned_of_retries: AtomicBool,
    /// Counts the calls of the handler that have ended.
    pub(super) finished: AtomicUsize,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) progress: mpsc::UnboundedSender<Progress>,
    /// Whether the queue has the default retry policy for jobs, and when that was read.
    pub(super) is_policy_default: Mutex<Option<(bool, Instant)>>,
}

impl Run {
    pub(super) fn usage(&self) -> Usage {
        Usage {
            messages: self.messages.len(),
            bytes: self.messages.iter().map(|message| message.body.len()).sum(),
            ..Usage::default()
        }
    }
}

impl Shared {
    /// Handles the runs of one response, and renews their leases until all are settled. The first `idle` runs
    /// have a free handler.
    pub(super) fn process(
        self: Arc<Self>,
        runs: Vec<Run>,
        idle: usize,
        stall_timeout: Option<Duration>,
    ) -> impl Future<Output = Result<(), LanewayError>> {
        let (mut tasks, mut leases, received) = (JoinSet::new(), Vec::new(), Instant::now());
        // A suspect must not start before the gate knows the whole response.
        let gate = &self.worker.queue.cluster.gate;
        let gated = runs.iter().filter(|_| self.worker.batch_size.is_none());
        let mut admissions = Vec::from_iter(gated.map(|run| gate.admit(run, &self.slots))).into_iter();
        for (index, run) in runs.into_iter().enumerate() {
            let hints = run.lease.hints;
            let is_prefetched_job = index >= idle && self.worker.may_prefetch_jobs && !hints.may_prefetch;
            let wait = match (is_prefetched_job, hints.may_prefetch_jobs) {
                (false, _) => WAIT_MAX,
                (true, true) => JOB_WAIT_MAX,
                // Prefetched jobs have taken the handler that was meant for it.
                (true, false) => Duration::ZERO,
            };
            let mut runner = Runner {
                shared: Arc::clone(&self),
                usage: run.usage(),
                lease: Arc::new(run.lease),
                give_up_at: received + wait,
                is_prefetched_job,
                stall_timeout,
                retries: Retries::default(),
                handled: 0,
                acked: 0,
                acks: Vec::new(),
                details: None,
                _protection: None,
                waiting: self.recall.as_ref().map(|recall| recall.hold()),
                release_delay: None,
            };
            leases.push(Arc::clone(&runner.lease));
            match &self.handling {
                Handling::Each(handler) => {
                    let (admission, protection) = admissions.next().expect("one for each run");
                    runner._protection = protection;
                    let run = runner.run(Arc::clone(handler), run.messages, admission);
                    tasks.spawn(RECALL.scope(self.recall.clone(), run))
                }
                Handling::Batches(offers) => {
                    tasks.spawn(runner.run_in_batches(offers.clone(), run.messages, received))
                }
            };
        }
        let settled = async move {
            while let Some(Ok(result)) = tasks.join_next().await {
                result?;
            }
            Ok(())
        };
        async move {
            tokio::select! {
                biased;
                result = settled => result,
                error = Box::pin(self.keep_renewing(&leases, received)) => Err(error),
            }
        }
    }

    /// Returns only with an error that ends the worker.
    async fn keep_renewing(&self, leases: &[Arc<Lease>], mut renewed: Instant) -> LanewayError {
        let length = Duration::from_secs(self.worker.lease_seconds.into());
        let cluster = self.worker.cluster_within_lease();
        loop {
            sleep_until(renewed + RENEWAL_INTERVAL_MAX.min(length / 3)).await;
            if renewed.elapsed() > length {
                tracing::warn!(
                    queue = %self.worker.queue.name,
                    "the runtime was blocked until leases ended, so their messages come again; use spawn_blocking or a longer lease"
                );
            }
            let renew = |client: Client| async move {
                let held = leases.iter().filter(|lease| !lease.is_settled.load(SeqCst));
                let (held, started): (Vec<_>, _) = (held.map(Arc::as_ref).collect(), Instant::now());
                self.worker.renew(client, &held).await.map(|()| started)
            };
            let mut renewal = pin!(cluster.retry(None, None, renew));
            // The broker's clock for the lease started a little earlier than this one.
            let result = match timeout_at(renewed + length.mul_f64(0.95), &mut renewal).await {
                Ok(result) => result,
                Err(_) => {
                    let lost = leases.iter().filter(|lease| !lease.outlasts_outage.load(SeqCst));
                    lost.for_each(|lease| lease.lose());
                    // Lease time stops without a quorum, so the broker may still hold them.
                    renewal.await
                }
            };
            match result {
                Ok(started) => renewed = started,
                Err(error) => return error,
            }
        }
    }

    async fn handle_in_middleware(
        self: &Arc<Self>,
        handler: &Arc<Handler>,
        message: Message,
        lease: &Lease,
    ) -> Result<(), Failure> {
        let queue = &self.worker.queue;
        let layers = &queue.cluster.middleware.handlers;
        if layers.is_empty() {
            return self.handle(handler, message, lease).await;
        }
        let shared = Arc::clone(self);
        let handler = Arc::clone(handler);
        let handle = |message: Message| async move {
            let lease = Arc::clone(&message.lease);
            Details::catch_panic(shared.handle(&handler, message, &lease)).await
        };
        Next::chain(layers, queue, handle).run(message).await
    }

    async fn handle(&self, handler: &Handler, message: Message, lease: &Lease) -> Result<(), Failure> {
        let mut handling = handler(message);
        let Some(limit) = self.worker.timeout else {
            return handling.await;
        };
        let mut left = limit;
        while !left.is_zero() {
            if let Ok(result) = timeout(left, &mut handling).await {
                return result;
            }
            // A job's time begins once its start is confirmed.
            left = match lease.confirmation() {
                Some(Confirmation::Pending) => limit,
                Some(Confirmation::DoneAt(start)) => limit.saturating_sub(start.elapsed()),
                None => Duration::ZERO,
            };
        }
        if lease.in_transaction.load(SeqCst) || Store::is_finishing(lease) {
            return handling.await;
        }
        Err(Failure::Error(format!("the handler timed out after {limit:?}")))
    }

    async fn is_recalled(&self) {
        match &self.recall {
            Some(recall) => drop(recall.is_on.subscribe().wait_for(|is_on| *is_on).await),
            None => std::future::pending().await,
        }
    }

    pub(super) async fn reaches(&self, phase: Phase) {
        // The sender is in `self`, so this cannot fail.
        drop(self.phase.subscribe().wait_for(|now| *now >= phase).await);
    }
}

/// One run in progress.
struct Runner {
    shared: Arc<Shared>,
    lease: Arc<Lease>,
    usage: Usage,
    give_up_at: Instant,
    is_prefetched_job: bool,
    /// `None` if the run waits however long it takes, also beyond `give_up_at`.
    stall_timeout: Option<Duration>,
    /// Those of the message that started last.
    retries: Retries,
    /// How many messages were handled with success, and how many of those are acknowledged or in `acks`.
    handled: usize,
    acked: usize,
    acks: Vec<oneshot::Receiver<()>>,
    /// Of the failure that ended the run.
    details: Option<Details>,
    _protection: Option<Guard>,
    /// Held until its handler starts, or else until it is released.
    waiting: Option<Guard>,
    /// Set if the gate for suspects has turned it away.
    release_delay: Option<Duration>,
}

impl Drop for Runner {
    fn drop(&mut self) {
        // The request and the lease would keep each other alive.
        self.lease.reports.values().progress_request = None;
    }
}

impl Runner {
    async fn run(
        mut self,
        handler: Arc<Handler>,
        messages: Vec<Content>,
        admission: Admission,
    ) -> Result<(), LanewayError> {
        let failure = match admission {
            Admission::Start(turn) => match self.free_handler(turn).await {
                Some(_slot) => self.handle_all(&handler, messages).await,
                None => None,
            },
            Admission::Suspect(isolation) => {
                Box::pin(self.handle_suspect(&handler, messages, isolation)).await
            }
            Admission::Release(delay) => {
                self.release_delay = Some(delay);
                None
            }
        };
        self.settle(failure).await
    }

    async fn handle_suspect(
        &mut self,
        handler: &Arc<Handler>,
        messages: Vec<Content>,
        mut isolation: Isolation,
    ) -> Option<Settlement> {
        let shared = Arc::clone(&self.shared);
        let turn = shared.slots.queue();
        tokio::select! {
            biased;
            () = shared.reaches(Phase::Stopping) => return None,
            () = isolation.wait_for_runs_at_risk() => {}
        }
        let _slot = isolation.during(self.free_handler(turn)).await?;
        let queue = &shared.worker.queue;
        tracing::warn!(queue = %queue.name, id = messages[0].id, "job may be crashing its workers");
        let failure = isolation
            .during(Box::pin(self.handle_all(handler, messages)))
            .await;
        // The next suspect must not crash before this outcome is stored.
        self._protection = Some(queue.cluster.gate.protect());
        failure
    }

    /// Offers the messages at once, so that a batch has them in the order of their response.
    fn run_in_batches(
        mut self,
        offers: Offers,
        contents: Vec<Content>,
        received: Instant,
    ) -> impl Future<Output = Result<(), LanewayError>> {
        let retries: Vec<_> = contents
            .iter()
            .map(|content| content.retries(&self.lease))
            .collect();
        let messages = contents
            .into_iter()
            .enumerate()
            .map(|(index, content)| self.message(index, content));
        let mut outcome = offers.add(messages.collect(), received);
        async move {
            let failure = loop {
                let Outcome {
                    handled,
                    failure,
                    rest,
                } = outcome.await.unwrap_or_default();
                self.handled += handled;
                self.lease.handled.store(self.handled, SeqCst);
                if let Some((failure, details)) = failure {
                    self.retries = retries[self.handled];
                    self.details = details;
                    break Some(self.decide(Ending::Failed(failure), false));
                }
                if rest.first().is_none_or(|next| next.index > self.handled) {
                    break None;
                }
                outcome = offers.add(rest, received);
                self.usage.messages -= handled;
                self.report(None, handled);
            };
            self.settle(failure).await
        }
    }

    fn message(&self, index: usize, content: Content) -> Message {
        Message {
            content,
            lease: Arc::clone(&self.lease),
            index,
        }
    }

    async fn settle(&mut self, failure: Option<Settlement>) -> Result<(), LanewayError> {
        let mut ended = Some(self.usage);
        if self.owes_progress() {
            // Only the ack waits, and the handler is free for the next job.
            drop(self.shared.progress.send(Progress {
                ack: None,
                ended: ended.take(),
                freed: 0,
            }));
            self.finish_progress().await;
        }
        self.report(ended, 0);
        // A failure would take the unacknowledged messages before it along.
        for ack in self.acks.drain(..) {
            drop(ack.await);
        }
        if self.handled < self.lease.receipts.len() {
            Box::pin(self.give_back(failure)).await?;
        }
        self.lease.is_settled.store(true, SeqCst);
        Ok(())
    }

    /// Whether the broker lacks the last progress of a job that has succeeded.
    fn owes_progress(&self) -> bool {
        let unsent = self.lease.reports.unsent_progress();
        unsent.is_some_and(|(index, _)| index < self.handled)
    }

    async fn finish_progress(&self) {
        drop(timeout(PROGRESS_WAIT_MAX, Box::pin(self.lease.send_last_progress())).await);
        self.lease.reports.values().progress = None;
    }

    async fn free_handler(&self, turn: Turn) -> Option<Slot> {
        tokio::select! {
            biased;
            // A handler that blocks the runtime also delays the timer.
            slot = turn => (!self.is_prefetched_job || Instant::now() < self.give_up_at).then_some(slot),
            () = self.shared.reaches(Phase::Stopping) => None,
            () = self.shared.is_recalled() => None,
            () = self.has_waited_too_long() => None,
        }
    }

    async fn has_waited_too_long(&self) {
        let Some(timeout) = self.stall_timeout else {
            return std::future::pending().await;
        };
        while Instant::now() < self.give_up_at {
            let finished = self.shared.finished.load(Relaxed);
            sleep_until(self.give_up_at.min(Instant::now() + timeout)).await;
            if self.shared.finished.load(Relaxed) == finished {
                return;
            }
        }
    }

    /// Stops at the first message that fails, is cancelled or must not start.
    async fn handle_all(&mut self, handler: &Arc<Handler>, messages: Vec<Content>) -> Option<Settlement> {
        self.waiting = None;
        let (shared, lease, started) = (Arc::clone(&self.shared), Arc::clone(&self.lease), Instant::now());
        let mut lost = lease.lost.subscribe();
        let mut ack_due = pin!(sleep_until(started + ACK_INTERVAL));
        let mut cancelling = pin!(shared.reaches(Phase::Cancelling));
        for (index, content) in messages.into_iter().enumerate() {
            if index > 0 && self.owes_progress() {
                self.finish_progress().await;
            }
            let is_late =
                index > 0 && self.stall_timeout.is_some() && started + self.usage.busy > self.give_up_at;
            let is_excess = index > 0 && shared.slots.has_excess();
            if is_late || is_excess || *lost.borrow() || *shared.phase.borrow() > Phase::Running {
                break;
            }
            self.retries = content.retries(&lease);
            if let Some(failure) = self.retries.exhausted() {
                return Some(self.decide(Ending::Failed(failure), false));
            }
            lease.reports.values().confirmation =
                self.retries.needs_confirmation.then_some(Confirmation::Pending);
            lease
                .outlasts_outage
                .store(self.may_outlast_outage(&content), SeqCst);
            let _watched = content.job.is_some().then(|| shared.watcher.add(&lease, index));
            let message = self.message(index, content);
            let mut handling = pin!(Details::watch(
                shared.handle_in_middleware(handler, message, &lease)
            ));
            let mut may_cancel = true;
            let result = loop {
                tokio::select! {
                    biased;
                    result = &mut handling => break Some(result),
                    () = &mut cancelling => break None,
                    () = lost.wait_for(|lost| *lost).map(drop), if may_cancel => {
                        if !lease.in_transaction.load(SeqCst) {
                            break None;
                        }
                        may_cancel = false;
                    }
                    () = &mut ack_due, if self.acked < index => {
                        self.report(None, 0);
                        ack_due.as_mut().reset(Instant::now() + ACK_INTERVAL);
                    }
                }
            };
            (self.usage.handled, self.usage.busy) = (self.usage.handled + 1, started.elapsed());
            shared.finished.fetch_add(1, Relaxed);
            lease.in_transaction.store(false, SeqCst);
            let has_recalled = shared.recall.as_ref().is_some_and(|recall| recall.end());
            let is_last = result.is_none() || has_recalled;
            if let Some(failure) = self.conclude(index, result) {
                return Some(failure);
            }
            if is_last {
                break;
            }
        }
        None
    }

    /// With a group, a unique key or a limit on messages in flight, the next job could start beside this one.
    fn may_outlast_outage(&self, content: &Content) -> bool {
        let worker = &self.shared.worker;
        self.retries.allows_one_attempt()
            && worker.can_dead_letter
            && !self.retries.keeps_retrying
            && !worker.limits_in_flight
            && self.lease.lane.is_none()
            && !content.job.as_ref().is_some_and(|job| job.unique)
    }

    /// Takes a handler's result, or `None` if it was cancelled. Returns any settlement but an ack.
    fn conclude(
        &mut self,
        index: usize,
        result: Option<Result<(), (Failure, Option<Details>)>>,
    ) -> Option<Settlement> {
        let is_committed = self.lease.committed.load(SeqCst) > index;
        let is_cancelled = result.is_none();
        let verdict = Store::at(&self.lease, index).and_then(|store| store.verdict());
        let result = result.map(|result| verdict.map_or(result, |verdict| Err((verdict, None))));
        let (ending, details) = match result {
            Some(Ok(())) => (Ending::Returned, None),
            Some(Err((failure, details))) => (Ending::Failed(failure), details),
            None if *self.shared.phase.borrow() == Phase::Cancelling => (Ending::Shutdown, None),
            None => (Ending::LeaseLost, None),
        };
        if is_cancelled && !is_committed {
            tracing::warn!(queue = %self.shared.worker.queue.name, lane = self.lease.lane, "handler was cancelled");
            self.lease.lose();
            let has_started = self.lease.confirmation() != Some(Confirmation::Pending);
            self.lease.reports.values().interrupted = has_started.then_some(index);
        }
        let settlement = self.decide(ending, is_committed);
        if !matches!(settlement, Settlement::Ack) {
            self.details = details;
            return Some(settlement);
        }
        if is_committed {
            self.skip_ack(index);
        }
        self.handled = index + 1;
        self.lease.handled.store(self.handled, SeqCst);
        None
    }

    fn decide(&self, ending: Ending, is_committed: bool) -> Settlement {
        let (worker, lease) = (&self.shared.worker, &self.lease);
        let attempt = Attempt {
            retries: self.retries,
            awaits_start: lease.confirmation() == Some(Confirmation::Pending),
            is_committed,
        };
        let fate = attempt.fate(ending);
        if let Some(error) = fate.settlement.error().filter(|_| fate.is_logged) {
            tracing::warn!(queue = %worker.queue.name, lane = lease.lane, error, "handler failed");
        }
        if fate.is_spared && !self.shared.has_warned_of_retries.swap(true, Relaxed) {
            tracing::warn!(queue = %worker.queue.name, "failing jobs keep retrying, because the queue has no dead-letter queue; set one with laneway ctl queue update QUEUE --dlq OTHER");
        }
        fate.settlement
    }

    /// A transaction has acknowledged this message. Only in a lane does that cover the messages before it.
    fn skip_ack(&mut self, index: usize) {
        if self.acked < index && self.shared.worker.queue.kind == Kind::Message {
            self.report(None, 0);
        }
        self.acked = index + 1;
    }

    fn report(&mut self, ended: Option<Usage>, freed: usize) {
        let messages = std::mem::replace(&mut self.acked, self.handled)..self.handled;
        let ack = (!messages.is_empty()).then(|| {
            let (decided, decision) = oneshot::channel();
            self.acks.push(decision);
            Ack {
                lease: Arc::clone(&self.lease),
                messages,
                _decided: decided,
            }
        });
        // The scheduler outlives its runs.
        drop(self.shared.progress.send(Progress { ack, ended, freed }));
    }

    async fn give_back(&self, failure: Option<Settlement>) -> Result<(), LanewayError> {
        let (worker, lease) = (&self.shared.worker, &*self.lease);
        // The next attempt resumes from the last progress.
        tokio::select! {
            () = lease.send_last_progress() => {}
            () = self.shared.reaches(Phase::Cancelling).then(|()| sleep(PROGRESS_WAIT_MAX)) => {}
        }
        let delay = match failure {
            Some(Settlement::Release(delay)) => delay,
            Some(Settlement::Nack(_, Delay::Handler(delay) | Delay::Pause(delay), _)) => Some(delay),
            Some(Settlement::Nack(_, Delay::Worker, _)) => self.shared.backoff(lease, self.retries).await,
            _ => None,
        };
        let failure = failure.filter(|failure| !matches!(failure, Settlement::Release(_)));
        // A postponed message stays in flight, and a lane's ack has no delay, so the worker keeps the lease.
        if let Some(delay) = delay.filter(|_| failure.is_none() || worker.queue.kind == Kind::Lane) {
            let mut lost = lease.lost.subscribe();
            tokio::select! {
                () = sleep(delay.min(Duration::from_secs(SECONDS_MAX.into()))) => {}
                () = self.shared.reaches(Phase::Stopping) => {}
                () = lost.wait_for(|lost| *lost).map(drop) => {}
            }
        }
        let failed = failure.as_ref().map(|failure| (failure, self.details.as_ref()));
        let delay = if failed.is_some() {
            delay
        } else {
            self.release_delay
        };
        let give_back = |client| worker.give_back(client, lease, self.handled, failed, delay);
        match worker.queue.cluster.retry(None, None, give_back).await {
            Err(error) if error.is_too_large() => {
                tracing::warn!(queue = %worker.queue.name, %error, "cannot report a failure, so its lease will expire");
                Ok(())
            }
            result => result,
        }
    }
}
