//! Counts the round trips between nodes from a send to its handler, through each library.
//!
//! A round trip is made so long that CPU and disk time hardly count.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, value_parser};

use super::agent::{Client, Libraries};
use super::ledger::Job;
use super::load::Load;
use super::{start_nodes, urls};
use crate::cluster::nodes::Nodes;
use crate::harness::wait_for;
use crate::host::Hosts;
use crate::relay::Weather;
use crate::stats::say;

const ROUND_TRIP: Duration = Duration::from_millis(200);
const CLIENTS: [Client; 3] = [Client::Python, Client::TypeScript, Client::Rust];

/// A leader overlaps its entries according to the commit times of the last 20 s, which must all be slow.
const WARM_UP_SECONDS: u32 = 20;

/// What to measure.
#[derive(Debug, Args)]
pub struct Options {
    /// The measured time of each row.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Messages a second through each library.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// The handlers of each worker.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1000))]
    concurrency: u32,
    #[command(flatten)]
    libraries: Libraries,
}

/// Runs in the empty folder `dir`, and prints a table.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> Result<()> {
    let mut table = String::from(
        "| Round trips: median (90th percentile) | Python | TypeScript | Rust |\n| --- | --- | --- | --- |",
    );
    for (addresses, title) in [(3, "three addresses"), (1, "one address")] {
        // A new cluster has no leases of the workers that were killed.
        let dir = dir.join(addresses.to_string());
        std::fs::create_dir(&dir)?;
        let nodes = start_distant_nodes(binary, &dir).await?;
        let urls = Vec::from_iter(urls(&nodes).split(',').take(addresses)).join(",");
        for (kind, flag) in [("jobs", None), ("lanes", Some("--lanes"))] {
            let cells = measure(options, &urls, flag, &dir).await?;
            table += &format!("\n| {kind}, {title} | {} |", cells.join(" | "));
        }
    }
    say(format_args!("{table}"));
    Ok(())
}

async fn start_distant_nodes(binary: &Path, dir: &Path) -> Result<Nodes> {
    let nodes = start_nodes(binary, Hosts::Loopback, true, dir).await?;
    for node in nodes.all() {
        let leads = async || Ok(!nodes.led_by(node).await.is_empty());
        wait_for(&format!("node {node} to lead"), leads).await?;
    }
    let weather = Weather {
        delay: (ROUND_TRIP / 2, ROUND_TRIP / 2),
        ..Weather::default()
    };
    nodes.relays()?.set(|_, _| Some(weather));
    Ok(nodes)
}

/// Returns a cell for each library. They run at once, each on its own queue.
async fn measure(options: &Options, urls: &str, flag: Option<&str>, dir: &Path) -> Result<Vec<String>> {
    let mut load = Load::default();
    for client in CLIENTS {
        load.add(client, options.rate, dir, |role| {
            let mut command = options.libraries.command(client, urls)?;
            command.args([role, "--concurrency", &options.concurrency.to_string()]);
            command.args(flag);
            Ok(command)
        })?;
    }
    load.warm_up().await?;
    let jobs_in = |seconds: u32| (seconds * options.rate) as usize * CLIENTS.len();
    let total = jobs_in(WARM_UP_SECONDS + options.seconds);
    load.ledger.lock().jobs_max = total;
    load.wait_for_jobs(total).await?;
    let have_run = async || Ok(load.ledger.lock().jobs.iter().all(Job::has_run));
    wait_for("every handler", have_run).await?;
    let ledger = load.ledger.lock();
    let cell = |client: Client| -> Result<String> {
        let jobs = ledger.jobs[jobs_in(WARM_UP_SECONDS)..].iter();
        let mut waits = Vec::from_iter(jobs.filter(|job| job.client == client).map(|job| job.starts[0]));
        waits.sort();
        let percentile = |percent: usize| {
            let wait = waits.get(waits.len() * percent / 100);
            wait.map(|wait| wait.div_duration_f64(ROUND_TRIP))
                .context("nothing was measured")
        };
        Ok(format!("{:.1} ({:.1})", percentile(50)?, percentile(90)?))
    };
    CLIENTS.into_iter().map(cell).collect()
}
