//! The command line. Exit codes: 0 all checks passed, 1 one failed or the run could not be done, 2 wrong
//! usage.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use chaos_tests::host::Hosts;
use chaos_tests::matrix::args::MatrixArgs;
use chaos_tests::server::Settings;
use chaos_tests::stats::say;
use chaos_tests::workload::named::Workload;
use chaos_tests::{
    ageing, backup, clock, cluster, failover, injected, jobs, kill9, matrix, messages, scale, sleeping,
    state, topics, workflows, worst_day,
};
use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// Worker threads of the generator.
const THREADS: usize = 2;

/// Laneway under fault and under load: starts, kills and measures real processes on loopback.
#[derive(Debug, Parser)]
#[command(name = "chaos", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Kills a broker under load, drains it, judges the history of its clients.
    Kill9(Kill9Args),
    /// Does a fault to several nodes under load again and again, drains them, compares their states, judges
    /// the history.
    Cluster(ClusterArgs),
    /// Runs faults against workloads, on hosts made for the nodes or on loopback, and prints a table.
    Matrix(MatrixCommand),
    /// Checks dead-letter queues, redrives and FIFO order of message queues while leaders are killed.
    Messages(MessagesArgs),
    /// Checks KV, locks, transactions and timers while leaders are killed and the partitions are split.
    State(ScenarioArgs),
    /// Checks schedules, limits, unique keys and sending later under the faults of `state`.
    Jobs(ScenarioArgs),
    /// Checks the fan-out of standard and FIFO topics under the faults of `state`.
    Topics(ScenarioArgs),
    /// Checks 200 workflows under the faults of `state`, while their workers and creators are killed too.
    Workflows(WorkflowsArgs),
    /// Lets jobs sleep and wakes them at random moments, under the faults of `state`.
    Sleeping(SleepingArgs),
    /// Times leases, delays and `createdAt` while the wall clock of one node is an hour or a day off. Needs
    /// libfaketime.
    Clock(ClockArgs),
    /// Adds, replaces and removes nodes and splits partitions under load from all delivery models, with kills
    /// in each phase.
    Scale(ScaleArgs),
    /// Upgrades three nodes from --from-binary one at a time under the same load, rolls back, upgrades again
    /// and finalizes.
    Upgrade(ScaleArgs),
    /// Takes a backup under load while a leader is killed, restores it to one node and to five, and checks
    /// the histories.
    Backup {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        run: RunArgs,
    },
    /// Runs the workload under `laneway dev --faults all`, and judges the history.
    Injected {
        #[command(flatten)]
        common: Common,
        /// Seed of the clients' choices and of the faults [default: a random one, printed].
        #[arg(long, default_value_t = rand::random(), hide_default_value = true)]
        seed: u64,
    },
    /// Lives through a year of a shop by the moved clock, with kills. Memory, disk, files, metric series and
    /// start time must level off.
    Ageing {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: ageing::Options,
    },
    /// Fills a queue while its workers are away, fails every job, and then fixes the workers, with a kill
    /// in each phase. Every job must end, and another queue's jobs, keys and locks must get no error.
    WorstDay {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: worst_day::Options,
    },
    /// Times sends and job starts through each library and Celery, while each node in turn has each fault.
    /// A send may take 2 s and a start 5 s, or a second more with --haproxy, `deaf` or `disk-hang`.
    /// The logs of a timed run are always kept.
    Failover {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: failover::Options,
    },
    /// Sends one-attempt jobs through the libraries while nodes are killed. Each must run exactly once.
    ExactlyOnce {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: failover::exactly_once::Options,
    },
    /// Counts the round trips between nodes from a send to its handler, through each library.
    RoundTrips {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: failover::round_trips::Options,
    },
    /// The Rust sender or worker of `failover`, `exactly-once` and `round-trips`.
    #[command(hide = true)]
    Agent(failover::AgentOptions),
    /// Judges a history again, with the journals beside it.
    Judge {
        /// A `history.jsonl`, or the folder that holds one.
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
struct Common {
    /// The `laneway` binary, a release build.
    #[arg(long, default_value = "target/release/laneway")]
    binary: PathBuf,
    /// Where data, logs and histories go: a new folder below it, removed after success. Must be on the disk
    /// in question.
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Keep that folder also after success.
    #[arg(long)]
    keep: bool,
}

#[derive(Clone, Copy, Debug, Args)]
struct StorageArgs {
    /// Run the broker with tiny WAL segments, checkpoints every 300 ms and little memory for indexes.
    #[arg(long)]
    tight_storage: bool,
    /// Start with 64 partitions instead of 4. Only for `messages`, `state`, `jobs`, `topics` and `workflows`.
    #[arg(long, conflicts_with = "tight_storage")]
    many_partitions: bool,
}

impl StorageArgs {
    fn settings(self) -> Settings {
        if self.tight_storage {
            Settings::TightStorage
        } else if self.many_partitions {
            Settings::ManyPartitions
        } else {
            Settings::Default
        }
    }
}

#[derive(Clone, Copy, Debug, Args)]
struct RunArgs {
    /// Seed of the clients' choices and the timing of faults [default: a random one, printed].
    #[arg(long, default_value_t = rand::random(), hide_default_value = true)]
    seed: u64,
    #[command(flatten)]
    storage: StorageArgs,
}

/// The flags that repeat the run.
impl std::fmt::Display for RunArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tight = self.storage.tight_storage.then_some(" --tight-storage");
        let many = self.storage.many_partitions.then_some(" --many-partitions");
        write!(f, "--seed {}{}", self.seed, tight.or(many).unwrap_or_default())
    }
}

#[derive(Clone, Copy, Debug, Args)]
struct JournalArgs {
    /// Keep no journals: for loads whose journals would not fit the disk or the memory, and for brokers that
    /// cannot.
    #[arg(long)]
    no_journal: bool,
}

#[derive(Debug, Args)]
struct Kill9Args {
    #[command(flatten)]
    common: Common,
    /// Kills.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// The load runs for up to so long before each kill.
    #[arg(long, default_value_t = 4.0)]
    seconds_per_round: f64,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    journal: JournalArgs,
}

#[derive(Debug, Args)]
struct MatrixCommand {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    matrix: MatrixArgs,
}

#[derive(Debug, Args)]
struct ScenarioArgs {
    #[command(flatten)]
    common: Common,
    /// Run this binary of the previous release on one of the nodes.
    #[arg(long, value_name = "PATH")]
    older_binary: Option<PathBuf>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Args)]
struct WorkflowsArgs {
    #[command(flatten)]
    common: Common,
    /// Run 30 workflows with two leader kills, as `matrix --smoke` does.
    #[arg(long)]
    smoke: bool,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Args)]
struct SleepingArgs {
    #[command(flatten)]
    common: Common,
    /// The least number of jobs. More are sent until the faults are over.
    #[arg(long, default_value_t = 10_000)]
    jobs: usize,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Args)]
struct MessagesArgs {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    options: messages::Options,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Args)]
struct ClusterArgs {
    #[command(flatten)]
    common: Common,
    /// What is done to the nodes.
    #[arg(long, value_enum)]
    fault: cluster::Fault,
    /// What the clients do.
    #[arg(long, value_enum, default_value_t = Workload::MixedGroups)]
    workload: Workload,
    /// How often.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: u32,
    /// The load runs for up to so long before each fault.
    #[arg(long, default_value_t = 3.0)]
    seconds_per_round: f64,
    /// Where the nodes run [default: on loopback, but on hosts of their own where the fault needs them].
    #[arg(long, value_enum)]
    hosts: Option<Hosts>,
    #[command(flatten)]
    nodes: NodesArg,
    /// How long a node is frozen by stop-leader.
    #[arg(long, default_value_t = 10.0)]
    stop_seconds: f64,
    /// Pushed while a node is down, in MiB, by lag and lag-kill.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=16_384))]
    lag_mib: u32,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    journal: JournalArgs,
}

#[derive(Clone, Copy, Debug, Args)]
struct NodesArg {
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=7))]
    nodes: u16,
}

#[derive(Debug, Args)]
struct ClockArgs {
    #[command(flatten)]
    common: Common,
    /// libfaketimeMT.so.1 [default: where distributions put it].
    #[arg(long, value_name = "PATH")]
    libfaketime: Option<PathBuf>,
    /// How often each wrong clock is tried.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    #[command(flatten)]
    nodes: NodesArg,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, Args)]
struct ScaleArgs {
    #[command(flatten)]
    common: Common,
    /// Start from data that this older binary writes.
    #[arg(long, value_name = "PATH")]
    from_binary: Option<PathBuf>,
    #[command(flatten)]
    run: RunArgs,
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            say(format_args!("FAILED: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> anyhow::Result<bool> {
    match cli.command {
        Command::Kill9(args) => run_kill9(args),
        Command::Cluster(args) => run_cluster(&args),
        Command::Matrix(args) => run_matrix(&args),
        Command::Messages(args) => run_messages(&args.common, &args.options, args.run),
        Command::State(args) => run_scenario(
            "state",
            state::run,
            &args.common,
            args.older_binary.as_deref(),
            args.run,
        ),
        Command::Jobs(args) => run_scenario(
            "jobs",
            jobs::run,
            &args.common,
            args.older_binary.as_deref(),
            args.run,
        ),
        Command::Topics(args) => run_scenario(
            "topics",
            topics::run,
            &args.common,
            args.older_binary.as_deref(),
            args.run,
        ),
        Command::Workflows(args) => run_workflows(&args.common, args.smoke, args.run),
        Command::Sleeping(args) => run_sleeping(&args),
        Command::Clock(args) => run_clock(&args),
        Command::Scale(args) => run_scale(&args, false),
        Command::Upgrade(args) => run_scale(&args, true),
        Command::Injected { common, seed } => in_folder(&common, |dir, binary| {
            say(format_args!("injected --seed {seed}"));
            until_stopped(injected::run(&binary, seed, dir))
        }),
        Command::Backup { common, run } => run_backup(&common, run),
        Command::Ageing { common, options } => in_folder(&common, |dir, binary| {
            until_stopped(Box::pin(ageing::run(&options, &binary, dir))).map(|()| true)
        }),
        Command::WorstDay { common, options } => in_folder(&common, |dir, binary| {
            until_stopped(Box::pin(worst_day::run(&options, &binary, dir))).map(|()| true)
        }),
        Command::Failover { common, options } => {
            let keep = common.keep || !options.untimed;
            in_folder(&Common { keep, ..common }, |dir, binary| {
                until_stopped(Box::pin(failover::run(&options, &binary, dir))).map(|()| true)
            })
        }
        Command::ExactlyOnce { common, options } => in_folder(&common, |dir, binary| {
            until_stopped(Box::pin(failover::exactly_once::run(&options, &binary, dir))).map(|()| true)
        }),
        Command::RoundTrips { common, options } => in_folder(&common, |dir, binary| {
            until_stopped(Box::pin(failover::round_trips::run(&options, &binary, dir))).map(|()| true)
        }),
        Command::Agent(options) => until_stopped(failover::run_agent(&options)).map(|()| true),
        Command::Judge { file } => {
            let judgement = kill9::judge(&file)?;
            judgement.print();
            Ok(judgement.passed())
        }
    }
}

fn run_kill9(args: Kill9Args) -> anyhow::Result<bool> {
    seconds(args.seconds_per_round)?;
    let (rounds, seconds, run) = (args.rounds, args.seconds_per_round, args.run);
    say(format_args!(
        "kill9 --rounds {rounds} --seconds-per-round {seconds} {run}"
    ));
    in_folder(&args.common, |dir, binary| {
        let options = kill9::Options {
            binary,
            settings: run.storage.settings(),
            rounds: args.rounds,
            seconds_per_round: args.seconds_per_round,
            journals: !args.journal.no_journal,
            seed: run.seed,
            dir: dir.to_owned(),
        };
        let report = until_stopped(kill9::run(&options))?;
        report.print();
        Ok(report.passed())
    })
}

fn run_cluster(args: &ClusterArgs) -> anyhow::Result<bool> {
    seconds(args.seconds_per_round)?;
    seconds(args.stop_seconds)?;
    let (rounds, seconds, run) = (args.rounds, args.seconds_per_round, args.run);
    let fault = args.fault.name();
    let hosts = args
        .hosts
        .or_else(|| args.fault.hosts())
        .unwrap_or(Hosts::Loopback);
    ensure!(
        args.fault.hosts().is_none_or(|needed| needed == hosts),
        "{fault} needs --hosts own"
    );
    let missing = args.fault.missing(hosts);
    ensure!(missing.is_empty(), "{fault} needs {}", missing.join("; "));
    let workload = args.workload.name();
    say(format_args!(
        "cluster --fault {fault} --workload {workload} --rounds {rounds} --seconds-per-round {seconds} {run}"
    ));
    in_folder(&args.common, |dir, binary| {
        let options = cluster::Options {
            binary,
            settings: run.storage.settings(),
            nodes: args.nodes.nodes,
            hosts,
            fault: args.fault,
            workload: args.workload,
            length: cluster::Length::Rounds(rounds),
            seconds_per_round: seconds,
            stop_seconds: args.stop_seconds,
            lag_mib: args.lag_mib,
            journals: args.fault.keeps_data() && !args.journal.no_journal,
            seed: run.seed,
            dir: dir.to_owned(),
        };
        let mut report = until_stopped(cluster::run(&options))?;
        report.print();
        Ok(report.passed())
    })
}

fn run_matrix(args: &MatrixCommand) -> anyhow::Result<bool> {
    let Some(plan) = args.matrix.plan()? else {
        return Ok(true);
    };
    let (all_there, mut seed) = (plan.all_there, 0);
    let passed = in_folder(&args.common, |dir, binary| {
        let options = plan.options(binary, dir, args.common.keep);
        seed = options.seed;
        until_stopped(matrix::run(&options))
    })?;
    if args.matrix.is_smoke() {
        let storage = StorageArgs {
            tight_storage: true,
            many_partitions: false,
        };
        run_messages(&args.common, &messages::Options::SMOKE, RunArgs { seed, storage })?;
        run_scenario("state", state::run, &args.common, None, RunArgs { seed, storage })?;
        run_scenario("jobs", jobs::run, &args.common, None, RunArgs { seed, storage })?;
        run_scenario(
            "topics",
            topics::run,
            &args.common,
            None,
            RunArgs { seed, storage },
        )?;
        run_workflows(&args.common, true, RunArgs { seed, storage })?;
    }
    Ok(passed && all_there)
}

fn run_messages(common: &Common, options: &messages::Options, run: RunArgs) -> anyhow::Result<bool> {
    say(format_args!("messages {run} with {options:?}"));
    in_folder(common, |dir, binary| {
        let work = messages::run(options, &binary, run.storage.settings(), run.seed, dir);
        until_stopped(work).map(|()| true)
    })
}

fn run_scenario(
    name: &str,
    scenario: impl AsyncFnOnce(&Path, Option<&Path>, Settings, u64, &Path) -> anyhow::Result<()>,
    common: &Common,
    older: Option<&Path>,
    run: RunArgs,
) -> anyhow::Result<bool> {
    say(format_args!("{name} {run}"));
    let older = older.map(broker).transpose()?;
    in_folder(common, |dir, binary| {
        let work = scenario(&binary, older.as_deref(), run.storage.settings(), run.seed, dir);
        until_stopped(work).map(|()| true)
    })
}

fn run_workflows(common: &Common, is_smoke: bool, run: RunArgs) -> anyhow::Result<bool> {
    let (size, flag) = if is_smoke {
        (workflows::Size::SMOKE, " --smoke")
    } else {
        (workflows::Size::FULL, "")
    };
    say(format_args!("workflows{flag} {run}"));
    in_folder(common, |dir, binary| {
        let work = workflows::run(size, &binary, run.storage.settings(), run.seed, dir);
        until_stopped(Box::pin(work)).map(|()| true)
    })
}

fn run_sleeping(SleepingArgs { common, jobs, run }: &SleepingArgs) -> anyhow::Result<bool> {
    say(format_args!("sleeping --jobs {jobs} {run}"));
    in_folder(common, |dir, binary| {
        let work = sleeping::run(*jobs, &binary, run.storage.settings(), run.seed, dir);
        until_stopped(Box::pin(work)).map(|()| true)
    })
}

fn run_scale(args: &ScaleArgs, is_upgrade: bool) -> anyhow::Result<bool> {
    let name = if is_upgrade { "upgrade" } else { "scale" };
    say(format_args!("{name} {}", args.run));
    let older = args.from_binary.as_deref().map(broker).transpose()?;
    let change = match older.as_deref() {
        Some(older) if is_upgrade => scale::Change::Upgrade { older },
        None if is_upgrade => anyhow::bail!("upgrade needs --from-binary"),
        older => scale::Change::Scale { older },
    };
    in_folder(&args.common, |dir, binary| {
        let work = scale::run(&binary, change, args.run.storage.settings(), args.run.seed, dir);
        until_stopped(Box::pin(work))
    })
}

fn run_clock(args: &ClockArgs) -> anyhow::Result<bool> {
    let (rounds, run) = (args.rounds, args.run);
    let libfaketime = clock::find_libfaketime(args.libfaketime.as_deref())?;
    let library = libfaketime.display();
    say(format_args!(
        "clock --rounds {rounds} --libfaketime {library} {run}"
    ));
    in_folder(&args.common, |dir, binary| {
        let options = clock::Options {
            binary,
            libfaketime,
            settings: run.storage.settings(),
            nodes: args.nodes.nodes,
            rounds,
            seed: run.seed,
            dir: dir.to_owned(),
        };
        until_stopped(clock::run(&options))
    })
}

fn run_backup(common: &Common, run: RunArgs) -> anyhow::Result<bool> {
    say(format_args!("backup {run}"));
    in_folder(common, |dir, binary| {
        let scenario = backup::Scenario {
            binary: &binary,
            settings: run.storage.settings(),
            seed: run.seed,
            dir,
        };
        until_stopped(scenario.run()).map(|()| true)
    })
}

/// Runs in a new folder; after a failure, and with `--keep`, it stays and is named.
fn in_folder(
    common: &Common,
    work: impl FnOnce(&Path, PathBuf) -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    let parent = common.work_dir.clone().unwrap_or_else(std::env::temp_dir);
    let folder = tempfile::Builder::new()
        .prefix("laneway-chaos-")
        .tempdir_in(&parent);
    let mut folder = folder.with_context(|| format!("cannot make a folder in {}", parent.display()))?;
    let binary = broker(&common.binary)?;
    let outcome = work(folder.path(), binary);
    if common.keep || !matches!(outcome, Ok(true)) {
        folder.disable_cleanup(true);
        say(format_args!("kept: {}", folder.path().display()));
    }
    outcome
}

/// The broker's binary, wherever a process is started.
fn broker(binary: &Path) -> anyhow::Result<PathBuf> {
    binary.canonicalize().with_context(|| {
        format!(
            "no binary {}: build it with `cargo build --release -p laneway-server`, or name another with --binary",
            binary.display()
        )
    })
}

/// Runs to its end, or until SIGINT or SIGTERM: then the processes that were started are ended all the same.
fn until_stopped<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime
        .worker_threads(THREADS)
        .enable_all()
        .build()?
        .block_on(async {
            let mut terminated = signal(SignalKind::terminate())?;
            tokio::select! {
                outcome = work => outcome,
                _ = terminated.recv() => bail!("stopped by SIGTERM"),
                _ = tokio::signal::ctrl_c() => bail!("stopped by SIGINT"),
            }
        })
}

fn seconds(value: f64) -> anyhow::Result<Duration> {
    ensure!(
        value.is_finite() && (0.1..=3600.0).contains(&value),
        "seconds must be from 0.1 to 3600"
    );
    Ok(Duration::from_secs_f64(value))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn missing_binary_is_told_with_how_to_build_it() {
        let told = format!("{:#}", broker(Path::new("no/laneway")).unwrap_err());
        for text in [
            "no/laneway",
            "cargo build --release -p laneway-server",
            "--binary",
        ] {
            assert!(told.contains(text), "{told}");
        }
    }
}
