//! A backlog of jobs on one node: how many fit, the memory of each, and what their drain reads.

mod queue;
pub(crate) mod tenants;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::{ValueEnum, value_parser};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use self::queue::{JobQueue, Kind};
use super::{Node, print};
use crate::Args;
use crate::broker::Broker;
use crate::messages::MessageQueues;
use crate::records::PARTITION_BYTES;
use crate::resources::HEADER;
use crate::sizing::SETTLE;

/// Longer than a job waits before it is packed.
const PACK_WAIT: Duration = Duration::from_secs(12);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(180);

/// Jobs that are sent before the workers fail them.
const DEAD_WAVE: usize = 2_000;

const SMALL_SEGMENTS: &str = "--storage-wal-segment-bytes=4MiB";

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// What to measure. The parts run at the same time, each on a node of its own.
    #[arg(required = true)]
    parts: Vec<Part>,
    /// `capacity` stops at this many jobs, unless the node is full earlier.
    #[arg(long, default_value_t = 3_000_000, value_parser = value_parser!(u32).range(1_000..=100_000_000))]
    jobs_max: u32,
    /// The jobs of each other part.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1_000..=100_000_000))]
    jobs: u32,
    /// The jobs that each receive asks for.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=100))]
    receive: u32,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Fills the node with waiting jobs, kills it, starts it again, and finishes them all.
    Capacity,
    /// The memory of a waiting job.
    Waiting,
    /// The memory of a job that is due in one to two days.
    Delayed,
    /// The memory of a job that has failed ten times.
    Dead,
    /// The bytes read from files while jobs in backlog files are finished and packed.
    Reads,
}

pub(crate) async fn run(args: &Args, options: &Options) -> Result<String> {
    print(HEADER)?;
    let measure = async |part: &Part| {
        let result = match part {
            Part::Capacity => Box::pin(capacity(args, options)).await,
            Part::Waiting => Box::pin(memory(args, options, Kind::Waiting)).await,
            Part::Delayed => Box::pin(memory(args, options, Kind::Delayed)).await,
            Part::Dead => Box::pin(memory(args, options, Kind::Dead)).await,
            Part::Reads => Box::pin(reads(args, options)).await,
        };
        result.inspect_err(|error| eprintln!("{part:?} failed: {error:#}"))
    };
    let results = join_all(options.parts.iter().map(measure)).await;
    results.into_iter().collect::<Result<()>>()?;
    Ok(String::new())
}

async fn capacity(args: &Args, options: &Options) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(&args.binary, dir.path(), &[]).await?;
    let queue = JobQueue::create(&node, Kind::Waiting).await?;
    let mut started = Instant::now();
    let mut report = |node: &Node, phase: &str| {
        let seconds = std::mem::replace(&mut started, Instant::now())
            .elapsed()
            .as_secs_f64();
        let (usage, rejected) = (node.usage()?, node.rejections.take());
        let [now, peak] = [usage.rss_bytes >> 20, usage.rss_bytes_peak >> 20];
        print(&format!(
            "| {phase} | {seconds:.1} s, {rejected} requests rejected; {now} MiB resident, peak {peak} |"
        ))
    };
    let is_full = !queue.send_until_full(&node, options.jobs_max as usize).await?;
    let end = if is_full {
        "which fill the node"
    } else {
        "which all fit"
    };
    report(&node, &format!("send {} waiting jobs, {end}", queue.unfinished()))?;
    node.process.kill()?;
    node = Node::start(&args.binary, dir.path(), &[]).await?;
    report(&node, "start after SIGKILL")?;
    queue.drain(&node, options.receive).await?;
    report(&node, "finish every job with a result")
}

/// Adds the jobs in two halves. The second leaves out the buffers that any load makes the process allocate.
async fn memory(args: &Args, options: &Options, kind: Kind) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let node = Node::start(&args.binary, dir.path(), &[]).await?;
    let queue = JobQueue::create(&node, kind).await?;
    let sample = async || {
        anyhow::Ok([
            node.http.metric(PARTITION_BYTES).await?,
            node.usage()?.rss_bytes as f64,
        ])
    };
    let half = options.jobs as usize / 2;
    let add_half = async || {
        if kind == Kind::Dead {
            for first in (0..half).step_by(DEAD_WAVE) {
                queue.send(&node, DEAD_WAVE.min(half - first)).await?;
                queue.drain(&node, options.receive).await?;
            }
        } else {
            queue.send(&node, half).await?;
        }
        wait_until_packed(&node).await?;
        sample().await
    };
    let (empty, middle, end) = (sample().await?, add_half().await?, add_half().await?);
    let each = |from: [f64; 2], jobs: usize| {
        let [counted, resident] = [0, 1].map(|at| (end[at] - from[at]) / jobs as f64);
        format!("{counted:.0} counted, {resident:.0} resident")
    };
    let (all, second) = (each(empty, 2 * half), each(middle, half));
    print(&format!(
        "| bytes for each of {} {} jobs | {all}; in the second half {second} |",
        2 * half,
        kind.name()
    ))
}

async fn reads(args: &Args, options: &Options) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let short_wal = [SMALL_SEGMENTS, "--storage-wal-segments-max=2"];
    let mut node = Node::start(&args.binary, dir.path(), &short_wal).await?;
    let queue = JobQueue::create(&node, Kind::Waiting).await?;
    queue.send(&node, options.jobs as usize).await?;
    // Another queue's messages push the last jobs out of the WAL.
    let (others, path) = (
        MessageQueues(node.http.clone()),
        "/v1/queues/other/messages".to_owned(),
    );
    let large = || format!(r#"{{"body":"{}"}}"#, "x".repeat(100_000));
    others.create("other").await?;
    others.send_all(&[path], 90, 1, 1, large).await?;
    others.delete("other").await?;
    wait_until_packed(&node).await?;
    node.process.kill()?;
    // The drain has a WAL of the default size.
    node = Node::start(
        &args.binary,
        dir.path(),
        &[SMALL_SEGMENTS, "--storage-wal-segments-max=128"],
    )
    .await?;
    let before = read_bytes(&node)?;
    queue.drain(&node, options.receive).await?;
    wait_until_packed(&node).await?;
    let each = (read_bytes(&node)? - before) / u64::from(options.jobs);
    print(&format!(
        "| bytes read for each of {} old jobs, in receives of {} | {each} |",
        options.jobs, options.receive
    ))
}

/// What the process has read from files, also from the page cache.
fn read_bytes(node: &Node) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{}/io", node.process.id()))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    Ok(bytes.context("the kernel does not count reads")?.parse()?)
}

/// Waits until the counted memory has stopped falling.
async fn wait_until_packed(node: &Node) -> Result<()> {
    sleep(PACK_WAIT).await;
    let quiet = async {
        loop {
            let before = node.http.metric(PARTITION_BYTES).await?;
            sleep(SETTLE).await;
            if node.http.metric(PARTITION_BYTES).await? >= 0.95 * before {
                return Ok(());
            }
        }
    };
    tokio::time::timeout(QUIET_WAIT_MAX, quiet)
        .await
        .context("the node is still packing jobs")?
}
