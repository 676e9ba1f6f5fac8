//! Jobs sleep for a day and are woken at random moments, while leaders are killed and every partition is
//! split. Each must see its own value, and a sleep must use no attempt.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::harness::client::Client;
use crate::harness::queue::Queue;
use crate::harness::{self, Goal, POLL, Scenario, items, more, share, wait_for};
use crate::server::Settings;
use crate::stats::say;
use crate::workflows::list;

const WORKERS: usize = 4;
const WAKERS: usize = 32;
const BATCH: usize = 50;

/// It outlasts a failover, so that a worker can repeat its receive or sleep.
const VISIBILITY_SECONDS: u32 = 45;

type Run = harness::Run<Sleeping>;

#[derive(Debug, Default)]
struct Sleeping {
    jobs_min: usize,
    sent: Cell<usize>,
    has_sent_all: Cell<bool>,
    slept: Cell<usize>,
    woken: Cell<usize>,
}

impl Sleeping {
    /// So many jobs are asleep at every fault.
    fn asleep_min(&self) -> usize {
        if self.has_sent_all.get() {
            0
        } else {
            self.jobs_min / 5
        }
    }
}

/// Ids of jobs. A job's signal is its id.
#[derive(Default)]
struct Ledger {
    started: BTreeSet<String>,
    to_wake: Vec<String>,
    signalled: BTreeSet<String>,
}

impl Scenario for Sleeping {
    async fn work(run: &Run) -> Result<()> {
        let queue = Queue::create(run, "approvals", json!({})).await?;
        let ledger = RefCell::new(Ledger::default());
        let workers = try_join_all((0..WORKERS).map(|_| work(run, &queue.path, &ledger)));
        let wakers = try_join_all((0..WAKERS).map(|_| wake(run, &ledger)));
        let producer = async {
            send(run, &queue.path).await?;
            queue.await_empty().await
        };
        tokio::select! {
            outcome = Box::pin(producer) => outcome?,
            Err(error) = workers => return Err(error),
            Err(error) = wakers => return Err(error),
        }
        let jobs = list(&mut run.client(), "/v1/jobs", "jobs").await?;
        let sent = run.counts.sent.get();
        let signalled = ledger.borrow().signalled.len();
        ensure!(
            [jobs.len(), signalled] == [sent; 2],
            "{sent} jobs were sent, {} are listed and {signalled} saw their value",
            jobs.len()
        );
        let mut lost_leases = 0;
        for job in &jobs {
            let lost = items(&job["timeline"])
                .iter()
                .filter(|it| it["outcome"] == "leaseExpired")
                .count();
            ensure!(
                job["state"] == "succeeded" && job["attempts"] == 1 + lost,
                "{job}"
            );
            lost_leases += lost;
        }
        say(format_args!(
            "PASS {sent} jobs each saw their value, and {} sleeps used no attempt; {lost_leases} leases expired",
            run.counts.slept.get()
        ));
        Ok(())
    }

    fn goals(&self, kills: u32) -> Vec<Goal<'_>> {
        vec![
            ("jobs", &self.sent, share(self.jobs_min, kills + 1)),
            more("sleeps", &self.slept, BATCH),
            more("wakes", &self.woken, BATCH),
        ]
    }
}

async fn send(run: &Run, queue: &str) -> Result<()> {
    let counts = &run.counts;
    let mut client = run.client();
    while !run.is_ending.get() {
        let sent = counts.sent.get();
        if sent > counts.woken.get() + counts.asleep_min() + WORKERS * BATCH {
            sleep(POLL).await;
            continue;
        }
        let jobs =
            (sent..sent + BATCH).map(|n| json!({"body": "approve", "dedupId": n.to_string(), "keep": "1d"}));
        client.store(queue, &jobs.collect::<Vec<_>>()).await?;
        counts.sent.set(sent + BATCH);
    }
    counts.has_sent_all.set(true);
    Ok(())
}

async fn work(run: &Run, queue: &str, ledger: &RefCell<Ledger>) -> Result<()> {
    let options = json!({"maxMessages": BATCH, "waitTime": 2, "visibilityTimeout": VISIBILITY_SECONDS});
    let mut client = run.client();
    loop {
        let response = client.post_keyed(&format!("{queue}/receive"), &options).await?;
        let mut sleeps = Vec::new();
        let mut acks = Vec::new();
        for message in items(&response["messages"]) {
            let job = &message["job"];
            let id = job["id"]
                .as_str()
                .with_context(|| format!("{message} is no job"))?;
            let mut ledger = ledger.borrow_mut();
            if job["woken"] == true {
                ensure!(job["signal"] == id, "{message} has another job's value");
                ledger.signalled.insert(id.to_owned());
                acks.push(message["receipt"].clone());
            } else {
                ensure!(job["sleeps"].is_null(), "{message} woke without a value");
                if ledger.started.insert(id.to_owned()) {
                    ledger.to_wake.push(id.to_owned());
                }
                sleeps.push(json!({"receipt": message["receipt"], "delay": "1d"}));
            }
        }
        settle(&mut client, &format!("{queue}/sleep"), &sleeps).await?;
        run.counts.slept.update(|count| count + sleeps.len());
        settle(&mut client, &format!("{queue}/ack"), &acks).await?;
    }
}

/// Repeats the whole request until every receipt succeeds.
async fn settle(client: &mut Client, path: &str, receipts: &[Value]) -> Result<()> {
    if receipts.is_empty() {
        return Ok(());
    }
    let is_settled = async || {
        let response = client.post(path, &json!({"receipts": receipts})).await?;
        let error = items(&response["results"]).iter().find_map(|it| it.get("error"));
        ensure!(
            error.is_none_or(|error| error["retryable"] == true),
            "{path}: {error:?}"
        );
        Ok(error.is_none())
    };
    wait_for(path, is_settled).await
}

async fn wake(run: &Run, ledger: &RefCell<Ledger>) -> Result<()> {
    let mut client = run.client();
    loop {
        let waiting = ledger.borrow().to_wake.len();
        if waiting <= run.counts.asleep_min() {
            sleep(POLL).await;
            continue;
        }
        // The wake of the newest job races with its sleep.
        let at = if rand::random_ratio(1, 4) {
            waiting - 1
        } else {
            rand::random_range(0..waiting)
        };
        let id = ledger.borrow_mut().to_wake.swap_remove(at);
        client
            .post_keyed(&format!("/v1/jobs/{id}/wake"), &json!({"signal": id}))
            .await?;
        run.counts.woken.update(|count| count + 1);
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults.
pub async fn run(jobs_min: usize, binary: &Path, settings: Settings, seed: u64, dir: &Path) -> Result<()> {
    let scenario = Sleeping {
        jobs_min,
        ..Sleeping::default()
    };
    harness::run_with(scenario, binary, None, settings, seed, dir).await
}
