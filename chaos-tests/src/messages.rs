//! Runs the message-queue scenarios of [`laneway_sim::workload::messages`] while leaders are killed.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};
use laneway_sim::workload::messages::{Scenario, Size, Summary, check_progress};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::cluster::nodes::Nodes;
use crate::cluster::{DEADLINE, READY_MAX, replicas};
use crate::recorder::Recorder;
use crate::server::{PARTITIONS, Settings};
use crate::stats::say;
use crate::workload::setup::Fleet;

/// Without kills, a redrive must keep its rate within this share.
const RATE_TOLERANCE: f64 = 0.1;

/// The rate of a shorter redrive is reported but not checked, because starting and finishing dominate it.
const RATE_CHECK_SECONDS_MIN: u32 = 10;

/// The options of `chaos messages`.
#[derive(Debug, Args)]
pub struct Options {
    /// Run only this scenario; may be repeated [default: all].
    #[arg(long = "scenario", value_parser = scenario_parser())]
    scenarios: Vec<Scenario>,
    /// Messages in each scenario.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    messages: u32,
    /// How many of them always fail, in the poison scenario.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    poison: u32,
    /// Message groups of a FIFO queue.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(2..))]
    groups: u32,
    /// Concurrent consumers.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1000))]
    consumers: u32,
    /// Messages per second of a redrive.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Kill no node, and require a redrive of 10 seconds or more to keep its rate within 10 %.
    #[arg(long)]
    no_kills: bool,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(3..=7))]
    nodes: u16,
}

impl Options {
    /// The small run that is part of `chaos matrix --smoke`.
    pub const SMOKE: Self = Self {
        scenarios: Vec::new(),
        messages: 300,
        poison: 5,
        groups: 30,
        consumers: 4,
        rate: 60,
        no_kills: false,
        nodes: 3,
    };
}

fn scenario_parser() -> impl TypedValueParser<Value = Scenario> {
    PossibleValuesParser::new(Scenario::ALL.map(Scenario::name)).try_map(|name| {
        let found = Scenario::ALL.into_iter().find(|scenario| scenario.name() == name);
        found.ok_or("unknown scenario")
    })
}

/// Runs the scenarios on one cluster in the empty folder `dir`. Any violation is an error.
pub async fn run(
    options: &Options,
    binary: &Path,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> anyhow::Result<()> {
    let scenarios = match options.scenarios.is_empty() {
        true => &Scenario::ALL[..],
        false => &options.scenarios,
    };
    ensure!(
        options.poison <= options.messages || !scenarios.contains(&Scenario::Poison),
        "--poison must not exceed --messages"
    );
    let size = Size {
        messages: options.messages,
        poison: options.poison,
        groups: options.groups,
        consumers: options.consumers,
        redrive_rate: options.rate,
        sticky_percent: 50,
    };
    let mut nodes = Nodes::new(dir, binary, options.nodes, settings)?;
    nodes.start_all()?;
    nodes.ready_all(READY_MAX).await?;
    let mut fleet = Fleet::new(dir, nodes.addresses(), seed, DEADLINE, &[], &[])?;
    let (shared, mut rng) = (Arc::clone(&fleet.shared), StdRng::seed_from_u64(seed));
    for scenario in scenarios {
        let (stop, started) = (Cell::new(options.no_kills), Instant::now());
        let work = async {
            let summary = scenario.run(size, || fleet.client()).await;
            stop.set(true);
            summary.map_err(anyhow::Error::msg)
        };
        let killer = kill_leaders(&mut nodes, &shared.recorder, &mut rng, &stop);
        let (summary, kills) = tokio::try_join!(work, killer).context(scenario.name())?;
        report_redrive(options, &summary, &kills)?;
        say(format_args!(
            "PASS {}: {} deliveries, {} acks and {} leader kills in {:.1} s",
            scenario.name(),
            summary.deliveries,
            summary.acked,
            kills.len(),
            started.elapsed().as_secs_f64()
        ));
    }
    check_progress(&mut fleet.client())
        .await
        .map_err(anyhow::Error::msg)?;
    say(format_args!("PASS failing messages starve no others"));
    replicas::converge(&nodes, &shared.recorder)
        .await
        .map_err(|why| anyhow!("the replicas differ: {why}"))?;
    let breaches = shared.recorder.finish().context("history")?;
    ensure!(breaches.is_empty(), "breaches of the contract: {breaches:?}");
    for line in nodes.bad_log_lines(5).1 {
        say(format_args!("LOG {line}"));
    }
    ensure!(nodes.panics() == 0, "a node panicked");
    say(format_args!("PASS the replicas agree"));
    nodes.kill(&nodes.all())
}

/// Kills and restarts the leader of a random partition or of the catalog until `stop` is set. Returns the
/// kill times.
async fn kill_leaders(
    nodes: &mut Nodes,
    recorder: &Recorder,
    rng: &mut StdRng,
    stop: &Cell<bool>,
) -> anyhow::Result<Vec<u64>> {
    let mut kills = Vec::new();
    loop {
        tokio::time::sleep(Duration::from_millis(rng.random_range(500..2000))).await;
        if stop.get() {
            return Ok(kills);
        }
        let group = match rng.random_range(0..=PARTITIONS) {
            PARTITIONS => "catalog".to_owned(),
            partition => partition.to_string(),
        };
        let leader = nodes.leader_of(&group, READY_MAX).await?;
        recorder.note(format!("kill node {leader}, the leader of {group}"));
        kills.push(recorder.now());
        nodes.kill(&[leader])?;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..1000))).await;
        nodes.start(leader)?;
        nodes.ready(leader, READY_MAX).await?;
    }
}

fn report_redrive(options: &Options, summary: &Summary, kills: &[u64]) -> anyhow::Result<()> {
    let Some(span) = &summary.redrive else {
        return Ok(());
    };
    let Options { messages, rate, .. } = *options;
    let seconds = Duration::from_micros(span.end - span.start).as_secs_f64();
    let measured = f64::from(messages) / seconds;
    let kills = kills.iter().filter(|at| span.contains(at)).count();
    say(format_args!(
        "redrive of {messages} in {seconds:.1} s with {kills} leader kills: {measured:.0}/s, {rate}/s requested"
    ));
    let is_checked = options.no_kills && messages / rate >= RATE_CHECK_SECONDS_MIN;
    ensure!(
        !is_checked || (measured / f64::from(rate) - 1.0).abs() <= RATE_TOLERANCE,
        "the redrive missed its rate"
    );
    Ok(())
}
