//! Checks workflows of 50 jobs and a join on three nodes, while leaders, workers and creators are killed and
//! every partition is split.
//!
//! A killed client is one that drops its connection or abandons its lease, which is all that the broker can
//! see of a kill.

mod ledger;
mod worker;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::ledger::{JOIN, Ledger, PAGER, PARTS};
use crate::harness::client::Client;
use crate::harness::queue::Queue;
use crate::harness::{self, Goal, Scenario, items, more, wait_for};
use crate::server::Settings;
use crate::stats::say;

/// Each has one workflow in progress, so that every fault hits some.
const CREATORS: usize = 20;
const WORKERS_PER_QUEUE: usize = 4;

type Run = harness::Run<Workflows>;

/// How long a run is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// More are created until the faults are over.
    workflows_min: usize,
    kills: u32,
}

impl Size {
    pub const FULL: Self = Self {
        workflows_min: 200,
        kills: 5,
    };
    pub const SMOKE: Self = Self {
        workflows_min: 30,
        kills: 2,
    };
}

#[derive(Debug, Default)]
struct Workflows {
    size: Size,
    begun: Cell<usize>,
    acks: Cell<usize>,
    abandoned: Cell<usize>,
    repeated_acks: Cell<usize>,
    killed_creators: Cell<usize>,
    killed_pagers: Cell<usize>,
}

impl Scenario for Workflows {
    async fn work(run: &Run) -> Result<()> {
        let parts = Queue::create(run, "parts", json!({})).await?;
        let joins = Queue::create(run, "joins", json!({})).await?;
        let ledger = RefCell::new(Ledger::default());
        // A join takes several requests, so the last ones of a batch would lose their leases.
        let queues = [(&parts.path, 10), (&joins.path, 1)].repeat(WORKERS_PER_QUEUE);
        let workers = queues
            .into_iter()
            .map(|(path, batch)| worker::work(run, path, batch, &ledger));
        let workers = try_join_all(workers);
        let creators = async {
            let ids = try_join_all((0..CREATORS).map(|_| create_until_end(run, &ledger))).await?;
            tokio::try_join!(parts.await_empty(), joins.await_empty())?;
            anyhow::Ok(ids.concat())
        };
        let ids = tokio::select! {
            ids = Box::pin(creators) => ids?,
            Err(error) = workers => return Err(error),
        };
        let listed = list(&mut run.client(), "/v1/workflows", "workflows").await?;
        let listed_ids: BTreeSet<_> = listed.iter().filter_map(|flow| flow["id"].as_str()).collect();
        ensure!(
            listed.len() == ids.len() && ids.iter().all(|id| listed_ids.contains(id.as_str())),
            "{} workflows were created, but the list has {} with {} ids",
            ids.len(),
            listed.len(),
            listed_ids.len()
        );
        let counts = &run.counts;
        say(format_args!(
            "PASS {} workflows of {PARTS} jobs and a join ended with the right results, and no step started twice or early, \
             despite {} abandoned leases, {} repeated acks, {} killed creators and {} killed jobs that add pages",
            ids.len(),
            counts.abandoned.get(),
            counts.repeated_acks.get(),
            counts.killed_creators.get(),
            counts.killed_pagers.get(),
        ));
        Ok(())
    }

    fn kills(&self) -> u32 {
        self.size.kills
    }

    fn goals(&self, kills: u32) -> Vec<Goal<'_>> {
        let phases = kills as usize + 1;
        let share = self.size.workflows_min * phases / (self.size.kills as usize + 1);
        vec![
            ("workflows", &self.begun, share),
            more("acks", &self.acks, 100),
            ("abandoned leases", &self.abandoned, phases),
            more("repeated acks", &self.repeated_acks, 1),
            ("killed creators", &self.killed_creators, phases),
            ("killed jobs that add pages", &self.killed_pagers, phases),
        ]
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults of the nodes.
pub async fn run(size: Size, binary: &Path, settings: Settings, seed: u64, dir: &Path) -> Result<()> {
    let scenario = Workflows {
        size,
        ..Workflows::default()
    };
    harness::run_with(scenario, binary, None, settings, seed, dir).await
}

/// Returns the ids of its workflows, which have all ended and been checked.
async fn create_until_end(run: &Run, ledger: &RefCell<Ledger>) -> Result<Vec<String>> {
    let (mut client, mut ids) = (run.client(), Vec::new());
    loop {
        sleep(Duration::from_millis(rand::random_range(0..1000))).await;
        if run.is_ending.get() {
            return Ok(ids);
        }
        let flow = run.counts.begun.replace(run.counts.begun.get() + 1) as u64;
        let id = create(run, &mut client, flow).await?;
        let checked = check(&mut client, flow, &id, ledger).await;
        checked.with_context(|| format!("workflow {flow} ({id})"))?;
        ids.push(id);
    }
}

/// Whether the workflow starts with one job that adds the parts.
fn is_paged(flow: u64) -> bool {
    flow.is_multiple_of(4)
}

fn job(queue: &str, flow: u64, number: u64) -> Value {
    json!({"queue": queue, "body": json!([flow, number]).to_string()})
}

async fn create(run: &Run, client: &mut Client, flow: u64) -> Result<String> {
    let numbers = if is_paged(flow) {
        PAGER..PAGER + 1
    } else {
        0..PARTS
    };
    let parts: Vec<_> = numbers.map(|number| job("parts", flow, number)).collect();
    let request = json!({"key": format!("flow-{flow}"), "steps": [
        {"name": "parts", "jobs": parts},
        {"name": "join", "after": ["parts"], "jobs": [job("joins", flow, JOIN)]},
        {"name": "alert", "after": ["parts", "join"], "when": "failed", "jobs": [{"queue": "joins", "body": "alert"}]},
    ]});
    if flow.is_multiple_of(3) {
        let (mut doomed, lifetime) = (run.client(), Duration::from_micros(rand::random_range(0..5000)));
        match timeout(lifetime, doomed.try_post("/v1/workflows", &request)).await {
            Ok(outcome) => drop(outcome?),
            Err(_) => run.counts.killed_creators.update(|count| count + 1),
        }
    }
    let created = client.post("/v1/workflows", &request).await?;
    let id = created["id"].as_str();
    Ok(id.with_context(|| format!("no id in {created}"))?.to_owned())
}

/// Waits for the workflow's end, and compares its records with what the workers did.
async fn check(client: &mut Client, flow: u64, id: &str, ledger: &RefCell<Ledger>) -> Result<()> {
    let (path, mut workflow) = (format!("/v1/workflows/{id}?waitTime=2"), Value::Null);
    let has_ended = async || {
        workflow = client.get(&path).await?;
        Ok(workflow["state"] != "running")
    };
    let waited = wait_for("the end of a workflow", has_ended).await;
    waited.with_context(|| workflow.to_string())?;
    let parts = PARTS + u64::from(is_paged(flow));
    let expected = [("succeeded", parts), ("succeeded", 1), ("skipped", 1)];
    let is_right = expected.into_iter().enumerate().all(|(at, (state, count))| {
        let step = &workflow["steps"][at];
        step["state"] == state && step["counts"][state] == count
    });
    ensure!(workflow["state"] == "succeeded" && is_right, "it is {workflow}");
    let mut jobs = step_jobs(client, id, "parts").await?;
    jobs.extend(step_jobs(client, id, "join").await?);
    ledger.borrow().check_records(flow, &jobs)
}

async fn step_jobs(client: &mut Client, workflow: &str, step: &str) -> Result<Vec<Value>> {
    let path = format!("/v1/workflows/{workflow}/steps/{step}/jobs");
    list(client, &path, "jobs").await
}

/// The items of all pages. These are small, so that some listings span a fault.
pub(crate) async fn list(client: &mut Client, path: &str, field: &str) -> Result<Vec<Value>> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = client.get(&format!("{path}?limit=30{cursor}")).await?;
        all.extend_from_slice(items(&page[field]));
        match page["nextCursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(all),
        }
    }
}
