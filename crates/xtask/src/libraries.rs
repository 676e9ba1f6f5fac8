//! Laneway's own client libraries: one list of scenarios for every language, and each package's checks.

mod cluster;
mod controls;
mod faults;
mod guest;
mod handlers;
mod jobs;
mod kinds;
pub(crate) mod packages;
mod subject;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum};

use self::Scenario::{EachQueue, WholeCluster};
use self::cluster::Cluster;
pub(crate) use self::cluster::without_settings;
use self::subject::{Agent, Kind, Subject};
use crate::repo::{self, say};

const SCENARIOS: &[(&str, Scenario)] = &[
    ("poison", EachQueue(handlers::poison)),
    ("backoff", EachQueue(handlers::backoff)),
    ("timeout", EachQueue(handlers::timeout)),
    ("postpone", EachQueue(handlers::postpone)),
    ("sigterm", EachQueue(handlers::sigterm)),
    ("slow-handler", EachQueue(handlers::slow_handler)),
    ("lost-lease", EachQueue(handlers::lost_lease)),
    ("revoked-key", EachQueue(handlers::revoked_key)),
    ("transaction", EachQueue(kinds::transaction)),
    ("wrong-kind", EachQueue(kinds::wrong_kind)),
    ("crash", EachQueue(controls::crash)),
    ("rate", EachQueue(controls::rate)),
    ("priority", EachQueue(controls::priority)),
    ("max-in-flight", EachQueue(controls::max_in_flight)),
    ("hoarding", EachQueue(controls::hoarding)),
    ("paced", EachQueue(guest::paced)),
    ("paused-schedule", EachQueue(guest::paused_schedule)),
    ("killer", EachQueue(guest::killer)),
    ("lock", EachQueue(guest::lock)),
    ("jobs", EachQueue(jobs::jobs)),
    ("kills", WholeCluster(faults::kills)),
    ("hung-node", WholeCluster(faults::hung_node)),
    ("split", WholeCluster(faults::split)),
    ("rolling-restart", WholeCluster(faults::rolling_restart)),
];

#[derive(Args)]
pub(crate) struct LibrariesArgs {
    /// Only these languages [default: all].
    #[arg(long, value_delimiter = ',')]
    language: Vec<Language>,
    /// Only these kinds of queue [default: all].
    #[arg(long, value_delimiter = ',')]
    kind: Vec<Kind>,
    /// Only these scenarios, and not the packages' checks.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(SCENARIOS.iter().map(|(name, _)| *name)))]
    scenario: Vec<String>,
    /// Only this part of the task.
    #[arg(long, conflicts_with = "scenario")]
    only: Option<Part>,
    /// Runs each scenario on one kind of queue for each language, and none that disturbs the nodes.
    #[arg(long, conflicts_with_all = ["scenario", "generate"])]
    sample: bool,
    /// Leaves out the packages' test files that have one of these words in their names.
    #[arg(long, value_delimiter = ',', value_name = "WORDS")]
    without: Vec<String>,
    /// Only writes the Python and TypeScript wire types, from the broker's OpenAPI document.
    #[arg(long, conflicts_with_all = ["language", "kind", "scenario", "only"])]
    generate: bool,
    /// This `laneway` instead of a release build made now.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Language {
    Rust,
    /// With asyncio.
    Python,
    PythonSync,
    Typescript,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The scenarios on three nodes.
    Scenarios,
    /// Linters, tests and installations.
    Packages,
    /// Workloads under `laneway dev --faults all`. They take minutes, so they run only when asked for.
    Faults,
    /// Some of the Python tests on Celery 5.3 and 5.6. They too run only when asked for.
    OlderCelery,
    /// All TypeScript tests on the Node 24 that the variable `NODE_24` names. Only when asked for.
    Node24,
    /// Programs that run through a new CA, a new master key and a move to the standby. Only when asked for.
    Rotations,
    /// The worker commands with jobs that block, crash and sleep, through deploys and an outage, and with
    /// a long job that Chromium follows. Only when asked for.
    Workers,
    /// The manual's Go programs, which exchange jobs with Python through a kill and a freeze. Only when asked
    /// for, and it needs Go.
    AnyLanguage,
}

#[derive(Clone, Copy)]
enum Scenario {
    /// Leaves the nodes alone, so each queue goes through it at its own pace.
    EachQueue(fn(&Subject) -> Result<()>),
    /// Disturbs the nodes while all queues are under load.
    WholeCluster(fn(&mut Cluster, &[Subject]) -> Result<()>),
}

pub(crate) fn run_all(args: &LibrariesArgs) -> Result<()> {
    let binary = match &args.binary {
        Some(binary) => binary
            .canonicalize()
            .with_context(|| format!("no binary {}", binary.display()))?,
        None => repo::release_binary()?,
    };
    if args.generate {
        return packages::generate(&binary);
    }
    if args.only == Some(Part::OlderCelery) {
        return packages::check_older_celery(&binary);
    }
    if args.only == Some(Part::Node24) {
        return packages::check_node_24(&binary);
    }
    if args.only == Some(Part::AnyLanguage) {
        return packages::check_any_language(&binary);
    }
    let languages = or_all(&args.language);
    let agents = packages::install(&languages)?;
    if args.only == Some(Part::Faults) {
        return packages::check_under_faults(&agents, &binary);
    }
    if args.only == Some(Part::Rotations) {
        return packages::check_rotations(&agents, &binary);
    }
    if args.only == Some(Part::Workers) {
        return packages::check_workers(&binary);
    }
    let is_chosen =
        |name: &str| args.scenario.is_empty() || args.scenario.iter().any(|chosen| chosen == name);
    let (healthy, faulty): (Vec<_>, Vec<_>) = SCENARIOS
        .iter()
        .copied()
        .filter(|(name, _)| args.only != Some(Part::Packages) && is_chosen(name))
        .partition(|(_, scenario)| matches!(scenario, EachQueue(_)));
    let has_packages = args.only != Some(Part::Scenarios) && args.scenario.is_empty();
    let run = |title, scenarios| run_scenarios(title, scenarios, args, &binary, &agents);
    // These spend much of their time waiting for leases and delays, and each has its own brokers.
    let outcome = side_by_side(
        Some(|| run("healthy", &healthy)),
        has_packages.then_some(|| packages::check(&languages, &binary, &args.without)),
    );
    if args.sample {
        return outcome;
    }
    // Faults run alone, because their workers need enough CPU to keep up with the producers.
    both(outcome, run("faulty", &faulty))
}

/// Runs the given steps at once, each to its end.
fn side_by_side(
    first: Option<impl FnOnce() -> Result<()> + Send>,
    second: Option<impl FnOnce() -> Result<()>>,
) -> Result<()> {
    std::thread::scope(|scope| {
        let first = first.map(|step| scope.spawn(step));
        let second = second.map_or(Ok(()), |step| step());
        let first = first.map_or(Ok(()), |thread| thread.join().expect("steps do not panic"));
        both(first, second)
    })
}

/// The error has the text of each outcome that failed.
fn both(first: Result<()>, second: Result<()>) -> Result<()> {
    match (first, second) {
        (Err(first), Err(second)) => bail!("{first:#}\n{second:#}"),
        (first, second) => first.and(second),
    }
}

/// Runs the scenarios in turn on a new cluster, which `title` describes.
fn run_scenarios(
    title: &str,
    scenarios: &[(&str, Scenario)],
    args: &LibrariesArgs,
    binary: &Path,
    agents: &[Agent],
) -> Result<()> {
    if scenarios.is_empty() {
        return Ok(());
    }
    let started = Instant::now();
    let folder = crate::broker::scratch(&format!("libraries-{title}"))?;
    let mut cluster = Cluster::start(binary, &folder)?;
    let mut failed = Vec::new();
    for (round, &(name, scenario)) in scenarios.iter().enumerate() {
        let started = Instant::now();
        let mut subjects = Vec::new();
        for (turn, agent) in (round..).zip(agents) {
            let mut kinds = or_all(&args.kind);
            if args.sample {
                // The kinds take turns, so each scenario and each language still meets all of them.
                kinds = vec![kinds[turn % kinds.len()]];
            }
            for kind in kinds {
                subjects.push(Subject::new(name, agent, kind, &cluster.api, &folder));
            }
        }
        let outcome = match scenario {
            EachQueue(run) => subject::in_parallel(&subjects, run).map(drop),
            WholeCluster(run) => {
                for subject in &mut subjects {
                    subject.timeout_ms = faults::REQUEST_TIMEOUT_MS;
                }
                run(&mut cluster, &subjects)
            }
        };
        let (queues, seconds) = (subjects.len(), started.elapsed().as_secs());
        match outcome {
            Ok(()) => say(format_args!("{name}: ok on {queues} queue(s), {seconds} s")),
            Err(error) => {
                say(format_args!("{name}: FAILED after {seconds} s\n{error:#}"));
                failed.push(name);
                // A node may have been left down or stopped.
                cluster.restart_all()?;
            }
        }
    }
    drop(cluster);
    ensure!(
        failed.is_empty(),
        "the logs are in {}; to repeat: cargo xtask libraries --scenario {}",
        folder.display(),
        failed.join(",")
    );
    let seconds = started.elapsed().as_secs();
    say(format_args!("scenarios on a {title} cluster: ok, {seconds} s"));
    Ok(std::fs::remove_dir_all(folder)?)
}

fn or_all<T: ValueEnum>(chosen: &[T]) -> Vec<T> {
    if chosen.is_empty() {
        T::value_variants()
    } else {
        chosen
    }
    .to_vec()
}

/// A value as it is written on the command line.
fn word(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no value is skipped");
    value.get_name().to_owned()
}
