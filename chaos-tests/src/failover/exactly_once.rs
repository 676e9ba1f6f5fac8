//! Jobs that allow one attempt must each run once, although nodes are killed.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, value_parser};
use tokio::time::sleep;

use super::agent::{Client, Libraries};
use super::ledger::Target;
use super::load::Load;
use super::{Fault, conclude, start_nodes, urls};
use crate::cluster::READY_MAX;
use crate::cluster::nodes::Nodes;
use crate::host::Hosts;

/// The size of a run.
#[derive(Debug, Args)]
pub struct Options {
    /// Jobs of the three libraries together.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    jobs: u32,
    /// Node kills, which are spread evenly over the jobs.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..=10_000))]
    kills: u16,
    /// Jobs a second through each library.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u32).range(1..=1000))]
    rate: u32,
    #[command(flatten)]
    libraries: Libraries,
}

/// Runs in the empty folder `dir`, and fails unless every job ran once and succeeded.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> Result<()> {
    let mut nodes = start_nodes(binary, Hosts::Loopback, false, dir).await?;
    let mut load = Load::default();
    for client in [Client::Python, Client::TypeScript, Client::Rust] {
        load.add(client, options.rate, dir, |role| {
            let mut command = options.libraries.command(client, &urls(&nodes))?;
            command.args([role, "--one-attempt"]);
            Ok(command)
        })?;
    }
    let outcome = kill_nodes(options, &mut nodes, &mut load).await;
    conclude(outcome, &nodes, &load, Target::ExactlyOnce, dir)
}

async fn kill_nodes(options: &Options, nodes: &mut Nodes, load: &mut Load) -> Result<()> {
    load.warm_up().await?;
    load.ledger.lock().fault = Some(Fault::Kill);
    let first = load.ledger.lock().jobs.len();
    let share = |kills| first + options.jobs as usize * usize::from(kills) / usize::from(options.kills);
    for (kill, node) in (1..=options.kills).zip(nodes.all().into_iter().cycle()) {
        // Each kill falls in the middle of its share of the jobs, however slow the restarts are.
        load.ledger.lock().jobs_max = share(kill);
        load.wait_for_jobs(share(kill - 1).midpoint(share(kill))).await?;
        nodes.kill(&[node])?;
        load.ledger.lock().note(format!("kill {kill}: node {node}"));
        sleep(Duration::from_millis(rand::random_range(0..1500))).await;
        nodes.start(node)?;
        nodes.ready(node, READY_MAX).await?;
    }
    load.wait_for_jobs(share(options.kills)).await?;
    load.drain(nodes).await
}
