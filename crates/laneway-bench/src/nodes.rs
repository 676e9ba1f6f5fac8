//! What more nodes give, and what losing one costs.

use std::time::Duration;

use anyhow::Result;
use laneway_rig::Signal;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::library::Library;
use crate::resources::HEADER;
use crate::table::spread;
use crate::workload::{Sample, Workload};

const FAILOVER_PUSH_EVERY: Duration = Duration::from_millis(2);

/// One machine cannot show more throughput, but the busiest node bounds it.
pub(crate) async fn capacity(args: &Args) -> Result<String> {
    let busiest = async |nodes: u16| {
        let (cluster, client) = Cluster::dev(&args.binary, nodes, Some(2 * nodes)).await?;
        let cycle = Workload::Cycle {
            queues: 1,
            rate: None,
        };
        let http = cycle.run(&cluster, &client, args.window()).await?;
        let library = cycle.run(&cluster, &Library::new(client)?, args.window()).await?;
        anyhow::Ok([http, library])
    };
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push((busiest(3).await?, busiest(9).await?));
    }
    let mut table = HEADER.to_owned();
    for (side, client) in ["over HTTP", "through the library"].into_iter().enumerate() {
        let ratios = |cost: fn(&Sample) -> f64| {
            let ratios = rounds
                .iter()
                .map(|(three, nine)| cost(&three[side]) / cost(&nine[side]));
            spread(&ratios.collect::<Vec<_>>())
        };
        let (cpu, written) = (
            ratios(|sample| sample.busiest_cpu_us),
            ratios(|sample| sample.busiest_written_bytes),
        );
        table += &format!("| capacity of 9 nodes over 3 {client}, by CPU | {cpu} |\n");
        table += &format!("| the same, by bytes written | {written} |\n");
    }
    Ok(table)
}

pub(crate) async fn failover(args: &Args) -> Result<String> {
    let mut table = HEADER.to_owned();
    for (fault, signal) in [("is killed", Signal::KILL), ("hangs", Signal::STOP)] {
        let mut seconds = Vec::new();
        for _ in 0..args.rounds {
            seconds.push(slowest_push(args, signal).await?.as_secs_f64());
        }
        table += &format!(
            "| slowest push after a leader {fault}, in seconds | {} |\n",
            spread(&seconds)
        );
    }
    Ok(table)
}

/// Pushes on a schedule through nodes 1 and 2, and signals node 3 after a second.
async fn slowest_push(args: &Args, signal: Signal) -> Result<Duration> {
    let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
    client.create("failover").await?;
    let (mut due, mut pushes) = (Instant::now(), JoinSet::new());
    let mut fault_at = Some(due + Duration::from_secs(1));
    let end = due + Duration::from_secs(1) + args.window();
    while due < end {
        sleep_until(due).await;
        if fault_at.take_if(|at| *at <= due).is_some() {
            cluster.signal(3, signal)?;
        }
        let (client, node) = (client.clone(), pushes.len() % 2);
        pushes.spawn(async move {
            client
                .push(node, "failover", 1, due)
                .await
                .map(|()| due.elapsed())
        });
        due += FAILOVER_PUSH_EVERY;
    }
    let latencies = pushes.join_all().await;
    if signal == Signal::STOP {
        cluster.signal(3, Signal::CONT)?;
    }
    latencies
        .into_iter()
        .try_fold(Duration::ZERO, |slowest, latency| Ok(slowest.max(latency?)))
}
