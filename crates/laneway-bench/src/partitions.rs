//! What more partitions cost. Both clusters of a pair stay up for all rounds, and take the load in turn.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use futures_util::future::{try_join, try_join_all};
use laneway_client::{Failure, Message};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::laneway::Laneway;
use crate::library::connect;
use crate::library_jobs::{Kind, LibraryJobs};
use crate::messages::MessageQueues;
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::{CYCLE, Workload};

const SENDERS: Workload = Workload::Push {
    batch: 1,
    in_flight: 48,
};
const AWAITED_JOBS: u32 = 20;
const BACKLOG_BATCH: usize = 10;
const DRAIN_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Another `laneway` binary, to compare the CPU of a send with. Without it, those rows are left out.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// The partition count that is compared with 4.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..=1_024))]
    partitions: u16,
    /// The backlog that one worker drains.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    messages: u32,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    let mut table = HEADER.to_owned();
    let few = Cluster::placed(&args.binary, 3, 4).await?;
    let name = format!(
        "most places that one of {} messages comes early",
        options.messages
    );
    table += &row(args, &name, async || places_early(&few.1, options.messages).await).await?;
    table += &job_rates(args, few, options.partitions).await?;
    if let Some(baseline) = &options.baseline {
        table += &send_costs(args, baseline).await?;
    }
    let (_cluster, http) = Cluster::placed(&args.binary, 4, 4).await?;
    let name = format!("ms that the latest of {AWAITED_JOBS} results takes to a node without its replica");
    table += &row(args, &name, async || result_delay_ms(&http).await).await?;
    Ok(table)
}

/// It also prints the row, so that a later failure does not lose it.
async fn row(args: &Args, name: &str, measure: impl AsyncFn() -> Result<f64>) -> Result<String> {
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push(Box::pin(measure()).await?);
    }
    let row = format!("| {name} | {} |\n", spread(&rounds));
    eprint!("{row}");
    Ok(row)
}

fn ratio(over: f64, under: f64) -> f64 {
    eprintln!("{over:.0} over {under:.0}");
    over / under
}

async fn job_rates(args: &Args, few: (Cluster, Laneway), partitions: u16) -> Result<String> {
    let many = Cluster::placed(&args.binary, 3, partitions).await?;
    let name = format!("jobs a second through the library, with {partitions} partitions over 4");
    let mut rows = String::new();
    for (name, kind) in [
        (&*name, Kind::Jobs),
        ("the same with three priorities", Kind::JobsWithPriorities),
    ] {
        let rate = async |(cluster, http): &(Cluster, Laneway)| {
            let jobs = LibraryJobs::new(http.clone(), kind)?;
            anyhow::Ok(CYCLE.run(cluster, &jobs, args.window()).await?.per_second)
        };
        rows += &row(args, name, async || {
            Ok(ratio(rate(&many).await?, rate(&few).await?))
        })
        .await?;
    }
    Ok(rows)
}

async fn send_costs(args: &Args, baseline: &Path) -> Result<String> {
    let (new, old) = try_join(
        Cluster::placed(&args.binary, 3, 32),
        Cluster::placed(baseline, 3, 32),
    )
    .await?;
    let name = "CPU of a send over HTTP, with 48 senders on 32 partitions, over the baseline's";
    let mut rows = String::new();
    for (name, uses_library) in [(name, false), ("the same through the library", true)] {
        let cost = async |(cluster, http): &(Cluster, Laneway)| {
            let sample = if uses_library {
                let library = LibraryJobs::new(http.clone(), Kind::Messages)?;
                SENDERS.run(cluster, &library, args.window()).await
            } else {
                SENDERS
                    .run(cluster, &MessageQueues(http.clone()), args.window())
                    .await
            };
            anyhow::Ok(sample?.cpu_us)
        };
        rows += &row(args, name, async || {
            Ok(ratio(cost(&new).await?, cost(&old).await?))
        })
        .await?;
    }
    Ok(rows)
}

/// Sends go out one request at a time, so that they have an order, and to each node in turn.
async fn places_early(http: &Laneway, messages: u32) -> Result<f64> {
    let queues = MessageQueues(http.clone());
    queues.create("backlog").await?;
    for (node, numbers) in Vec::from_iter(0..messages).chunks(BACKLOG_BATCH).enumerate() {
        let batch = Vec::from_iter(numbers.iter().map(|number| json!({"body": number.to_string()})));
        let body = json!({"messages": batch}).to_string();
        queues
            .post_items(node, "/v1/queues/backlog/messages", body)
            .await?;
    }
    let (sender, mut handled) = mpsc::unbounded_channel::<u32>();
    let handle = move |message: &Message| Ok::<_, Failure>(sender.send(message.data()?)?);
    let mut most = 0;
    let drained = async {
        for place in 0..messages {
            let Some(number) = handled.recv().await else {
                return;
            };
            most = number.saturating_sub(place).max(most);
        }
    };
    let worker = connect(http)?.message_queue("backlog").worker();
    let work = worker.run(move |message| std::future::ready(handle(&message)), drained);
    timeout(DRAIN_MAX, Box::pin(work))
        .await
        .context("the backlog does not drain")??;
    queues.delete("backlog").await?;
    Ok(most.into())
}

/// The longest time from the response to an ack until the result arrives.
async fn result_delay_ms(http: &Laneway) -> Result<f64> {
    MessageQueues(http.clone()).create("awaited").await?;
    let post = async |verb: &str, body: Value| {
        let path = format!("/v1/queues/awaited/{verb}");
        anyhow::Ok(serde_json::from_slice::<Value>(
            &http.call(0, "POST", &path, body.to_string()).await?,
        )?)
    };
    let mut delays = Vec::new();
    for number in 0..AWAITED_JOBS {
        let sent = post("messages", json!({"messages": [{"body": "x", "keep": 60}]})).await?;
        let id = sent["messages"][0]["jobId"].as_str().context("no job id")?;
        let node = node_without_replica(http, id).await?;
        let received = post("receive", json!({"waitTime": 20})).await?;
        let ack = json!({"receipts": [{"receipt": received["messages"][0]["receipt"], "result": 1}]});
        let ack = post("ack", ack);
        let acked = async move {
            // Jobs of different lengths meet every phase of a node that polls.
            sleep(Duration::from_millis(110) * (number + 1)).await;
            ack.await.map(|_| Instant::now())
        };
        let path = format!("/v1/jobs/{id}?waitTime=20");
        let arrived = async move {
            let job: Value = serde_json::from_slice(&http.get(node, &path).await?)?;
            ensure!(job["result"] == 1, "a job has no result: {job}");
            Ok(Instant::now())
        };
        delays.push(try_join(acked, arrived));
    }
    let times = try_join_all(delays).await?.into_iter();
    let delays = times.map(|(acked, arrived)| (arrived - acked).as_secs_f64() * 1e3);
    Ok(delays.fold(0.0, f64::max))
}

/// Its index among the addresses. A job's id ends with its slot.
async fn node_without_replica(http: &Laneway, job: &str) -> Result<usize> {
    let routing: Value = serde_json::from_slice(&http.get(0, "/v1/routing").await?)?;
    let slot = usize::try_from(u128::from_str_radix(job, 16)? % 1_024)?;
    let name = routing["slots"][slot].to_string();
    let placement = http.client(0)?.placement().await?;
    let partition = placement.partitions.iter().find(|it| it.partition == name);
    let voters = &partition.context("the job's partition is not listed")?.voters;
    let index = placement.nodes.iter().position(|it| !voters.contains(&it.node));
    index.context("every node has the job's partition")
}
