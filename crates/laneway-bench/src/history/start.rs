//! The time of a start after some settled messages, and after ten times as many.
//!
//! A start also loads the replies that are kept for retries, which follow the last minute's traffic. So the
//! larger run pauses before its last tenth, and both starts have the same recent work behind them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use laneway_rig::WAIT_MAX;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{LANE_PREFIX, Node, QUEUE, print};
use crate::Args;
use crate::sizing::SETTLE;
use crate::workload::median;

/// Each push adds one message to each lane, so that every message is a run of its own in the WAL.
const LANES: usize = 1_000;
const PUSHES_PER_WAVE: usize = 10;

/// Longer than a partition keeps a reply.
const PAUSE: Duration = Duration::from_secs(61);

/// With these, a short run leaves nearly all history in backlog files, as years do with the defaults.
const SMALL_STORAGE: [&str; 4] = [
    "--storage-wal-segment-bytes=1MiB",
    "--storage-wal-segments-max=2",
    "--storage-runs-in-memory-max=1000",
    "--storage-checkpoint-ms-max=1000",
];

pub(crate) async fn run(args: &Args, messages: usize) -> Result<String> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(&args.binary, dir.path(), &SMALL_STORAGE).await?;
    print(
        "| Settled messages | Start after SIGKILL | Its CPU | After SIGTERM | Its CPU |\n| --- | --- | --- | --- | --- |",
    )?;
    let waves = messages.div_ceil(LANES * PUSHES_PER_WAVE);
    let mut rows = Vec::new();
    for range in [0..waves, waves..10 * waves] {
        let total = range.end * LANES * PUSHES_PER_WAVE;
        eprintln!("writing and settling {total} messages");
        for wave in range {
            if wave == 9 * waves {
                eprintln!("waiting {PAUSE:?}, so that only the last tenth is recent work");
                sleep(PAUSE).await;
            }
            for position in wave * PUSHES_PER_WAVE..(wave + 1) * PUSHES_PER_WAVE {
                node.push_all((0..LANES).map(|lane| [lane, position])).await?;
            }
            node.settle("billing", LANES * PUSHES_PER_WAVE, |_| Ok(()))
                .await?;
        }
        sleep(SETTLE).await;
        let mut row = Vec::new();
        for is_killed in [true, false] {
            let mut samples = Vec::new();
            for _ in 0..args.rounds {
                samples.push(restart(&mut node, &args.binary, dir.path(), is_killed).await?);
            }
            row.extend([0, 1].map(|at| median(samples.iter().map(|sample| sample[at]))));
        }
        let cells: Vec<_> = row.iter().map(|ms| format!("{ms:.0} ms")).collect();
        print(&format!("| {total} | {} |", cells.join(" | ")))?;
        rows.push(row);
    }
    let ratios: Vec<_> = rows[0]
        .iter()
        .zip(&rows[1])
        .map(|(few, many)| format!("{:.2}", many / few))
        .collect();
    Ok(format!("| ratio | {} |\n", ratios.join(" | ")))
}

/// The milliseconds, elapsed and of CPU, until the node is ready and has served one of its oldest messages.
async fn restart(node: &mut Node, binary: &Path, dir: &Path, is_killed: bool) -> Result<[f64; 2]> {
    if is_killed {
        node.process.kill()?;
    } else {
        node.process.stop(WAIT_MAX)?;
    }
    let started = Instant::now();
    *node = Node::start(binary, dir, &SMALL_STORAGE).await?;
    let ready = started.elapsed();
    let entry = json!({"queue": QUEUE, "partition": format!("{LANE_PREFIX}7"), "offset": 0, "maxBytes": 1});
    let response = node
        .http
        .call(
            0,
            "POST",
            "/api/v1/fetch",
            json!({"entries": [entry]}).to_string(),
        )
        .await?;
    let sample = [started.elapsed().as_secs_f64(), node.usage()?.cpu_seconds];
    eprintln!("ready in {ready:.0?}, read in {:.0?}", started.elapsed());
    let response: Value = serde_json::from_slice(&response)?;
    ensure!(
        response["entries"][0]["records"][0]["payload"] == json!([7, 0]),
        "the oldest message is wrong: {response}"
    );
    Ok(sample.map(|seconds| seconds * 1e3))
}
