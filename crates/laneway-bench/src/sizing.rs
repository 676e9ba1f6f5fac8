//! What a lane and a stored message cost each node that holds them.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::Args;
use crate::broker::Broker;
use crate::cluster::Cluster;
use crate::laneway::Laneway;

const CLIENTS: u32 = 8;
const PER_REQUEST: u32 = 100;

/// Enough to fill the caches, which would otherwise count as cost.
const WARM_UP_MESSAGES: u32 = 200_000;

/// Longer than the time between two checkpoints.
pub(crate) const SETTLE: Duration = Duration::from_secs(7);

/// The lane of each message, by its number.
type LaneOf = fn(u32) -> u32;

const BATCHED: LaneOf = |number| number / PER_REQUEST % 16;

const CASES: [(&str, u32, LaneOf); 3] = [
    ("message, pushed in batches of 100", 1_000_000, BATCHED),
    ("message, pushed alone to its lane", 400_000, |number| {
        number % PER_REQUEST
    }),
    ("lane with one message", 400_000, |number| number),
];

pub(crate) async fn run(args: &Args) -> Result<String> {
    let mut table = String::from(
        "| Per node and | Count | Resident bytes | Bytes written |\n| --- | --- | --- | --- |\n",
    );
    for (name, count, lane_of) in CASES {
        let (cluster, client) = Cluster::dev(&args.binary, 3, None).await?;
        let usage = || {
            let usage = cluster.usage()?;
            anyhow::Ok([usage.rss_bytes as f64, usage.written_bytes as f64])
        };
        warm_up(&client).await?;
        let before = usage()?;
        fill(&client, count, lane_of).await?;
        let after = usage()?;
        let [memory, written] = [0, 1].map(|at| (after[at] - before[at]) / 3.0 / f64::from(count));
        table += &format!("| {name} | {count} | {memory:.0} | {written:.0} |\n");
    }
    Ok(table)
}

pub(crate) async fn warm_up(client: &Laneway) -> Result<()> {
    client.create("sizing").await?;
    fill(client, WARM_UP_MESSAGES, BATCHED).await
}

async fn fill(client: &Laneway, count: u32, lane_of: LaneOf) -> Result<()> {
    let producer = |number: u32| async move {
        for request in (number..count / PER_REQUEST).step_by(CLIENTS as usize) {
            let lanes = (request * PER_REQUEST..(request + 1) * PER_REQUEST).map(lane_of);
            client
                .push_to(number as usize, "sizing", lanes, Instant::now())
                .await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CLIENTS).map(producer)).await?;
    sleep(SETTLE).await;
    Ok(())
}
