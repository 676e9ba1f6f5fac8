//! Runs the workload under `laneway dev --faults all`. The checker must accept the history, because those
//! faults may do only what the manual allows.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use laneway_rig::DevCluster;
use serde_json::Value;

use crate::judge::judge;
use crate::stats::say;
use crate::workload::client::Address;
use crate::workload::plan::QUEUES;
use crate::workload::setup::Fleet;

/// `reorder` needs a message queue, and this workload has only lanes.
const EXPECTED: [&str; 6] = ["repeat", "lost-response", "slow", "overload", "kill", "freeze"];

const LOAD_MIN: Duration = Duration::from_secs(20);
const LOAD_MAX: Duration = Duration::from_secs(180);

/// Longest wait of a client for an answer. The slowest injected response takes longer.
const DEADLINE: Duration = Duration::from_secs(10);

/// The drain may meet a node that is still restarting.
const DRAIN_FAILURES_MAX: u32 = 100;

/// The rules that a lease lasts for its time. `repeat` ends leases early on purpose, so it is judged without
/// them.
const LEASE_RULES: [u8; 3] = [7, 9, 10];

/// Returns whether the checker accepts a history without `repeat`, and one with it.
pub async fn run(binary: &Path, seed: u64, dir: &Path) -> anyhow::Result<bool> {
    let without = Box::pin(run_once(binary, seed, &dir.join("without-repeat"), false)).await?;
    Ok(Box::pin(run_once(binary, seed, &dir.join("all"), true)).await? && without)
}

/// Runs until every fault has happened.
async fn run_once(binary: &Path, seed: u64, dir: &Path, repeats: bool) -> anyhow::Result<bool> {
    std::fs::create_dir(dir)?;
    let mut dev = Command::new(binary);
    dev.args(["dev", "--seed", &(seed % 1_000_000).to_string()]);
    let mut cluster = DevCluster::start(&mut dev, 3, &dir.join("data"), &dir.join("dev.log"))?;
    cluster.wait_until_ready()?;
    let urls: Vec<&str> = cluster.nodes.values().map(|node| node.url.as_str()).collect();
    let faults = |list: &[&str]| {
        let report = urls.iter().find_map(|url| {
            let mut ctl = Command::new(binary);
            ctl.args(["ctl", "--json", "--url", url, "dev", "faults"])
                .args(list);
            serde_json::from_slice::<Value>(&ctl.output().ok()?.stdout).ok()
        });
        report.context("no node responds to `ctl dev faults`")
    };
    let address = |(node, url): (u16, &&str)| Address {
        node,
        authority: url.trim_start_matches("http://").into(),
    };
    let mut fleet = Fleet::new(
        dir,
        (1..).zip(&urls).map(address).collect(),
        seed,
        DEADLINE,
        QUEUES,
        &[],
    )?;
    fleet.prepare().await?;
    faults(&[if repeats { "all" } else { "all,repeat=0" }])?;
    fleet.start_load();
    fleet.start_late_groups();
    let (started, mut missing) = (Instant::now(), BTreeSet::from(EXPECTED));
    missing.retain(|fault| repeats || *fault != "repeat");
    while started.elapsed() < LOAD_MIN || !missing.is_empty() {
        ensure!(
            started.elapsed() < LOAD_MAX,
            "these faults never happened: {missing:?}"
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
        for event in faults(&[])?["events"].as_array().into_iter().flatten() {
            missing.retain(|fault| event["fault"] != *fault);
        }
    }
    let total = faults(&["none"])?["total"].take();
    fleet.end_load().await?;
    cluster.wait_until_ready()?;
    fleet.drain_all(DRAIN_FAILURES_MAX).await?;
    let recorder = &fleet.shared.recorder;
    let breaches = recorder.finish().context("history")?;
    say(format_args!("faults {total}; operations {:?}", recorder.counts()));
    for breach in &breaches {
        say(format_args!("FAULT {breach}"));
    }
    let judgement = judge(recorder.path())?.without(if repeats { &LEASE_RULES } else { &[] });
    judgement.print();
    Ok(judgement.passed() && breaches.is_empty())
}
