//! A queue's worst day, through the Rust library: its workers are away until it is refused, then fail every
//! job, and are then fixed. A node is killed in each phase, and no operator helps.

mod backlog;
mod neighbour;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use clap::{Args, value_parser};
use laneway_client::{Client, Cluster};
use tokio::time::sleep;

use self::backlog::Backlog;
use self::neighbour::Neighbour;
use crate::cluster::nodes::Nodes;
use crate::cluster::{READY_MAX, replicas};
use crate::recorder::Recorder;
use crate::server::Settings;
use crate::stats::say;

const DOWNTIME: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(250);

/// The queue is full once it hardly grows for this long. The broker packs waiting jobs within this time,
/// which makes room for more.
const FULL_WINDOW: Duration = Duration::from_secs(12);

/// Deliveries have stopped once few fail for this long, which outlasts the leases that a kill has lost.
const STOPPED_WINDOW: Duration = Duration::from_secs(35);

/// The growth in a window that still counts as level. A full queue takes and delivers a few jobs.
const TRICKLE: usize = 100;

/// A phase fails if it gains no more than a trickle for this long, which outlasts a lease and a backoff.
const STALL_MAX: Duration = Duration::from_secs(360);

#[derive(Debug, Args)]
pub struct Options {
    /// Each node's `memory_bytes_max`, in MiB. The backlog and the run's length grow with it.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(4..=1024))]
    memory_mib: u32,
    /// The attempts of a job. With the library's default, the first dead letter comes after eight minutes.
    #[arg(long, value_parser = value_parser!(u32).range(2..=10))]
    attempts: Option<u32>,
    /// The handlers of each of the four workers. The default is the library's.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=1_000))]
    handlers: u16,
    /// Fill the queue with fewer, larger jobs, wait for nothing to level off, and kill only the first leader.
    #[arg(long)]
    short: bool,
}

/// Runs in the empty folder `dir`. Any violation is an error.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> Result<()> {
    let mut nodes = Nodes::new(dir, binary, 3, Settings::Default)?;
    for node in nodes.all() {
        let limit = format!("{}MiB", options.memory_mib);
        nodes.set_environment(node, vec![("LANEWAY_MEMORY_BYTES_MAX".to_owned(), limit)])?;
    }
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    let neighbour = Neighbour::new(connect(&nodes)?);
    let backlog = Backlog::new(connect(&nodes)?, options);
    let day = Box::pin(run_phases(&mut nodes, &backlog, options.short));
    let outcome = Box::pin(neighbour.work_during(day)).await;

    let (error_count, errors) = nodes.bad_log_lines(5);
    for line in errors {
        say(format_args!("LOG {line}"));
    }
    outcome?;
    ensure!(error_count == 0, "the nodes logged {error_count} error(s)");
    let digests = Recorder::create(&dir.join("digests.jsonl"))?;
    replicas::converge(&nodes, &digests).await.map_err(Error::msg)?;
    say(format_args!("PASS the replicas agree"));
    nodes.kill(&nodes.all())
}

fn connect(nodes: &Nodes) -> Result<Cluster> {
    let addresses = nodes.addresses();
    let clients = addresses
        .iter()
        .map(|node| Client::new(&format!("http://{}", node.authority)));
    Ok(Cluster::new(clients.collect::<Result<Vec<_>, _>>()?)?)
}

async fn run_phases(nodes: &mut Nodes, backlog: &Backlog, is_short: bool) -> Result<()> {
    let started = Instant::now();
    let report = |phase: &str| say(format_args!("{:.0?}: {phase}: {backlog}", started.elapsed()));
    let away = async {
        let is_refused = async || Ok(backlog.refused() > 0);
        progress_until("a refusal", || backlog.accepted(), is_refused).await?;
        report("the queue is refused");
        restart_leader(nodes, "0").await?;
        if !is_short {
            level_off(FULL_WINDOW, || backlog.accepted()).await;
        }
        Ok(())
    };
    Box::pin(backlog.send_during(away)).await?;

    let working = async {
        report("the workers return, and fail every job");
        let has_failed = async || Ok(backlog.failures() > 0);
        progress_until("a delivery", || backlog.failures(), has_failed).await?;
        if !is_short {
            restart_leader(nodes, "1").await?;
        }
        let has_dead_letters = async || backlog.has_dead_letters().await;
        progress_until("a dead letter", || backlog.failures(), has_dead_letters).await?;
        // Dead letters may make room for more failures, and some jobs must be left for the last phase.
        let have_many_failed = async || Ok(is_short || backlog.failures() > backlog.accepted() / 2);
        tokio::select! {
            () = level_off(STOPPED_WINDOW, || backlog.failures()) => {}
            failed = progress_until("failures", || backlog.failures(), have_many_failed) => failed?,
        }

        report("the workers are fixed");
        backlog.fix_workers();
        let has_resumed = async || Ok(backlog.successes() > TRICKLE);
        progress_until("deliveries to resume", || backlog.successes(), has_resumed).await?;
        if !is_short {
            restart_leader(nodes, "catalog").await?;
        }
        progress_until(
            "an empty queue",
            || backlog.successes(),
            async || backlog.is_empty().await,
        )
        .await?;
        report("the queue is empty");
        backlog.verify().await
    };
    let outcome = Box::pin(backlog.work_during(working)).await;
    outcome.with_context(|| backlog.to_string())
}

async fn restart_leader(nodes: &mut Nodes, group: &str) -> Result<()> {
    let leader = nodes.leader_of(group, READY_MAX).await?;
    nodes.kill(&[leader])?;
    say(format_args!(
        "killed node {leader}, the leader of partition {group}"
    ));
    sleep(DOWNTIME).await;
    nodes.start(leader)?;
    nodes.ready(leader, READY_MAX).await.map(drop)
}

async fn level_off(window: Duration, count: impl Fn() -> usize) {
    loop {
        let before = count();
        sleep(window).await;
        if count() <= before + TRICKLE {
            return;
        }
    }
}

/// Waits for as long as `count` keeps growing, so that a slow machine only takes longer.
async fn progress_until(
    what: &str,
    count: impl Fn() -> usize,
    is_reached: impl AsyncFn() -> Result<bool>,
) -> Result<()> {
    let mut last_count = count();
    let mut last_progress = Instant::now();
    while !is_reached().await? {
        if count() > last_count + TRICKLE {
            last_count = count();
            last_progress = Instant::now();
        }
        ensure!(
            last_progress.elapsed() < STALL_MAX,
            "stalled for {STALL_MAX:?} while waiting for {what}"
        );
        sleep(POLL).await;
    }
    Ok(())
}
