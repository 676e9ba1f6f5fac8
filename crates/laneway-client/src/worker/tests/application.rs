//! The application under test: its jobs, and a supervisor that restarts its worker.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{Notify, watch};
use tokio::time::{advance, sleep, timeout};

use super::broker::{self, Broker, State, TICK, with_broker};
use super::network::{Fault, URL};
use super::seconds;
use crate::{Client, Cluster, Concurrency, Failure, Job, JobWorker, Worker};

/// How a job's first complete run ends. Later runs return, unless the job crashes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Action {
    #[default]
    Return,
    Fail,
    Panic,
    RetryAfter,
    Postpone,
    Sleep,
    DeadLetter,
    Hang,
    Block,
    Crash,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Limit {
    #[default]
    Queue,
    Sent(u32),
    DeclaredOne,
}

/// One job to send.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    pub(super) action: Action,
    pub(super) sent_at: Duration,
    pub(super) takes: Duration,
    /// Its handler first waits until this job has ended.
    pub(super) child: Option<usize>,
    pub(super) limit: Limit,
    pub(super) has_group: bool,
    pub(super) is_unique: bool,
    /// The worker knows it only after a deploy.
    pub(super) is_new: bool,
    pub(super) has_progress: bool,
    pub(super) has_result: bool,
    pub(super) has_memos: bool,
}

impl Plan {
    pub(super) fn name(&self) -> &'static str {
        match (self.is_new, self.limit) {
            (false, Limit::DeclaredOne) => "once",
            (false, _) => "job",
            (true, Limit::DeclaredOne) => "new-once",
            (true, _) => "new-job",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Fault(Fault, Duration),
    /// A fault that lasts until the end of the next one.
    Begin(Fault),
    Deploy,
    Kill,
    Cancel(usize),
    Concurrency(usize),
}

pub(super) struct Scenario {
    pub(super) jobs: Vec<Plan>,
    /// Each follows the end of the one before, after its pause.
    pub(super) events: Vec<(Duration, Event)>,
    pub(super) concurrency: usize,
    pub(super) configure: fn(Worker) -> Worker,
    pub(super) add_middleware: fn(Cluster) -> Cluster,
    pub(super) backoff_seconds_max: u64,
}

struct Process {
    concurrency: Concurrency,
    is_stopping: watch::Sender<bool>,
    killed: Notify,
}

impl Scenario {
    pub(super) fn new(jobs: impl IntoIterator<Item = Plan>) -> Self {
        Self {
            jobs: jobs.into_iter().collect(),
            events: Vec::new(),
            concurrency: 8,
            configure: |worker| worker,
            add_middleware: |cluster| cluster,
            backoff_seconds_max: 3600,
        }
    }

    pub(super) fn after(mut self, pause_seconds: u64, event: Event) -> Self {
        self.events.push((seconds(pause_seconds), event));
        self
    }

    /// Runs until all jobs have ended, and panics if a rule was broken.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    pub(super) async fn run(self) -> Broker {
        with_broker(|broker| {
            broker.jobs = self.jobs.iter().copied().map(broker::Job::send).collect();
            broker.backoff_seconds_max = self.backoff_seconds_max;
        });
        let process = Arc::new(Process {
            concurrency: Concurrency::new(self.concurrency),
            is_stopping: watch::Sender::new(false),
            killed: Notify::new(),
        });
        let drained = async {
            let is_over = |job: &broker::Job| job.has_ended() && job.history.running == 0;
            while !with_broker(|broker| broker.jobs.iter().all(is_over)) {
                sleep(TICK).await;
                with_broker(Broker::tick);
            }
        };
        let events = async {
            for (pause, event) in &self.events {
                sleep(*pause).await;
                process.apply(*event).await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            _ = timeout(seconds(3 * 3600), drained) => {}
            () = events => {}
            () = Box::pin(self.supervise(&process)) => {}
        }
        let mut broker = with_broker(std::mem::take);
        broker.jobs.iter_mut().for_each(broker::Job::check_end);
        broker
    }

    async fn supervise(&self, process: &Arc<Process>) {
        let mut is_deployed = false;
        loop {
            let mut is_stopping = process.is_stopping.subscribe();
            let stop = is_stopping.wait_for(|is_stopping| *is_stopping).map(drop);
            tokio::select! {
                biased;
                () = process.killed.notified() => {
                    // A response may have arrived in the instant of the crash.
                    sleep(TICK).await;
                    with_broker(|broker| broker.jobs.iter_mut().for_each(|job| job.on_abandon(false)));
                }
                result = self.worker(process, is_deployed).run(stop) => result.unwrap(),
            }
            sleep(seconds(1)).await;
            is_deployed |= process.is_stopping.send_replace(false);
            with_broker(|broker| broker.running_max = 0);
        }
    }

    fn worker(&self, process: &Arc<Process>, is_deployed: bool) -> JobWorker {
        let client = Client::new(URL).unwrap();
        // A client that knows its broker to be a single node sends no probes.
        client.connections.on_broker_response(false);
        let queue = (self.add_middleware)(Cluster::new([client]).unwrap()).message_queue("q");
        let worker = (self.configure)(queue.worker().adjustable_concurrency(&process.concurrency));
        let process = Arc::clone(process);
        let handler = move |job, index| Arc::clone(&process).handle(job, index);
        let worker = worker
            .job(&queue.job("job"), handler.clone())
            .job(&queue.job("once").max_attempts(1), handler.clone());
        if !is_deployed {
            return worker;
        }
        worker
            .job(&queue.job("new-job"), handler.clone())
            .job(&queue.job("new-once").max_attempts(1), handler)
    }
}

impl Process {
    async fn apply(&self, event: Event) {
        let interrupt = |is_stop| {
            with_broker(|broker| {
                broker
                    .jobs
                    .iter_mut()
                    .for_each(|job| job.on_interruption(is_stop))
            })
        };
        match event {
            Event::Begin(fault) => with_broker(|broker| broker.fault = Some(fault)),
            Event::Fault(fault, length) => {
                with_broker(|broker| broker.fault = Some(fault));
                sleep(length).await;
                if fault == Fault::NoQuorum && length > seconds(10) {
                    interrupt(false);
                }
                with_broker(|broker| broker.fault = None);
                // Short faults in a row would add up to an outage.
                sleep(seconds(8)).await;
            }
            Event::Deploy => {
                interrupt(true);
                self.is_stopping.send_replace(true);
                drop(
                    self.is_stopping
                        .subscribe()
                        .wait_for(|is_stopping| !is_stopping)
                        .await,
                );
            }
            Event::Kill => self.kill(Duration::ZERO),
            Event::Cancel(index) => with_broker(|broker| {
                if !broker.jobs[index].has_ended() {
                    broker.jobs[index].state = State::Cancelled;
                }
            }),
            Event::Concurrency(handlers) => self.concurrency.set(handlers).unwrap(),
        }
    }

    fn kill(&self, isolation: Duration) {
        with_broker(|broker| {
            for job in &mut broker.jobs {
                job.on_crash(isolation);
            }
        });
        self.killed.notify_waiters();
    }

    async fn handle(self: Arc<Self>, job: Job, index: usize) -> Result<Option<u8>, Failure> {
        let (plan, returns) = with_broker(|broker| {
            broker.jobs[index].on_start(job.message().id() == index.to_string());
            let running = broker.jobs.iter().map(|job| job.history.running).sum();
            broker.running_max = broker.running_max.max(running);
            (broker.jobs[index].plan, broker.jobs[index].history.returns)
        });
        let _running = Running(index);
        while plan
            .child
            .is_some_and(|child| !with_broker(|broker| broker.jobs[child].has_ended()))
        {
            sleep(TICK).await;
        }
        for percent in [50, 100] {
            if plan.has_memos {
                let call = async {
                    with_broker(|broker| broker.jobs[index].on_call(percent));
                    job.emit(&percent).await?;
                    sleep(plan.takes / 2).await;
                    Ok::<_, Failure>(percent)
                };
                let value = job.memo(&percent.to_string(), call).await?;
                job.emit(&(value + 1)).await?;
            } else if !plan.takes.is_zero() {
                sleep(plan.takes / 2).await;
            }
            if plan.has_progress {
                job.progress(&percent)?;
            }
        }
        let action = if returns == 0 || plan.action == Action::Crash {
            plan.action
        } else {
            Action::Return
        };
        with_broker(|broker| broker.jobs[index].on_return(action));
        match action {
            Action::Return => {}
            // The clock moves, and no other task runs.
            Action::Block => drop(advance(seconds(9)).now_or_never()),
            Action::Fail => return Err(Failure::Error("failed".to_owned())),
            Action::Panic => std::panic::resume_unwind(Box::new(())),
            Action::RetryAfter => return Err(Failure::RetryAfter(seconds(9))),
            Action::Postpone => return Err(Failure::Postpone(seconds(2))),
            Action::Sleep => return Err(Failure::Sleep(seconds(20))),
            Action::DeadLetter => return Err(Failure::DeadLetter("hopeless".to_owned())),
            Action::Hang => pending().await,
            Action::Crash => {
                self.kill(with_broker(|broker| broker.jobs[index].isolation()));
                pending().await
            }
        }
        Ok(plan.has_result.then_some(1))
    }
}

/// Counts a handler until its future is dropped.
struct Running(usize);

impl Drop for Running {
    fn drop(&mut self) {
        with_broker(|broker| broker.jobs.get_mut(self.0).map(|job| job.history.running -= 1));
    }
}
