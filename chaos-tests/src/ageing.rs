//! A shop lives through a year by the moved clock, with kills, a small WAL and the archive. All its data has
//! a retention, so whatever the nodes use must level off.

mod celery;
mod samples;
mod shop;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, value_parser};
use laneway_rig::{DevCluster, Signal};
use serde_json::json;

use self::celery::Celery;
use self::samples::Sample;
use crate::harness::client::Client;
use crate::harness::wait_for;
use crate::http::{Call, Connection};
use crate::stats::say;

const NODES: u64 = 3;

/// The clock moves this far at once, because each move waits up to a second for retention.
const STEP_DAYS: u32 = 5;

/// How often a node is killed and all are measured: three times in each quarter of the run.
const SAMPLES: u32 = 12;

/// In a shorter run, the second quarter still fills the retention and the WAL.
const JUDGED_DAYS_MIN: u32 = 180;

/// Kept responses expire in real time. By default they would pile up for a third of the run.
const CLUSTER_SETTINGS: &str = "limits.kept_answer_ms = 5000\n";

const NODE_SETTINGS: &str = "
storage.wal_segment_bytes = '1MiB'
storage.wal_segments_max = 2
storage.runs_in_memory_max = 500
storage.checkpoint_ms_max = 1000
archive.interval = '1s'
archive.base_every = '15d'
archive.retain = '15d'
";

#[derive(Debug, Args)]
pub struct Options {
    /// Days to live through. Below 180, growth is shown but not judged.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=36_000))]
    days: u32,
    /// Orders on each day. Each has a new lane.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000))]
    orders: u32,
    /// A Python with `laneway` and `celery`. Without it, `cargo xtask chaos ageing` installs one.
    #[arg(long, value_name = "PATH", default_value = "python3")]
    python: PathBuf,
}

/// Runs in the empty folder `dir`. Growth, and any lost message, is an error.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> Result<()> {
    let dir = &dir.canonicalize()?;
    let mut cluster = start(binary, dir)?;
    let urls: Vec<_> = cluster.nodes.values().map(|node| node.url.clone()).collect();
    let nodes: Vec<Arc<str>> = urls.iter().map(|url| url.replace("http://", "").into()).collect();
    let mut client = Client::new(&nodes);
    let mut celery = Celery::start(&options.python, &urls, dir)?;
    shop::open(&mut client).await?;
    samples::print_header();
    let steps = options.days.div_ceil(STEP_DAYS);
    let mut samples = Vec::new();
    for step in 0..steps {
        let day = step * STEP_DAYS;
        let days = STEP_DAYS.min(options.days - day);
        let orders = day * options.orders..(day + days) * options.orders;
        let live = async {
            celery.send()?;
            shop::sell(&mut client, orders.clone()).await?;
            celery.check()?;
            // The kill comes while the shop's messages are stored and not yet consumed. It spares
            // node 1, so that no restart hides a leak.
            if (step + 1) * SAMPLES / steps > step * SAMPLES / steps {
                let sample = Sample::take(&mut cluster, &nodes, dir, samples.len() as u64 % 2 + 2).await?;
                sample.print(day + days);
                samples.push(sample);
            }
            shop::fulfil(&mut client, orders.clone()).await?;
            advance(&nodes[0], days).await?;
            shop::follow_up(&mut client, orders).await
        };
        Box::pin(live).await.with_context(|| format!("on day {day}"))?;
    }
    let archives = async || Ok(client.get("/api/v1/cluster/archive").await?["state"] == "ok");
    wait_for("a healthy archive", archives).await?;
    ensure!(!cluster.parent.log.text().contains("panicked"), "a node panicked");
    let restarts = cluster.parent.output.text().matches("(restarted").count();
    if restarts != nodes.len() + samples.len() {
        bail!("a node ended by itself:\n{}", cluster.parent.output.tail());
    }
    say(format_args!("PASS all work of {} days was done", options.days));
    if options.days < JUDGED_DAYS_MIN {
        say(format_args!(
            "growth is judged only from {JUDGED_DAYS_MIN} days on"
        ));
        return Ok(());
    }
    samples::judge(&samples)
}

/// Only `laneway dev` can move the clock, and it takes no settings. But a node reads its file at each start.
fn start(binary: &Path, dir: &Path) -> Result<DevCluster> {
    let data = dir.join("data");
    let mut cluster = DevCluster::start(Command::new(binary).arg("dev"), NODES, &data, &dir.join("log"))?;
    let archive = format!("archive.url = 'file://{}/archive'\n", dir.display());
    for node in 1..=NODES {
        cluster.signal(node, Signal::STOP)?;
    }
    let file = data.join("cluster.toml");
    fs::write(&file, CLUSTER_SETTINGS.to_owned() + &fs::read_to_string(&file)?)?;
    for node in 1..=NODES {
        let file = data.join(format!("node-{node}.toml"));
        fs::write(&file, fs::read_to_string(&file)? + NODE_SETTINGS + &archive)?;
        // The node may have a WAL segment of the default size already, which would last for most of the run.
        let folder = data.join(format!("node-{node}"));
        if folder.exists() {
            fs::rename(folder, dir.join(format!("discarded-{node}")))?;
        }
        cluster.signal(node, Signal::KILL)?;
        cluster.wait_for_start(node)?;
    }
    cluster.wait_until_ready()?;
    Ok(cluster)
}

/// It is sent only once, because a second request would move the clock again.
async fn advance(node: &Arc<str>, days: u32) -> Result<()> {
    let body = json!({"ms": u64::from(days) * 86_400_000}).to_string();
    let call = Call::post("/admin/v1/dev/advance", body, laneway_rig::WAIT_MAX);
    let response = Connection::new(Arc::clone(node)).call(call).await?;
    ensure!(
        response.status == 200,
        "cannot move the clock: {}",
        response.brief()
    );
    Ok(())
}
