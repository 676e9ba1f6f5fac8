//! Measures the longest time between two acknowledged pushes while a partition with many lanes is split.

use std::cell::Cell;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::{Args, value_parser};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::api::{PushBody, PushedItem};
use crate::cluster::READY_MAX;
use crate::cluster::nodes::Nodes;
use crate::http::{Call, Connection};
use crate::server::Settings;
use crate::stats::{millis, say};

const TARGET: Duration = Duration::from_secs(1);
const QUEUE: &str = "wide";
const BATCH: u32 = 1000;
/// Each measured push goes to this many lanes, so it needs both halves.
const PROBE_LANES: u32 = 32;
/// Measured before and after the split.
const MARGIN: Duration = Duration::from_secs(2);

/// The options of `chaos split-pause`.
#[derive(Debug, Args)]
pub struct Options {
    /// Lanes of the partition. Each has one message of 100 bytes with a transaction id.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=900_000))]
    lanes: u32,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(2..=7))]
    nodes: u16,
}

/// Runs in the empty folder `dir`. Returns whether the pause was under a second.
pub async fn run(options: &Options, binary: &Path, dir: &Path) -> anyhow::Result<bool> {
    let mut nodes = Nodes::new(dir, binary, options.nodes, Settings::Default)?;
    for node in nodes.all() {
        nodes.set_environment(node, vec![("LANEWAY_PARTITIONS".to_owned(), "1".to_owned())])?;
    }
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    let mut connection = Connection::new(nodes.options_mut(1)?.authority());
    // Registers a consumer group, so that every lane has a cursor.
    let pop = format!("/api/v1/pop/queue/{QUEUE}?wait=false");
    connection.call(Call::get(&pop, READY_MAX)).await?;
    for first in (0..options.lanes).step_by(BATCH as usize) {
        push(
            &mut connection,
            first..options.lanes.min(first + BATCH),
            Some("first"),
        )
        .await?;
    }

    let started = Instant::now();
    let before = longest_gap(&mut connection, || started.elapsed() > MARGIN).await?;
    let done = Cell::new(false);
    let (pause, ()) = tokio::try_join!(longest_gap(&mut connection, || done.get()), split(&nodes, &done))?;
    say(format_args!(
        "split of {} lanes on {} nodes: longest pause {:.0} ms (target {:.0}), {:.0} ms without a split; no push failed",
        options.lanes,
        options.nodes,
        millis(pause),
        millis(TARGET),
        millis(before)
    ));
    Ok(pause < TARGET)
}

async fn split(nodes: &Nodes, done: &Cell<bool>) -> anyhow::Result<()> {
    let response = nodes
        .post(1, "/admin/v1/cluster/growth", &json!({"partitions": 2}))
        .await?;
    ensure!(response.status == 200, "{}", response.brief());
    let started = Instant::now();
    while nodes.get::<Value>(1, "/api/v1/cluster/growth").await?["running"] == true {
        ensure!(started.elapsed() < READY_MAX, "the split does not end");
        sleep(Duration::from_millis(100)).await;
    }
    sleep(MARGIN).await;
    done.set(true);
    Ok(())
}

async fn longest_gap(connection: &mut Connection, is_over: impl Fn() -> bool) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    while !is_over() {
        let started = Instant::now();
        push(connection, 0..PROBE_LANES, None).await?;
        longest = longest.max(started.elapsed());
    }
    Ok(longest)
}

async fn push(
    connection: &mut Connection,
    lanes: Range<u32>,
    transaction_id: Option<&str>,
) -> anyhow::Result<()> {
    let (mut body, payload) = (PushBody::default(), json!("x".repeat(98)).to_string());
    for lane in lanes {
        body.item(QUEUE, &format!("lane-{lane}"), transaction_id, &payload);
    }
    let response = connection
        .call(Call::post("/api/v1/push", body.finish(), READY_MAX))
        .await?;
    let items = serde_json::from_slice::<Vec<PushedItem>>(&response.body);
    ensure!(
        items.is_ok_and(|items| items.iter().all(|item| item.offset.is_some())),
        "a push failed: {}",
        response.brief()
    );
    Ok(())
}
