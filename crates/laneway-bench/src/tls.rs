//! What TLS costs: two clusters, with and without TLS on all ports, take turns under one load.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use laneway_client::wire::{AckStatus, PushStatus};
use laneway_client::{Ack, Client, Pop, Push};
use tokio::task::JoinSet;

use crate::Args;
use crate::cluster::Cluster;
use crate::workload::median;

const WORKERS: usize = 24;
const PAYLOAD_BYTES: usize = 256;

pub(crate) async fn run(args: &Args, batch: u32) -> Result<String> {
    let sides = [
        Cluster::initialized(&args.binary, false).await?,
        Cluster::initialized(&args.binary, true).await?,
    ];
    // A warm-up, which is not reported.
    for side in &sides {
        measure(side, batch, args.window()).await?;
    }
    let mut table = String::from(
        "| Round | Plain, messages/s | CPU µs per message | TLS, messages/s | CPU µs per message |\n\
         | --- | --- | --- | --- | --- |\n",
    );
    let mut costs = Vec::new();
    for round in 1..=args.rounds {
        let mut figures = [(0.0, 0.0); 2];
        for side in if round % 2 == 1 { [0, 1] } else { [1, 0] } {
            figures[side] = measure(&sides[side], batch, args.window()).await?;
        }
        let [(plain, plain_cpu), (tls, tls_cpu)] = figures;
        table += &format!("| {round} | {plain:.0} | {plain_cpu:.1} | {tls:.0} | {tls_cpu:.1} |\n");
        costs.push((1.0 - tls / plain) * 100.0);
    }
    costs.sort_by(f64::total_cmp);
    let (best, worst, median) = (costs[0], costs[costs.len() - 1], median(costs));
    Ok(format!(
        "{table}\nWith batches of {batch}, TLS costs a median {median:.1} % of throughput ({best:.1} to {worst:.1}).\n"
    ))
}

/// Returns messages per second, and the nodes' CPU microseconds per message.
async fn measure(
    (cluster, clients): &(Cluster, Vec<Client>),
    batch: u32,
    window: Duration,
) -> Result<(f64, f64)> {
    let (started, cpu) = (Instant::now(), cluster.cpu_seconds()?);
    let workers: JoinSet<_> = (0..WORKERS)
        .zip(clients.iter().cycle())
        .map(|(lane, client)| cycle(client.clone(), lane.to_string(), batch, started + window))
        .collect();
    let messages = workers.join_all().await.into_iter().sum::<Result<usize>>()? as f64;
    let figures = (
        messages / started.elapsed().as_secs_f64(),
        (cluster.cpu_seconds()? - cpu) / messages * 1e6,
    );
    // Leaves no backlog to be written during the other cluster's turn.
    clients[0].delete_queue("bench").await?;
    Ok(figures)
}

/// Pushes, pops and acks on one lane. Returns the number of acked messages.
async fn cycle(client: Client, lane: String, batch: u32, until: Instant) -> Result<usize> {
    let pushes = vec![Push::new("bench", &"x".repeat(PAYLOAD_BYTES))?.lane(&lane); batch as usize];
    let pop = Pop {
        lane: Some(lane),
        batch: Some(batch),
        ..Pop::new("bench")
    };
    let mut acked = 0;
    while Instant::now() < until {
        let results = client.push(&pushes).await?;
        ensure!(
            results.iter().all(|result| result.status == PushStatus::Queued),
            "a push was rejected"
        );
        let Some(popped) = client.pop(&pop).await? else {
            continue;
        };
        let last = popped.messages.last().context("an empty batch")?;
        if client.ack(&[Ack::of(last, AckStatus::Completed)]).await?[0].success {
            acked += popped.messages.len();
        }
    }
    Ok(acked)
}
