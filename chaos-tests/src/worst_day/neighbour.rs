//! Another application on the same cluster. Its jobs, keys and locks must get no error.

use std::cell::Cell;
use std::future::{pending, ready};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use laneway_client::{Cluster, Expiry, NamedJob};
use tokio::time::{sleep, timeout};

use super::STALL_MAX;
use crate::stats::say;

const NAME: &str = "neighbour";
const PAUSE: Duration = Duration::from_secs(1);

/// Over ten minutes, because a full node has a reserve for keys that expire sooner.
const TTL: Duration = Duration::from_secs(3600);

pub(super) struct Neighbour {
    cluster: Cluster,
    job: NamedJob<usize, usize>,
    is_ending: Cell<bool>,
}

impl Neighbour {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            job: cluster.message_queue(NAME).job("double"),
            cluster,
            is_ending: Cell::new(false),
        }
    }

    /// An error of the neighbour does not end `day`, so that one run shows the faults of both.
    pub(super) async fn work_during(&self, day: impl Future<Output = Result<()>>) -> Result<()> {
        let worker = self.cluster.message_queue(NAME).worker();
        let worker = worker.job(&self.job, |_, number| ready(Ok(2 * number)));
        let work = async {
            // Its queue exists before the trouble starts.
            self.run_job(0).await?;
            let day = async {
                let outcome = day.await;
                self.is_ending.set(true);
                outcome
            };
            let (outcome, jobs, keys, locks) = tokio::join!(
                day,
                self.count_errors("jobs", Self::run_job),
                self.count_errors("keys", Self::write_key),
                self.count_errors("locks", Self::take_lock),
            );
            outcome?;
            ensure!(jobs + keys + locks == 0, "the neighbour got errors");
            Ok(())
        };
        tokio::select! {
            outcome = Box::pin(work) => outcome,
            ended = Box::pin(worker.run(pending())) => bail!("the neighbour's worker ended: {ended:?}"),
        }
    }

    async fn count_errors(&self, what: &str, call: impl AsyncFn(&Self, usize) -> Result<()>) -> usize {
        let mut calls = 0;
        let mut errors = 0;
        while !self.is_ending.get() {
            calls += 1;
            if let Err(error) = call(self, calls).await {
                if errors == 0 {
                    say(format_args!(
                        "the first error of the neighbour's {what}: {error:#}"
                    ));
                }
                errors += 1;
            }
            sleep(PAUSE).await;
        }
        let verdict = if errors == 0 { "PASS" } else { "FAIL" };
        say(format_args!(
            "{verdict} {errors} of the neighbour's {calls} {what} got an error"
        ));
        errors
    }

    async fn run_job(&self, number: usize) -> Result<()> {
        let job = self.job.send(&number).await?;
        let result = timeout(STALL_MAX, job.result())
            .await
            .context("the job does not end")??;
        ensure!(result == 2 * number, "job {number} has the result {result}");
        Ok(())
    }

    /// Each key is new, because a full node still lets a key be overwritten.
    async fn write_key(&self, number: usize) -> Result<()> {
        let kv = self.cluster.kv(NAME);
        let key = number.to_string();
        let put = || kv.put(&key, &number, Expiry::Ttl(TTL), None);
        let written = match put().await {
            // The library leaves it to the caller to repeat a write that a kill has interrupted.
            Err(error) if error.outcome_unknown() => put().await?,
            written => written?,
        };
        let found = kv.get::<usize>(&key).await?.map(|entry| entry.value);
        ensure!(found == Some(number), "key {key} is {found:?} after {written:?}");
        Ok(())
    }

    async fn take_lock(&self, number: usize) -> Result<()> {
        let lock = self.cluster.lock(&format!("{NAME}-{number}"));
        let permit = lock.acquire(TTL).await?.context("a new lock is taken")?;
        ensure!(permit.release().await?, "lock {number} was lost");
        Ok(())
    }
}
