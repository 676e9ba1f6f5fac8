//! The cost of a push that shares its log entry and its sync with no other.

use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::laneway::Laneway;
use crate::workload::median;

const QUEUE: &str = "single";

pub(crate) async fn run(args: &Args) -> Result<String> {
    let mut table = String::from(
        "| Nodes | Time per push | CPU of all nodes | Context switches |\n| --- | --- | --- | --- |\n",
    );
    for nodes in [1, 3] {
        let (cluster, client) = Cluster::dev(&args.binary, nodes, None).await?;
        client.create(QUEUE).await?;
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            rounds.push(measure(&cluster, &client, args.window()).await?);
        }
        let [time, cpu, switches] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at])));
        table += &format!("| {nodes} | {time:.0} µs | {cpu:.0} µs | {switches:.1} |\n");
    }
    Ok(table)
}

/// Pushes to random lanes through the first node. Returns the time and CPU in µs, and the context switches, per push.
async fn measure(cluster: &Cluster, client: &Laneway, window: Duration) -> Result<[f64; 3]> {
    let (before, started, mut pushes) = (cluster.usage()?, Instant::now(), 0.0);
    while started.elapsed() < window {
        client.push(0, QUEUE, 1, Instant::now()).await?;
        pushes += 1.0;
    }
    let (elapsed, after) = (started.elapsed(), cluster.usage()?);
    let totals = [
        elapsed.as_secs_f64() * 1e6,
        (after.cpu_seconds - before.cpu_seconds) * 1e6,
        after.context_switches.saturating_sub(before.context_switches) as f64,
    ];
    Ok(totals.map(|total| total / pushes))
}
