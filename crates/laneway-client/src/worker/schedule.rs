//! The worker's main loop: it starts the planner's requests, repeats acks, and shuts down.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use laneway_wire::queues::BATCH_MAX;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::batch::Gatherer;
use super::concurrency::Slots;
use super::log::may_refuse_logs;
use super::planner::{LONG_POLL, Load, Planner, Request};
use super::prefetch::{Prefetch, Recall};
use super::protocol::{Ack, Run, Verdict, fit_in_receive};
use super::run::{Handling, Phase, Progress, Shared};
use super::suspects::Guard;
use super::watch::Watcher;
use super::{Worker, level};
use crate::handle::Kind;
use crate::{Client, LanewayError};

/// Messages of one pop, and lanes of one ack.
const LANE_BATCH_MAX: usize = 1_000;

/// Responses and retries that may be unsettled, for example because their lanes wait for a `RetryAfter`.
const TASKS_MAX: usize = 20_000;

/// A stop waits until the long poll is this old. A younger one may have messages on their way, which must be
/// given back.
const POLL_GRACE: Duration = Duration::from_millis(250);

/// How long a stop retries the report of its lost receives. It covers a failover, and delays a stop in an
/// outage.
const REPORT_RETRIES: Duration = Duration::from_secs(3);

/// The last attempt gets more time, because it may lease a message itself.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The report of lost receives during a stop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    Idle,
    InFlight,
    Failed,
}

enum Event {
    Polled {
        request: Request,
        took: Duration,
        runs: Vec<Run>,
        was_retried: bool,
    },
    Attempted {
        request: Request,
        took: Duration,
        runs: Vec<Run>,
        undecided: Option<(Vec<Ack>, LanewayError)>,
    },
    /// `None` if the report failed.
    Reported(Option<Vec<Run>>),
    Settled,
}

struct Scheduler {
    shared: Arc<Shared>,
    planner: Planner,
    load: Load,
    /// Held while a receive is open.
    receiving: Option<Guard>,
    acks: VecDeque<Ack>,
    report: Report,
    tasks: JoinSet<Result<Event, LanewayError>>,
}

pub(super) async fn run(
    mut worker: Worker,
    handling: Handling,
    gatherer: Option<Gatherer>,
    stop: impl Future<Output = ()>,
) -> Result<(), LanewayError> {
    worker.validate()?;
    let mut stop = pin!(stop);
    tokio::select! {
        biased;
        () = &mut stop => return Ok(()),
        checked = Box::pin(level::check(&worker.queue.cluster)) => checked?,
    }
    worker.identity = Some(worker.new_identity());
    worker.lost_receives = Arc::default();
    let mut concurrency = worker.concurrency.0.subscribe();
    let (shutdown_timeout, request_timeout) = (worker.shutdown_timeout, worker.queue.cluster.request_timeout);
    let (sender, mut progress) = mpsc::unbounded_channel();
    let mut scheduler = Scheduler::new(worker, handling, sender);
    let shared = Arc::clone(&scheduler.shared);
    let mut shutdown = pin!(async {
        stop.await;
        shared.phase.send_replace(Phase::Stopping);
        sleep(shutdown_timeout).await;
        shared.phase.send_replace(Phase::Cancelling);
        sleep(request_timeout).await;
    });
    // It shares this task, so that it sees all runs of a response at once.
    let mut gathering = Box::pin(async {
        match gatherer {
            Some(gatherer) => gatherer.run(&shared).await,
            None => std::future::pending().await,
        }
    });
    let mut watching = Box::pin(shared.watcher.run(&shared.worker));
    loop {
        scheduler.start_requests();
        if scheduler.tasks.is_empty() {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = &mut shutdown => {
                if scheduler.report == Report::InFlight && scheduler.tasks.len() == 1 {
                    return Ok(());
                }
                let text = "the worker stopped before it could settle all messages; they return when their leases end";
                return Err(LanewayError::new("shutdown_timeout", text));
            }
            Ok(()) = concurrency.changed() => {
                scheduler.planner.prefetch.concurrency = shared.worker.concurrency.get();
                shared.slots.resize(scheduler.planner.prefetch.concurrency);
            }
            never = &mut gathering => match never {},
            never = &mut watching => match never {},
            Some(event) = scheduler.tasks.join_next() => {
                scheduler.on_event(event.map_err(|error| LanewayError::new("closed", error.to_string()))??);
            }
            Some(first) = progress.recv() => {
                scheduler.on_progress(first);
                // Other runs of the same response are about to end, and their acks should share a request.
                tokio::task::yield_now().await;
            }
        }
        while let Ok(next) = progress.try_recv() {
            scheduler.on_progress(next);
        }
    }
}

impl Scheduler {
    fn new(worker: Worker, handling: Handling, progress: mpsc::UnboundedSender<Progress>) -> Self {
        let batch_max = match worker.queue.kind {
            Kind::Lane => LANE_BATCH_MAX,
            Kind::Message => BATCH_MAX,
        };
        let concurrency = worker.concurrency.get();
        let mut prefetch = Prefetch::new(concurrency, batch_max, worker.prefetch);
        prefetch.batch_size = worker.batch_size;
        let worker = Arc::new(worker);
        Self {
            planner: Planner::new(prefetch),
            shared: Arc::new(Shared {
                slots: Slots::new(concurrency),
                recall: Recall::new(&worker),
                watcher: Watcher::default(),
                has_warned_of_retries: AtomicBool::new(false),
                worker,
                handling,
                finished: AtomicUsize::new(0),
                phase: watch::Sender::new(Phase::Running),
                progress,
                is_policy_default: None.into(),
            }),
            acks: VecDeque::new(),
            load: Load::default(),
            receiving: None,
            report: Report::Idle,
            tasks: JoinSet::new(),
        }
    }

    fn on_progress(&mut self, progress: Progress) {
        self.acks.extend(progress.ack);
        self.load.held.messages -= progress.freed;
        if let Some(usage) = progress.ended {
            self.load.runs -= 1;
            self.load.held.messages -= usage.messages;
            self.load.held.bytes -= usage.bytes;
            self.planner.prefetch.run_ended(usage);
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Settled => {}
            Event::Reported(None) => self.report = Report::Failed,
            Event::Reported(Some(runs)) => {
                self.report = Report::Idle;
                self.start_runs(runs);
            }
            Event::Polled {
                request,
                took,
                runs,
                was_retried,
            } => {
                if was_retried {
                    self.planner.on_failure(Instant::now());
                }
                self.on_response(request, took, runs);
            }
            Event::Attempted {
                request,
                took,
                runs,
                undecided,
            } => {
                self.on_response(request, took, runs);
                let Some((acks, error)) = undecided else { return };
                if request != Request::Settle && error.outcome_unknown() {
                    self.planner.on_failure(Instant::now());
                }
                // A low disk refuses results, and with them the other acks of their request.
                let parts: [Vec<_>; 2] = acks.into_iter().partition(Ack::has_results).into();
                for acks in parts.into_iter().filter(|acks| !acks.is_empty()) {
                    let worker = Arc::clone(&self.shared.worker);
                    self.tasks.spawn(retry_acks(worker, acks, error.clone()));
                }
            }
        }
    }

    fn on_response(&mut self, request: Request, took: Duration, runs: Vec<Run>) {
        let index = self.load.open.iter().position(|open| *open == request);
        self.load.open.swap_remove(index.expect("it was started"));
        if let Some(asked) = request.size() {
            let received = runs.iter().map(|run| run.messages.len()).sum();
            let worker = &self.shared.worker;
            // The jobs of a group would all wait for one handler.
            let allows = |Run { lease, .. }: &Run| lease.hints.may_prefetch_jobs && !lease.is_ordered();
            let may_wait = worker.may_prefetch_jobs
                && runs.iter().all(allows)
                && !worker.queue.cluster.gate.has_suspect();
            self.planner
                .on_response(asked, received, may_wait, Instant::now());
            if received > 0 {
                self.planner.prefetch.on_round_trip(took);
            }
        }
        self.start_runs(runs);
    }

    fn start_runs(&mut self, runs: Vec<Run>) {
        let Some(Run { lease, .. }) = runs.last() else {
            return;
        };
        let messages: usize = runs.iter().map(|run| run.messages.len()).sum();
        let bytes: usize = runs.iter().map(|run| run.usage().bytes).sum();
        let idle = self.planner.prefetch.concurrency.saturating_sub(self.load.runs);
        self.load.runs += runs.len();
        self.load.held.messages += messages;
        self.load.held.bytes += bytes;
        let prefetch = &mut self.planner.prefetch;
        prefetch.on_delivery(bytes / messages, lease.is_ordered(), lease.hints);
        let settled = Arc::clone(&self.shared).process(runs, idle, prefetch.stall_timeout());
        self.tasks.spawn(async { settled.await.map(|()| Event::Settled) });
    }

    fn start_requests(&mut self) {
        // The guard comes before the check, because the handler may run on another thread.
        let recall = self.shared.recall.as_ref();
        self.receiving = recall.map(|recall| recall.hold());
        self.load.may_receive = *self.shared.phase.borrow() == Phase::Running
            && self.tasks.len() < TASKS_MAX
            && recall.is_none_or(|recall| !*recall.is_on.borrow());
        self.load.has_other_site = self.shared.worker.queue.cluster.has_other_site();
        let one_per_group = self.planner.prefetch.wants_one_per_group();
        let may_spread = self.planner.may_spread();
        loop {
            let next = ..self.count_next_acks();
            self.load.has_acks = !self.acks.is_empty();
            // The receive would wait for the request that such results need.
            self.load.acks_go_alone = may_spread && !fit_in_receive(&self.acks.make_contiguous()[next]);
            let Some(request) = self.planner.next(&self.load, Instant::now()) else {
                // Without a backlog, a long poll waits for a job that has yet to be sent.
                let may_bring_jobs = |open: &Request| match open {
                    Request::Receive { .. } => true,
                    Request::Poll { .. } => self.planner.has_backlog(),
                    Request::Settle => false,
                };
                if !self.load.open.iter().any(may_bring_jobs) {
                    self.receiving = None;
                }
                return self.start_report();
            };
            self.load.open.push(request);
            if request.has_acks() || request.prefetch() > 0 {
                let acks: Vec<_> = self.acks.drain(next).collect();
                let is_prompt = may_spread && !self.planner.has_backlog();
                let node = acks.first().and_then(|ack| ack.lease.node).filter(|_| is_prompt);
                let worker = Arc::clone(&self.shared.worker);
                self.tasks
                    .spawn(attempt(worker, node, acks, request, one_per_group));
            } else {
                self.tasks
                    .spawn(poll(Arc::clone(&self.shared), request, one_per_group));
            }
        }
    }

    fn start_report(&mut self) {
        let worker = &self.shared.worker;
        let polls_have_ended =
            self.load.open.iter().all(Request::has_acks) && *self.shared.phase.borrow() > Phase::Running;
        if polls_have_ended && self.report == Report::Idle && !worker.lost_receives.is_empty() {
            self.report = Report::InFlight;
            self.tasks.spawn(report_lost_receives(Arc::clone(worker)));
        }
    }

    /// How many of the waiting acks fit into one request.
    fn count_next_acks(&self) -> usize {
        let mut receipts = 0;
        match self.shared.worker.queue.kind {
            Kind::Lane => self.acks.len().min(LANE_BATCH_MAX),
            Kind::Message => {
                let fits = |ack: &&Ack| {
                    receipts += ack.messages.len();
                    receipts <= BATCH_MAX
                };
                self.acks.iter().take_while(fits).count()
            }
        }
    }
}

async fn poll(shared: Arc<Shared>, request: Request, one_per_group: bool) -> Result<Event, LanewayError> {
    let (worker, started) = (&shared.worker, Instant::now());
    let stopped = async {
        shared.reaches(Phase::Stopping).await;
        sleep_until(started + POLL_GRACE).await;
    };
    let was_retried = AtomicBool::new(false);
    let asked = request.size().expect("it is a receive");
    let first_wait = request.node().map_or(Duration::ZERO, |_| LONG_POLL);
    let receive = |client, wait: Duration| {
        was_retried.store(wait.is_zero(), SeqCst);
        worker.receive(client, asked, 0, one_per_group, &[], wait)
    };
    let cluster = &worker.queue.cluster;
    let node = cluster.choose_after_current(request.node().unwrap_or(0));
    let mut runs = tokio::select! {
        biased;
        received = cluster.long_poll_at(node, first_wait, None, receive) => received?.0,
        // A response may be on its way, so the receive counts as lost.
        () = stopped => Vec::new(),
    };
    let was_retried = was_retried.load(SeqCst);
    for run in &mut runs {
        run.lease.node = (!was_retried).then_some(node);
    }
    Ok(Event::Polled {
        request,
        took: started.elapsed(),
        runs,
        was_retried,
    })
}

/// Only a receive can carry the report. What it gets is given back, because the worker is stopping.
async fn report_lost_receives(worker: Arc<Worker>) -> Result<Event, LanewayError> {
    let worker = &worker;
    let receive = |client| worker.receive(client, 1, 0, false, &[], Duration::ZERO);
    let deadline = Some(Instant::now() + REPORT_RETRIES);
    let report = Box::pin(worker.queue.cluster.retry(None, deadline, receive));
    let Ok(Ok((runs, _))) = timeout(REPORT_TIMEOUT, report).await else {
        let queue = &worker.queue.name;
        tracing::warn!(%queue, "cannot report lost receives; any messages of theirs return when their leases end");
        return Ok(Event::Reported(None));
    };
    Ok(Event::Reported(Some(runs)))
}

/// Makes a request with acks or prefetch. Only its acks are repeated, because the rest may be refused again.
async fn attempt(
    worker: Arc<Worker>,
    node: Option<usize>,
    mut acks: Vec<Ack>,
    request: Request,
    one_per_group: bool,
) -> Result<Event, LanewayError> {
    let cluster = &worker.queue.cluster;
    let started = Instant::now();
    let (worker, sent) = (&worker, &acks);
    let send = |client: Client| async move {
        match request.size() {
            Some(count) => {
                worker
                    .receive(
                        client,
                        count,
                        request.prefetch(),
                        one_per_group,
                        sent,
                        Duration::ZERO,
                    )
                    .await
            }
            None => Ok((Vec::new(), worker.ack(client, sent).await?)),
        }
    };
    let (runs, error) = match cluster.attempt(cluster.choose(node), send).await {
        Ok((runs, verdicts)) => (runs, drop_decided(&mut acks, verdicts).err()),
        Err(error) => (Vec::new(), Some(error)),
    };
    let undecided = error.map(|error| (acks, error));
    Ok(Event::Attempted {
        request,
        took: started.elapsed(),
        runs,
        undecided,
    })
}

async fn retry_acks(worker: Arc<Worker>, acks: Vec<Ack>, error: LanewayError) -> Result<Event, LanewayError> {
    let (worker, pending) = (&worker, &Mutex::new(acks));
    let lock = || pending.lock().unwrap_or_else(PoisonError::into_inner);
    let attempt = |client: Client| async move {
        let mut acks = std::mem::take(&mut *lock());
        let verdicts = worker.ack(client, &acks).await;
        let result = verdicts.and_then(|verdicts| drop_decided(&mut acks, verdicts));
        *lock() = acks;
        result
    };
    // Acks that made a receive too large are split when they go alone. If the rest of a receive was invalid,
    // they may still succeed.
    let is_for_logs = may_refuse_logs(&error) && lock().iter().any(Ack::has_logs);
    let failed = Some(error).filter(|error| !is_for_logs && !error.is_bad_content());
    worker.queue.cluster.retry(failed, None, attempt).await?;
    Ok(Event::Settled)
}

/// Keeps the acks that must be repeated, and fails if there are any.
fn drop_decided(acks: &mut Vec<Ack>, verdicts: Vec<Verdict>) -> Result<(), LanewayError> {
    if verdicts.len() != acks.len() {
        return Err(LanewayError::bad_response("the number of results is wrong"));
    }
    let (mut verdicts, mut result) = (verdicts.into_iter(), Ok(()));
    acks.retain(|Ack { lease, messages, .. }| match verdicts.next() {
        Some(Err(error)) if error.is_transient() => {
            result = Err(error);
            true
        }
        Some(Err(error)) => {
            // A later ack or a transaction may have overtaken this ack and ended the lease.
            if lease.handled.load(SeqCst) == messages.end && !lease.in_transaction.load(SeqCst) {
                let queue = &lease.worker.queue.name;
                tracing::warn!(%queue, lane = lease.lane, %error, "ack was rejected, so its messages may come again");
            } else {
                lease.worker.count_confirmed(messages.len());
            }
            lease.lose();
            false
        }
        _ => {
            lease.worker.count_confirmed(messages.len());
            false
        }
    });
    result
}
