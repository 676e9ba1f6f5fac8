//! Millions of settled lanes on one node.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{LANE_PREFIX, Mark, Node, QUEUE, print, progress};
use crate::Args;
use crate::resources::HEADER;
use crate::sizing::SETTLE;
use crate::workload::median;

const GROUPS: [&str; 2] = ["billing", "shipping"];
/// Lanes that are written before the groups settle them.
const WAVE: usize = 2_000;
const PROBES: usize = 500;
/// Each of the four partitions may keep this few lanes awake.
const AWAKE_MAX: usize = 4 * 64;
/// Longer than a lane must be idle to become dormant.
const DORMANT_WAIT_MAX: Duration = Duration::from_secs(90);

pub(crate) async fn run(args: &Args, lanes: usize, reread: Option<&Path>) -> Result<String> {
    let dir = match reread {
        Some(dir) => {
            ensure!(
                dir.join("data").is_dir(),
                "{} is not from an earlier run",
                dir.display()
            );
            dir.to_owned()
        }
        None => tempfile::tempdir()?.keep(),
    };
    eprintln!(
        "the data is in {}, and stays there if the run fails",
        dir.display()
    );
    let mut node = Node::start(&args.binary, &dir, &[]).await?;
    let log = || format!("the node's log ends with:\n{}", node.process.log.tail());
    print(HEADER)?;
    if reread.is_none() {
        Box::pin(measure_writes(&node, lanes)).await.with_context(log)?;
    }
    eprintln!(
        "to repeat what follows: lanes --lanes {lanes} --reread {}",
        dir.display()
    );
    Box::pin(measure_reads(&node, lanes)).await.with_context(log)?;
    node.process.kill()?;
    if reread.is_none() {
        std::fs::remove_dir_all(dir)?;
    }
    Ok(String::new())
}

async fn measure_writes(node: &Node, lanes: usize) -> Result<()> {
    let empty_bytes = node.usage()?.rss_bytes;
    write_and_settle(node, lanes).await?;
    let dormant = wait_until_dormant(node, lanes).await?;
    let bytes = node.usage()?.rss_bytes;
    let each = bytes.saturating_sub(empty_bytes) as f64 / lanes as f64;
    print(&format!(
        "| resident, with {dormant} lanes dormant | {} MiB; {each:.1} bytes for each lane, above the empty node |",
        bytes >> 20
    ))?;
    time_pushes(node, lanes).await
}

async fn measure_reads(node: &Node, lanes: usize) -> Result<()> {
    read_all(node, lanes).await?;
    print(&format!(
        "| peak resident | {} MiB |",
        node.usage()?.rss_bytes_peak >> 20
    ))?;
    let started = Instant::now();
    node.http
        .get(0, &format!("/api/v1/resources/queues/{QUEUE}?laneLimit=100"))
        .await?;
    print(&format!(
        "| the queue's summary with a page of 100 lanes | {:.1?} |",
        started.elapsed()
    ))
}

async fn write_and_settle(node: &Node, lanes: usize) -> Result<()> {
    let started = Instant::now();
    for first in (0..lanes).step_by(WAVE) {
        let wave = first..lanes.min(first + WAVE);
        node.push_all(wave.clone().map(|lane| [lane, 0])).await?;
        let check = |[lane, _]: Mark| {
            ensure!(wave.contains(&lane), "lane {lane} was delivered again");
            Ok(())
        };
        try_join_all(GROUPS.map(|group| node.settle(group, wave.len(), check))).await?;
        progress(node, "settled", wave.end, started)?;
    }
    let name_bytes = format!("{LANE_PREFIX}{}", lanes - 1).len();
    print(&format!(
        "| write {lanes} lanes with names of up to {name_bytes} bytes, and settle them in two groups | {:.1?}, {} requests rejected |",
        started.elapsed(),
        node.rejections.take()
    ))
}

/// Returns the number of dormant lanes.
async fn wait_until_dormant(node: &Node, lanes: usize) -> Result<usize> {
    eprintln!("waiting for the last lanes to become dormant");
    let started = Instant::now();
    loop {
        sleep(SETTLE).await;
        let page = node.http.get(0, "/metrics/prometheus").await?;
        let mut lines = str::from_utf8(&page)?.lines();
        // A broker before 0.6 has no such lanes.
        let Some(count) = lines.find_map(|line| line.strip_prefix("laneway_dormant_lanes ")) else {
            return Ok(0);
        };
        let dormant: usize = count.parse()?;
        if dormant + AWAKE_MAX >= lanes || started.elapsed() > DORMANT_WAIT_MAX {
            return Ok(dormant);
        }
    }
}

fn probed_lanes(lanes: usize) -> impl Iterator<Item = usize> {
    (0..lanes).step_by(lanes / PROBES)
}

/// Pushes twice to some lanes: the first push wakes the lane.
async fn time_pushes(node: &Node, lanes: usize) -> Result<()> {
    let mut micros = [Vec::new(), Vec::new()];
    for lane in probed_lanes(lanes) {
        for (position, times) in (1..).zip(&mut micros) {
            let started = Instant::now();
            node.push(vec![[lane, position]]).await?;
            times.push(started.elapsed().as_secs_f64() * 1e6);
        }
    }
    let [dormant, active] = micros.map(median);
    print(&format!(
        "| a push to a dormant lane and to an active one, median | {dormant:.0} µs, {active:.0} µs: ratio {:.2} |",
        dormant / active
    ))
}

/// A new group must get each message once, in the order of its lane.
async fn read_all(node: &Node, lanes: usize) -> Result<()> {
    let mut lengths = vec![1u8; lanes];
    probed_lanes(lanes).for_each(|lane| lengths[lane] += 2);
    let started = Instant::now();
    let next = vec![Cell::new(0u8); lengths.len()];
    let received = Cell::new(0);
    let check = |[lane, position]: Mark| {
        let due = next.get(lane).context("a message of an unknown lane")?;
        ensure!(
            position == usize::from(due.get()) && due.get() < lengths[lane],
            "lane {lane} gave message {position} instead of {}",
            due.get()
        );
        due.update(|position| position + 1);
        received.update(|count| count + 1);
        progress(node, "read", received.get(), started)
    };
    let messages = lengths.iter().copied().map(usize::from).sum();
    // A repeated read needs another name.
    let group = format!("latecomer-{}", std::process::id());
    node.settle(&group, messages, check).await?;
    print(&format!(
        "| a new group reads all {messages} messages, each once and in order | {:.1?}, {} requests rejected |",
        started.elapsed(),
        node.rejections.take()
    ))
}
