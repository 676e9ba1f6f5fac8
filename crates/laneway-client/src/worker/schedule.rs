//! The worker's main loop: it decides when to receive, sends acks with the receives, and shuts down.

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

use super::Worker;
use super::batch::Gatherer;
use super::concurrency::Slots;
use super::polls::Polls;
use super::prefetch::Prefetch;
use super::protocol::{Ack, Run, Verdict};
use super::run::{Handling, Phase, Progress, Shared};
use crate::handle::Kind;
use crate::{Client, LanewayError};

/// A hang that no probe reveals is noticed after this time plus the request timeout.
const LONG_POLL: Duration = Duration::from_secs(5);

/// First attempts with acks in flight. Acks that arrive meanwhile form the next request.
const REQUESTS_MAX: usize = 4;

/// The same without a backlog, when a lane's next message may be waiting for the ack.
const PROMPT_REQUESTS_MAX: usize = 8;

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
        offset: usize,
        asked: usize,
        runs: Vec<Run>,
        was_retried: bool,
    },
    Acked {
        asked: Option<usize>,
        runs: Vec<Run>,
        undecided: Option<(Vec<Ack>, LanewayError)>,
    },
    /// `None` if the report failed.
    Reported(Option<Vec<Run>>),
    Settled,
}

struct Scheduler {
    shared: Arc<Shared>,
    prefetch: Prefetch,
    acks: VecDeque<Ack>,
    requests: usize,
    polls: Polls,
    /// A receive was lost, and reporting it should not wait for the end of a long poll.
    has_lost_receive: bool,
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
                scheduler.prefetch.concurrency = shared.worker.concurrency.get();
                shared.slots.resize(scheduler.prefetch.concurrency);
            }
            never = &mut gathering => match never {},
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
        Self {
            prefetch,
            shared: Arc::new(Shared {
                slots: Slots::new(concurrency),
                worker: Arc::new(worker),
                handling,
                finished: AtomicUsize::new(0),
                phase: watch::Sender::new(Phase::Running),
                progress,
                is_policy_default: None.into(),
            }),
            acks: VecDeque::new(),
            requests: 0,
            polls: Polls::new(),
            has_lost_receive: false,
            report: Report::Idle,
            tasks: JoinSet::new(),
        }
    }

    fn on_progress(&mut self, progress: Progress) {
        self.acks.extend(progress.ack);
        self.prefetch.run_shrank(progress.freed);
        if let Some(usage) = progress.ended {
            self.prefetch.run_ended(usage);
        }
    }

    fn on_event(&mut self, event: Event) {
        let (asked, runs) = match event {
            Event::Settled => return,
            Event::Reported(runs) => {
                self.report = if runs.is_some() {
                    Report::Idle
                } else {
                    Report::Failed
                };
                (None, runs.unwrap_or_default())
            }
            Event::Polled {
                offset,
                asked,
                runs,
                was_retried,
            } => {
                if was_retried {
                    self.polls.on_failure(Instant::now());
                }
                self.polls.close(offset);
                (Some(asked), runs)
            }
            Event::Acked {
                asked,
                runs,
                undecided,
            } => {
                self.requests -= 1;
                if let Some((acks, error)) = undecided {
                    self.has_lost_receive |= asked.is_some() && error.outcome_unknown();
                    // A low disk refuses results, and with them the other acks of their request.
                    let parts: [Vec<_>; 2] = acks.into_iter().partition(Ack::has_results).into();
                    for acks in parts.into_iter().filter(|acks| !acks.is_empty()) {
                        let worker = Arc::clone(&self.shared.worker);
                        self.tasks.spawn(retry_acks(worker, acks, error.clone()));
                    }
                }
                (asked, runs)
            }
        };
        if let Some(asked) = asked {
            self.prefetch.received(asked);
            let received = runs.iter().map(|run| run.messages.len()).sum();
            self.polls.on_response(asked, received, Instant::now());
        }
        for run in &runs {
            self.prefetch
                .run_started(run.usage(), run.lease.is_ordered(), run.lease.hints);
        }
        if !runs.is_empty() {
            let settled = Arc::clone(&self.shared).process(runs, self.prefetch.stall_timeout());
            self.tasks.spawn(async { settled.await.map(|()| Event::Settled) });
        }
    }

    fn start_requests(&mut self) {
        self.start_acks();
        self.start_polls();
        self.start_report();
    }

    fn start_report(&mut self) {
        let worker = &self.shared.worker;
        let polls_have_ended = self.polls.count() == 0 && *self.shared.phase.borrow() > Phase::Running;
        if polls_have_ended && self.report == Report::Idle && !worker.lost_receives.is_empty() {
            self.report = Report::InFlight;
            self.tasks.spawn(report_lost_receives(Arc::clone(worker)));
        }
    }

    /// Whether a second long poll would gain nothing.
    fn needs_one_poll(&self) -> bool {
        !self.prefetch.is_divisible() || self.polls.has_backlog() && self.prefetch.is_on()
    }

    fn start_acks(&mut self) {
        // A receive with acks cannot wait for messages, so it is of use only under a backlog.
        let go_alone = self.prefetch.is_divisible() && !self.polls.has_backlog();
        let limit = if go_alone {
            PROMPT_REQUESTS_MAX
        } else {
            REQUESTS_MAX
        };
        while self.requests < limit && !self.acks.is_empty() {
            let acks = self.next_acks();
            // Results need a request of their own, for which the receive would wait.
            let receives = self.needs_one_poll() || !go_alone && !acks.iter().any(Ack::has_results);
            let asked = if receives { self.reserve(1) } else { None };
            let node = acks[0].lease.node.filter(|_| go_alone);
            let worker = Arc::clone(&self.shared.worker);
            let one_per_group = self.prefetch.wants_one_per_group();
            self.requests += 1;
            self.tasks
                .spawn(send_acks(worker, node, acks, asked, one_per_group));
        }
    }

    fn start_polls(&mut self) {
        let mut limit = if self.needs_one_poll() {
            1
        } else {
            self.polls.limit(self.prefetch.spare_handlers(), Instant::now())
        };
        if self.has_lost_receive {
            limit = (self.polls.count() + 1).clamp(limit, limit + REQUESTS_MAX);
        }
        for missing in (1..=limit.saturating_sub(self.polls.count())).rev() {
            let parts = if self.polls.has_backlog() { 1 } else { missing };
            let Some(asked) = self.reserve(parts) else { break };
            let offset = self.polls.open();
            let one_per_group = self.prefetch.wants_one_per_group();
            self.has_lost_receive = false;
            self.tasks
                .spawn(long_poll(Arc::clone(&self.shared), offset, asked, one_per_group));
        }
    }

    fn reserve(&mut self, parts: usize) -> Option<usize> {
        if *self.shared.phase.borrow() > Phase::Running || self.tasks.len() >= TASKS_MAX {
            return None;
        }
        self.prefetch.reserve(parts)
    }

    fn next_acks(&mut self) -> Vec<Ack> {
        let mut receipts = 0;
        let count = match self.shared.worker.queue.kind {
            Kind::Lane => self.acks.len().min(LANE_BATCH_MAX),
            Kind::Message => {
                let fits = |ack: &&Ack| {
                    receipts += ack.messages.len();
                    receipts <= BATCH_MAX
                };
                self.acks.iter().take_while(fits).count().max(1)
            }
        };
        self.acks.drain(..count).collect()
    }
}

async fn long_poll(
    shared: Arc<Shared>,
    offset: usize,
    asked: usize,
    one_per_group: bool,
) -> Result<Event, LanewayError> {
    let (worker, started) = (&shared.worker, Instant::now());
    let stopped = async {
        shared.reaches(Phase::Stopping).await;
        sleep_until(started + POLL_GRACE).await;
    };
    let was_retried = AtomicBool::new(false);
    let receive = |client, wait: Duration| {
        was_retried.store(wait.is_zero(), SeqCst);
        worker.receive(client, asked, one_per_group, &[], wait)
    };
    let cluster = &worker.queue.cluster;
    let node = cluster.choose_after_current(offset);
    let mut runs = tokio::select! {
        biased;
        received = cluster.long_poll_at(node, LONG_POLL, None, receive) => received?.0,
        // A response may be on its way, so the receive counts as lost.
        () = stopped => Vec::new(),
    };
    let was_retried = was_retried.load(SeqCst);
    for run in &mut runs {
        run.lease.node = (!was_retried).then_some(node);
    }
    Ok(Event::Polled {
        offset,
        asked,
        runs,
        was_retried,
    })
}

/// Only a receive can carry the report. What it gets is given back, because the worker is stopping.
async fn report_lost_receives(worker: Arc<Worker>) -> Result<Event, LanewayError> {
    let worker = &worker;
    let receive = |client| worker.receive(client, 1, false, &[], Duration::ZERO);
    let deadline = Some(Instant::now() + REPORT_RETRIES);
    let report = Box::pin(worker.queue.cluster.retry(None, deadline, receive));
    let Ok(Ok((runs, _))) = timeout(REPORT_TIMEOUT, report).await else {
        let queue = &worker.queue.name;
        tracing::warn!(%queue, "cannot report lost receives; any messages of theirs return when their leases end");
        return Ok(Event::Reported(None));
    };
    Ok(Event::Reported(Some(runs)))
}

/// Makes the first attempt, with a receive if messages are `asked` for.
async fn send_acks(
    worker: Arc<Worker>,
    node: Option<usize>,
    mut acks: Vec<Ack>,
    asked: Option<usize>,
    one_per_group: bool,
) -> Result<Event, LanewayError> {
    let cluster = &worker.queue.cluster;
    let (worker, sent) = (&worker, &acks);
    let request = |client: Client| async move {
        match asked {
            Some(count) => {
                worker
                    .receive(client, count, one_per_group, sent, Duration::ZERO)
                    .await
            }
            None => Ok((Vec::new(), worker.ack(client, sent).await?)),
        }
    };
    let (runs, error) = match cluster.attempt(cluster.choose(node), request).await {
        Ok((runs, verdicts)) => (runs, drop_decided(&mut acks, verdicts).err()),
        Err(error) => (Vec::new(), Some(error)),
    };
    let undecided = error.map(|error| (acks, error));
    Ok(Event::Acked {
        asked,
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
    // Acks that made a receive too large are split when they go alone.
    let failed = Some(error).filter(|error| !error.is_too_large());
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
