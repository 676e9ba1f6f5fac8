//! The cost of a push that shares its log entry and its sync with no other.

use anyhow::Result;

use crate::Args;
use crate::cluster::Cluster;
use crate::workload::{Workload, median};

const LONE_PUSH: Workload = Workload::Push {
    batch: 1,
    in_flight: 1,
};

pub(crate) async fn run(args: &Args) -> Result<String> {
    let mut table = String::from(
        "| Nodes | Time per push | CPU of all nodes | Context switches |\n| --- | --- | --- | --- |\n",
    );
    for nodes in [1, 3] {
        let (cluster, client) = Cluster::dev(&args.binary, nodes, None).await?;
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let sample = LONE_PUSH.run(&cluster, &client, args.window()).await?;
            rounds.push([1e6 / sample.per_second, sample.cpu_us, sample.context_switches]);
        }
        let [time, cpu, switches] = [0, 1, 2].map(|at| median(rounds.iter().map(|round| round[at])));
        table += &format!("| {nodes} | {time:.0} µs | {cpu:.0} µs | {switches:.1} |\n");
    }
    Ok(table)
}
