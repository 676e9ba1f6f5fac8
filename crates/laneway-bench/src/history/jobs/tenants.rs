//! Many tenants in one queue: the time to list the largest, and what a paused one costs the others.
//!
//! The baseline is a second queue on the same node, with only the others' jobs and no pause. Resuming the
//! large tenant instead would leave its backlog on both sides, and so hide what that costs.

use anyhow::{Result, ensure};
use clap::value_parser;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::queue::{BATCH, CLIENTS, JobQueue};
use super::wait_until_packed;
use crate::Args;
use crate::history::{Node, print};
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::median;

const GROUPS: &str = "/v1/queues/tenants/groups";
const LARGE: &str = "large";
const LISTINGS: usize = 21;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The tenants, with the large one.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(3..=1_000_000))]
    tenants: u32,
    /// The waiting jobs, of which the large tenant has half. The baseline has a copy of the other half.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1_000..=100_000_000))]
    jobs: u32,
    /// The rounds on each queue, after one that warms up.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// The jobs that each receive asks for.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    receive: u32,
}

struct Round {
    jobs_per_second: f64,
    cpu_us_per_job: f64,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    let (half, others) = (options.jobs as usize / 2, options.tenants as usize - 1);
    ensure!(others <= half, "--jobs must be at least twice --tenants");
    let dir = tempfile::tempdir()?;
    let node = Node::start(&args.binary, dir.path(), &[]).await?;
    let queue = JobQueue::create_fair(&node, "tenants").await?;
    let baseline = JobQueue::create_fair(&node, "baseline").await?;
    // The large tenant is sent first, so it would have the first turn if its pause failed.
    send(&node, &[&queue], [(LARGE.to_owned(), half)].into_iter()).await?;
    let shares = (0..others).map(|at| (format!("tenant-{at}"), (half + at) / others));
    send(&node, &[&queue, &baseline], shares).await?;
    wait_until_packed(&node).await?;

    print(HEADER)?;
    let mut times = Vec::new();
    for _ in 0..LISTINGS {
        times.push(list_ms(&node, half).await?);
    }
    let worst = times.iter().copied().fold(0.0, f64::max);
    print(&format!(
        "| listing the largest of {} tenants with {} jobs | median {:.1} ms, worst {worst:.1} ms |",
        options.tenants,
        queue.unfinished(),
        median(times)
    ))?;

    let pause = json!({"groupId": LARGE}).to_string();
    node.http
        .call(0, "POST", &format!("{GROUPS}/pause"), pause)
        .await?;
    let mut pairs = Vec::new();
    for pair in 0..=options.pairs {
        let measure = |queue| Box::pin(round(args, options, &node, queue));
        // Each queue goes first in every other pair, which cancels a steady drift.
        pairs.push(if pair.is_multiple_of(2) {
            [measure(&queue).await?, measure(&baseline).await?]
        } else {
            let first = measure(&baseline).await?;
            [measure(&queue).await?, first]
        });
    }
    list_ms(&node, half).await?;
    Ok([
        row("the others' jobs a second", &pairs[1..], |it| it.jobs_per_second),
        row("the node's CPU µs for each", &pairs[1..], |it| it.cpu_us_per_job),
    ]
    .concat())
}

/// Sends each tenant's number of jobs to every queue.
async fn send(
    node: &Node,
    queues: &[&JobQueue],
    shares: impl Iterator<Item = (String, usize)>,
) -> Result<()> {
    let batches = shares.flat_map(|(tenant, jobs)| {
        (0..jobs)
            .step_by(BATCH)
            .map(move |first| (tenant.clone(), BATCH.min(jobs - first)))
    });
    let sends = stream::iter(batches).map(|(tenant, count)| async move {
        for queue in queues {
            queue.send_for(node, count, &tenant).await?;
        }
        anyhow::Ok(())
    });
    sends.buffer_unordered(CLIENTS).try_collect().await
}

/// Times the first page, which must begin with the large tenant and all its jobs.
async fn list_ms(node: &Node, jobs: usize) -> Result<f64> {
    let started = Instant::now();
    let page = node.http.get(0, &format!("{GROUPS}?limit=100")).await?;
    let ms = started.elapsed().as_secs_f64() * 1000.0;
    let page: Value = serde_json::from_slice(&page)?;
    let first = &page["groups"][0];
    ensure!(
        first["groupId"] == LARGE && first["waiting"] == jobs,
        "the list does not begin with {jobs} waiting jobs of {LARGE}: {first}"
    );
    Ok(ms)
}

/// Receives and acks for `--seconds` at most. All rounds together take up to half of the others' jobs.
async fn round(args: &Args, options: &Options, node: &Node, queue: &JobQueue) -> Result<Round> {
    let jobs_max = (options.jobs / 4 / (options.pairs + 1)) as usize;
    let request = json!({"maxMessages": options.receive, "visibilityTimeout": 60}).to_string();
    let (before, cpu_before, started) = (queue.unfinished(), node.usage()?.cpu_seconds, Instant::now());
    let done = || before - queue.unfinished();
    let worker = async |_| {
        while done() < jobs_max && started.elapsed() < args.window() {
            let jobs = queue.post(node, "receive", request.clone()).await?;
            for job in &jobs {
                ensure!(job.group_id.is_some(), "a job has no tenant");
                ensure!(
                    job.group_id.as_deref() != Some(LARGE),
                    "a job of the paused tenant was delivered"
                );
            }
            queue.settle(node, jobs).await?;
        }
        Ok(())
    };
    try_join_all((0..CLIENTS).map(&worker)).await?;
    ensure!(done() > 0, "a round finished no job");
    Ok(Round {
        jobs_per_second: done() as f64 / started.elapsed().as_secs_f64(),
        cpu_us_per_job: (node.usage()?.cpu_seconds - cpu_before) * 1e6 / done() as f64,
    })
}

/// Each side's median, and the spread of the pairs' ratios.
fn row(name: &str, pairs: &[[Round; 2]], figure: fn(&Round) -> f64) -> String {
    let [paused, baseline] = [0, 1].map(|side| median(pairs.iter().map(|pair| figure(&pair[side]))));
    let ratios = Vec::from_iter(pairs.iter().map(|pair| figure(&pair[0]) / figure(&pair[1])));
    format!(
        "| {name} | {paused:.0} beside the paused tenant, {baseline:.0} in a queue without it; ratio {} |\n",
        spread(&ratios)
    )
}
