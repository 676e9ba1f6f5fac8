//! Runs workloads on three nodes, while leaders are killed and every partition is split.

pub(crate) mod client;
pub(crate) mod queue;
pub(crate) mod sink;

use std::cell::Cell;
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::sleep;

use self::client::Client;
use crate::cluster::nodes::Nodes;
use crate::cluster::{READY_MAX, replicas};
use crate::recorder::Recorder;
use crate::server::Settings;
use crate::stats::say;

pub(crate) const POLL: Duration = Duration::from_millis(50);
const KILLS: u32 = 5;
const PHASE_MIN: Duration = Duration::from_secs(3);
const WAIT_MAX: Duration = Duration::from_secs(90);

/// A name, a count and the value that it must reach.
pub(crate) type Goal<'a> = (&'static str, &'a Cell<usize>, usize);

/// Workloads that run together. The implementing type holds their counts of progress.
pub(crate) trait Scenario: Debug + Default {
    /// Works until [`Run::is_ending`], and then checks the results.
    async fn work(run: &Run<Self>) -> Result<()>;

    /// How many leaders are killed. The split comes with the middle kill.
    fn kills(&self) -> u32 {
        KILLS
    }

    /// What the phase that starts now must achieve to mean something, however slow the machine is. Each kill
    /// starts a phase.
    fn goals(&self, kills: u32) -> Vec<Goal<'_>>;
}

/// What the workloads share. They all run in one task.
#[derive(Debug, Default)]
pub(crate) struct Run<S> {
    nodes: Vec<Arc<str>>,
    pub(crate) kills: Cell<u32>,
    pub(crate) is_ending: Cell<bool>,
    pub(crate) counts: S,
}

impl<S: Scenario> Run<S> {
    pub(crate) fn client(&self) -> Client {
        Client::new(&self.nodes)
    }

    async fn await_progress(&self) -> Result<()> {
        let goals = self.counts.goals(self.kills.get());
        sleep(PHASE_MIN).await;
        for (name, count, goal) in goals {
            wait_for(name, async || Ok(count.get() >= goal)).await?;
        }
        Ok(())
    }
}

/// Runs in the empty folder `dir`. Any violation is an error. The seed chooses the faults.
///
/// Node 1 runs `older` if that is given, which keeps the cluster at its feature level, as in a rolling
/// upgrade.
pub(crate) async fn run<S: Scenario>(
    binary: &Path,
    older: Option<&Path>,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> Result<()> {
    run_with(S::default(), binary, older, settings, seed, dir).await
}

/// Like [`run`], for a scenario that has options.
pub(crate) async fn run_with<S: Scenario>(
    scenario: S,
    binary: &Path,
    older: Option<&Path>,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> Result<()> {
    let mut nodes = Nodes::new(dir, binary, 3, settings)?;
    older
        .unwrap_or(binary)
        .clone_into(&mut nodes.options_mut(1)?.binary);
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    let run = Run::<S> {
        nodes: nodes.addresses().into_iter().map(|node| node.authority).collect(),
        counts: scenario,
        ..Run::default()
    };
    let faults = async {
        inject_faults(&mut nodes, &run, settings.partitions(), seed).await?;
        run.is_ending.set(true);
        sleep(2 * WAIT_MAX).await;
        bail!("the workloads do not end")
    };
    let outcome = tokio::select! {
        outcome = Box::pin(S::work(&run)) => outcome,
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

async fn inject_faults(
    nodes: &mut Nodes,
    run: &Run<impl Scenario>,
    partitions: u16,
    seed: u64,
) -> Result<()> {
    let (mut rng, started) = (StdRng::seed_from_u64(seed), Instant::now());
    let kills = run.counts.kills();
    for kill in 0..kills {
        run.await_progress().await?;
        let splits = kill == kills / 2;
        if splits {
            let growth = json!({"partitions": 2 * partitions});
            run.client().post("/admin/v1/cluster/growth", &growth).await?;
            sleep(Duration::from_millis(rng.random_range(0..500))).await;
        }
        // The catalog's leader runs the schedules.
        let group = match kill % 2 {
            0 => rng.random_range(0..partitions).to_string(),
            _ => "catalog".to_owned(),
        };
        let leader = nodes.leader_of(&group, READY_MAX).await?;
        nodes.kill(&[leader])?;
        run.kills.set(kill + 1);
        say(format_args!(
            "{:.1?}: killed node {leader}, the leader of partition {group}",
            started.elapsed()
        ));
        sleep(Duration::from_millis(rng.random_range(0..1500))).await;
        nodes.start(leader)?;
        nodes.ready(leader, READY_MAX).await?;
        if splits {
            let is_done = |growth: Value| growth["partitions"] == 2 * partitions;
            let growth = async || run.client().get("/api/v1/cluster/growth").await.map(is_done);
            wait_for("the split", growth).await?;
            say(format_args!("{:.1?}: split every partition", started.elapsed()));
        }
    }
    run.await_progress().await
}

/// The goal that `count` grows by `amount`.
pub(crate) fn more<'a>(name: &'static str, count: &'a Cell<usize>, amount: usize) -> Goal<'a> {
    (name, count, count.get() + amount)
}

/// The part of `total` that falls in the first phases.
pub(crate) fn share(total: usize, phases: u32) -> usize {
    total * phases as usize / (KILLS as usize + 1)
}

pub(crate) async fn wait_for(what: &str, mut is_reached: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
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

pub(crate) fn number(value: &Value) -> Result<u64> {
    value
        .as_u64()
        .with_context(|| format!("{value} is not a whole number"))
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn time(value: &Value) -> Result<OffsetDateTime> {
    OffsetDateTime::parse(value.as_str().unwrap_or_default(), &Rfc3339)
        .with_context(|| format!("{value} is not a time"))
}
