//! Orders jobs from the agents at a steady rate, and times what they report.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::agent::{Agent, Client};
use super::ledger::{Job, Ledger};
use crate::cluster::nodes::Nodes;
use crate::harness::{self, POLL, items, wait_for};

/// Longer than a send's retries, and than two leases.
const DRAIN_MAX: Duration = Duration::from_secs(75);

#[derive(Default)]
pub(super) struct Load {
    pub(super) ledger: Arc<Mutex<Ledger>>,
    clients: Vec<Client>,
    pacers: JoinSet<std::io::Result<()>>,
    agents: Vec<Agent>,
}

impl Load {
    /// Starts a worker and a sender, each from `command` with its role. `rate` is in jobs a second.
    pub(super) fn add(
        &mut self,
        client: Client,
        rate: u32,
        dir: &Path,
        command: impl Fn(&str) -> Result<Command>,
    ) -> Result<()> {
        for role in ["work", "send"] {
            let log = dir.join(format!("{client:?}-{role}.log").to_lowercase());
            let mut agent = Agent::spawn(&mut command(role)?, log)?;
            let output = BufReader::new(agent.child.stdout.take().context("no output")?);
            let ledger = Arc::clone(&self.ledger);
            std::thread::spawn(move || {
                for line in output.lines().map_while(Result::ok) {
                    ledger.lock().record(&line);
                }
            });
            if role == "send" {
                let mut input = agent.child.stdin.take().context("no input")?;
                // This job creates the queue, and shows when both agents are up.
                writeln!(input, "{}", self.ledger.lock().add(client))?;
                self.pacers
                    .spawn(pace(Arc::clone(&self.ledger), client, rate, input));
            }
            self.agents.push(agent);
        }
        self.clients.push(client);
        Ok(())
    }

    fn ensure_running(&mut self) -> Result<()> {
        for agent in &mut self.agents {
            if let Some(status) = agent.child.try_wait()? {
                bail!("an agent ended with {status}: see {}", agent.log.display());
            }
        }
        Ok(())
    }

    async fn wait_until(&mut self, what: &str, is_reached: impl Fn(&Ledger) -> bool) -> Result<()> {
        wait_for(what, async || {
            self.ensure_running().map(|()| is_reached(&self.ledger.lock()))
        })
        .await
    }

    /// Waits until `count` jobs were ordered, however long that takes at this rate.
    pub(super) async fn wait_for_jobs(&mut self, count: usize) -> Result<()> {
        while self.ledger.lock().jobs.len() < count {
            self.ensure_running()?;
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits for each client's first job.
    pub(super) async fn warm_up(&mut self) -> Result<()> {
        self.wait_until("the first jobs", |ledger| ledger.jobs.iter().all(Job::has_run))
            .await
    }

    /// Waits until each client has run a new job, so that a stall is not blamed on the next fault.
    pub(super) async fn catch_up(&mut self) -> Result<()> {
        let first = self.ledger.lock().jobs.len();
        for client in self.clients.clone() {
            let has_run = |job: &Job| job.client == client && job.has_run();
            let is_done =
                |ledger: &Ledger| !ledger.is_sending(client) || ledger.jobs[first..].iter().any(has_run);
            self.wait_until(&format!("{client:?} to catch up"), is_done)
                .await?;
        }
        Ok(())
    }

    /// Stops sending, and waits until every job has ended. A job with an open record could still run again.
    pub(super) async fn drain(&mut self, nodes: &Nodes) -> Result<()> {
        self.ledger.lock().jobs_max = 0;
        let deadline = Instant::now() + DRAIN_MAX;
        loop {
            sleep(Duration::from_secs(1)).await;
            self.ensure_running()?;
            let is_late = Instant::now() > deadline;
            let mut failed = list_jobs(nodes, &["waiting", "ready", "running"]).await?;
            if !failed.is_empty() && !is_late {
                continue;
            }
            failed.extend(list_jobs(nodes, &["failed", "cancelled"]).await?);
            let mut ledger = self.ledger.lock();
            for job in &mut ledger.jobs {
                job.failure = failed.remove(&job.id).or_else(|| job.failure.take());
            }
            if is_late || !ledger.jobs.iter().any(Job::is_missing) {
                return Ok(());
            }
        }
    }
}

async fn pace(
    ledger: Arc<Mutex<Ledger>>,
    client: Client,
    rate: u32,
    mut input: ChildStdin,
) -> std::io::Result<()> {
    let mut ticks = interval(Duration::from_secs(1) / rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let mut ledger = ledger.lock();
        if ledger.is_sending(client) {
            let line = format!("{}\n", ledger.add(client));
            drop(ledger);
            input.write_all(line.as_bytes())?;
        }
    }
}

/// The records of the jobs in these states, by id.
async fn list_jobs(nodes: &Nodes, states: &[&str]) -> Result<HashMap<String, String>> {
    let addresses = Vec::from_iter(nodes.addresses().into_iter().map(|node| node.authority));
    let mut client = harness::client::Client::new(&addresses);
    let mut records = HashMap::new();
    for state in states {
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let page = client
                .get(&format!("/v1/jobs?state={state}&limit=100{cursor}"))
                .await?;
            for job in items(&page["jobs"]) {
                records.insert(
                    job["id"].as_str().context("a job has no id")?.to_owned(),
                    job.to_string(),
                );
            }
            next = page["nextCursor"]
                .as_str()
                .map(|cursor| format!("&cursor={cursor}"));
        }
    }
    Ok(records)
}
