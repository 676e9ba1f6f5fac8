//! The queue in trouble: its sender, its workers, and the check that each accepted job ended.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use laneway_client::wire::workflows::JobState;
use laneway_client::{Client, Cluster, Failure, JobQuery, NamedJob, NewMessage};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{Options, POLL};
use crate::harness::wait_for;
use crate::stats::say;

const QUEUE: &str = "reports";
const SENDS_AT_ONCE: usize = 200;
const WORKERS: usize = 4;
const DAY: Duration = Duration::from_secs(86_400);

/// The size of a job's arguments, and of an error.
const TEXT_BYTES: usize = 200;

/// A listing has no results, so about this many are read one by one.
const RESULTS_READ: usize = 200;

/// Jobs are known by their number, which is their first argument and their result.
#[derive(Default)]
struct Ledger {
    /// By the job's id.
    accepted: BTreeMap<String, usize>,
    refused: BTreeSet<usize>,
    failed: BTreeSet<usize>,
    succeeded: BTreeSet<usize>,
    failed_attempts: usize,
    is_fixed: bool,
}

impl Ledger {
    fn handle(&mut self, number: usize) -> Result<usize, Failure> {
        if self.is_fixed {
            self.succeeded.insert(number);
            return Ok(number);
        }
        self.failed.insert(number);
        self.failed_attempts += 1;
        Err(Failure::from(format!("{number:x<TEXT_BYTES$}").as_str()))
    }
}

pub(super) struct Backlog {
    cluster: Cluster,
    job: NamedJob<(usize, String), usize>,
    handlers: usize,
    is_short: bool,
    ledger: Arc<Mutex<Ledger>>,
}

impl Backlog {
    pub(super) fn new(cluster: Cluster, options: &Options) -> Self {
        let mut job = cluster.message_queue(QUEUE).job("render");
        if let Some(attempts) = options.attempts {
            job = job.max_attempts(attempts);
        }
        Self {
            job,
            handlers: options.handlers.into(),
            is_short: options.short,
            cluster,
            ledger: Arc::default(),
        }
    }

    pub(super) fn accepted(&self) -> usize {
        self.ledger.lock().accepted.len()
    }

    pub(super) fn refused(&self) -> usize {
        self.ledger.lock().refused.len()
    }

    pub(super) fn failures(&self) -> usize {
        self.ledger.lock().failed_attempts
    }

    pub(super) fn successes(&self) -> usize {
        self.ledger.lock().succeeded.len()
    }

    pub(super) fn fix_workers(&self) {
        self.ledger.lock().is_fixed = true;
    }

    /// Sends jobs until `phase` ends, and then waits for the sends in progress.
    pub(super) async fn send_during(&self, phase: impl Future<Output = Result<()>>) -> Result<()> {
        // The first send creates the queue.
        self.send(0).await?;
        let is_over = Cell::new(false);
        let sending = async {
            for first in (1..).step_by(SENDS_AT_ONCE).take_while(|_| !is_over.get()) {
                let refused = self.refused();
                try_join_all((first..first + SENDS_AT_ONCE).map(|number| self.send(number))).await?;
                if self.refused() > refused {
                    sleep(POLL).await;
                }
            }
            Ok(())
        };
        tokio::try_join!(sending, async { phase.await.map(|()| is_over.set(true)) }).map(drop)
    }

    async fn send(&self, number: usize) -> Result<()> {
        // A time to live more than triples the memory of a waiting job.
        let options = |job: NewMessage| if self.is_short { job.ttl(DAY) } else { job };
        let sent = self
            .job
            .send_with(&(number, "x".repeat(TEXT_BYTES)), options)
            .await;
        let mut ledger = self.ledger.lock();
        match sent {
            Ok(job) => {
                let earlier = ledger.accepted.insert(job.id().to_owned(), number);
                ensure!(earlier.is_none(), "two jobs have the id {}", job.id());
            }
            Err(error) if error.code() != "limit_reached" => bail!("cannot send job {number}: {error}"),
            // A kill interrupted an earlier try, so the job may or may not exist.
            Err(error) if error.outcome_unknown() => {}
            Err(error) => {
                if ledger.refused.is_empty() {
                    say(format_args!("the first refusal: {error}"));
                }
                ledger.refused.insert(number);
            }
        }
        Ok(())
    }

    pub(super) async fn work_during(&self, phases: impl Future<Output = Result<()>>) -> Result<()> {
        let workers = (0..WORKERS).map(|_| {
            let ledger = Arc::clone(&self.ledger);
            let worker = self
                .cluster
                .message_queue(QUEUE)
                .worker()
                .concurrency(self.handlers);
            let worker = worker.job(&self.job, move |_, (number, _)| {
                ready(ledger.lock().handle(number))
            });
            worker.run(pending())
        });
        tokio::select! {
            outcome = phases => outcome,
            ended = try_join_all(workers) => bail!("a worker ended: {ended:?}"),
        }
    }

    pub(super) async fn is_empty(&self) -> Result<bool> {
        Ok(self.depth(QUEUE).await? == Some(0))
    }

    pub(super) async fn has_dead_letters(&self) -> Result<bool> {
        Ok(self.depth(&format!("{QUEUE}-dead")).await? > Some(0))
    }

    /// `None` while a partition has no leader.
    async fn depth(&self, queue: &str) -> Result<Option<u64>> {
        let describe = |client: Client| async move { client.message_queue(queue).describe().await };
        let counts = self.cluster.request(describe).await?.approximate;
        Ok(counts.map(|counts| counts.visible + counts.in_flight + counts.delayed))
    }

    /// Every accepted job has a result, or has failed in a handler and is a dead letter. No refused job ran.
    pub(super) async fn verify(&self) -> Result<()> {
        let states = self.list_ended_jobs().await?;
        let results = self.check_ledger(&states)?;
        let dead = states
            .values()
            .filter(|state| **state == JobState::Failed)
            .count();
        let are_stored = async || Ok(self.depth(&format!("{QUEUE}-dead")).await? == Some(dead as u64));
        wait_for(&format!("{dead} dead letters"), are_stored).await?;
        for (id, number) in results.iter().step_by(results.len() / RESULTS_READ + 1) {
            let result: usize = self.cluster.job(id).result().await?;
            ensure!(result == *number, "job {number} ({id}) has the result {result}");
        }
        say(format_args!(
            "PASS every accepted job ended: {} results, {dead} dead letters",
            results.len()
        ));
        Ok(())
    }

    /// Returns the ids and numbers of the jobs that succeeded.
    fn check_ledger(&self, states: &BTreeMap<String, JobState>) -> Result<Vec<(String, usize)>> {
        let ledger = self.ledger.lock();
        let mut results = Vec::new();
        for (id, number) in &ledger.accepted {
            match states
                .get(id)
                .with_context(|| format!("job {number} ({id}) has vanished"))?
            {
                JobState::Succeeded if ledger.succeeded.contains(number) => {
                    results.push((id.clone(), *number))
                }
                JobState::Failed if ledger.failed.contains(number) && !ledger.succeeded.contains(number) => {}
                state => bail!("job {number} ({id}) is {state:?}, which is not what its handler did"),
            }
        }
        for number in ledger.failed.union(&ledger.succeeded) {
            ensure!(
                !ledger.refused.contains(number),
                "job {number} was refused, and ran"
            );
        }
        Ok(results)
    }

    /// The state of each job, by its id. Fails if one has not ended.
    async fn list_ended_jobs(&self) -> Result<BTreeMap<String, JobState>> {
        let mut states = BTreeMap::new();
        let mut query = JobQuery::default();
        query.queue = Some(QUEUE.to_owned());
        loop {
            let current = &query;
            let list = |client: Client| async move { client.jobs(current, 100).await };
            let page = self.cluster.request(list).await?;
            for job in page.jobs {
                let has_ended = job.state == JobState::Succeeded || job.has_dead_letter;
                ensure!(has_ended, "a job has neither a result nor a dead letter: {job:?}");
                states.insert(job.id, job.state);
            }
            query.cursor = page.next_cursor;
            if query.cursor.is_none() {
                return Ok(states);
            }
        }
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} jobs accepted, {} refused, {} failed attempts, {} succeeded",
            self.accepted(),
            self.refused(),
            self.failures(),
            self.successes()
        )
    }
}
