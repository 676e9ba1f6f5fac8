//! Checks KV, locks, transactions and timers on three nodes, while leaders are killed and every partition is split.

mod client;
mod kv;
mod lock;
mod sink;
mod timers;
mod transfers;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::client::Client;
use crate::cluster::nodes::Nodes;
use crate::cluster::{READY_MAX, replicas};
use crate::recorder::Recorder;
use crate::server::{PARTITIONS, Settings};
use crate::stats::say;

const KILLS: u32 = 5;
const PHASE_MIN: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(50);

/// What the workloads share. They all run in one task.
#[derive(Debug, Default)]
struct Run {
    nodes: Vec<Arc<str>>,
    kills: Cell<u32>,
    is_ending: Cell<bool>,
    kv_operations: Cell<usize>,
    lock_holders: Cell<usize>,
    busy_renewals: Cell<usize>,
    transfers: Cell<usize>,
    timers_fired: Cell<usize>,
}

impl Run {
    fn client(&self) -> Client {
        Client::new(&self.nodes)
    }

    /// Waits until every workload has done enough for this phase to mean something, however slow the machine is.
    async fn await_progress(&self) -> Result<()> {
        let goals = [
            ("KV operations", &self.kv_operations, 200),
            ("lock holders", &self.lock_holders, 2),
            ("renewals between guarded transactions", &self.busy_renewals, 5),
            ("transfers", &self.transfers, 20),
        ]
        .map(|(name, count, more)| (name, count, count.get() + more));
        sleep(PHASE_MIN).await;
        for (name, count, goal) in goals {
            wait_for(name, async || Ok(count.get() >= goal)).await?;
        }
        let goal = timers::share(self.kills.get()) + 500;
        wait_for("timers", async || Ok(self.timers_fired.get() >= goal)).await
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults.
pub async fn run(binary: &Path, settings: Settings, seed: u64, dir: &Path) -> Result<()> {
    let mut nodes = Nodes::new(dir, binary, 3, settings)?;
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    let run = Run {
        nodes: nodes.addresses().into_iter().map(|node| node.authority).collect(),
        ..Run::default()
    };
    let workloads = async {
        tokio::try_join!(
            kv::run(&run),
            lock::run(&run),
            transfers::run(&run),
            timers::run(&run)
        )
    };
    let faults = async {
        inject_faults(&mut nodes, &run, seed).await?;
        run.is_ending.set(true);
        sleep(2 * WAIT_MAX).await;
        bail!("the workloads do not end")
    };
    let outcome = tokio::select! {
        outcome = Box::pin(workloads) => outcome,
        failure = Box::pin(faults) => failure,
    };
    for line in nodes.bad_log_lines(5).1 {
        say(format_args!("LOG {line}"));
    }
    outcome.with_context(|| format!("{run:?}"))?;
    let digests = Recorder::create(&dir.join("digests.jsonl"))?;
    replicas::converge(&nodes, &digests).await.map_err(Error::msg)?;
    ensure!(nodes.panics() == 0, "a node panicked");
    say(format_args!("PASS the replicas agree"));
    nodes.kill(&nodes.all())
}

async fn inject_faults(nodes: &mut Nodes, run: &Run, seed: u64) -> Result<()> {
    let (mut rng, started) = (StdRng::seed_from_u64(seed), Instant::now());
    for kill in 0..KILLS {
        run.await_progress().await?;
        let splits = kill == KILLS / 2;
        if splits {
            let growth = json!({"partitions": 2 * PARTITIONS});
            run.client().post("/admin/v1/cluster/growth", &growth).await?;
            sleep(Duration::from_millis(rng.random_range(0..500))).await;
        }
        let partition = rng.random_range(0..PARTITIONS).to_string();
        let leader = nodes.leader_of(&partition, READY_MAX).await?;
        nodes.kill(&[leader])?;
        run.kills.set(kill + 1);
        say(format_args!(
            "{:.1?}: killed node {leader}, the leader of partition {partition}",
            started.elapsed()
        ));
        sleep(Duration::from_millis(rng.random_range(0..1500))).await;
        nodes.start(leader)?;
        nodes.ready(leader, READY_MAX).await?;
        if splits {
            let is_done = |growth: Value| growth["partitions"] == 2 * PARTITIONS;
            let growth = async || run.client().get("/api/v1/cluster/growth").await.map(is_done);
            wait_for("the split", growth).await?;
            say(format_args!("{:.1?}: split every partition", started.elapsed()));
        }
    }
    run.await_progress().await
}

async fn wait_for(what: &str, mut is_reached: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !is_reached().await? {
        ensure!(started.elapsed() < WAIT_MAX, "waited {WAIT_MAX:?} for {what}");
        sleep(POLL).await;
    }
    if started.elapsed() > PHASE_MIN {
        say(format_args!("waited {:.1?} for {what}", started.elapsed()));
    }
    Ok(())
}

fn number(value: &Value) -> Result<u64> {
    value
        .as_u64()
        .with_context(|| format!("{value} is not a whole number"))
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
