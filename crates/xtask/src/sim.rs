//! Simulated clusters: builds the simulation and runs one process for each seed.

mod seeds;
mod sums;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use self::seeds::Seed;
use self::sums::{Outcome, Report, Sums};
use crate::repo::{self, cargo, say};

/// Runs without a number of their own.
const SEEDS_DEFAULT: usize = 20;

/// Lines of a failed process's standard error that are shown.
const ERROR_LINES_MAX: usize = 30;

/// So many seeds meet every kind of fault.
const SEEDS_FOR_ALL_FAULTS: usize = 100;

#[derive(Args, Debug)]
pub(crate) struct SimArgs {
    /// How many seeds, after those of crates/laneway-sim/seeds.txt.
    seeds: Option<usize>,
    /// The first seed; without a number of seeds the only one, and seeds.txt is left out. Drawn from the time
    /// when not given.
    #[arg(long)]
    seed: Option<u64>,
    /// 3 or 5, and with --overlap 4 or 5; without it the seed decides.
    #[arg(long, value_parser = clap::value_parser!(u16).range(3..=5))]
    nodes: Option<u16>,
    /// Simulated seconds of load and faults in each run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// New seeds until so many hours are over.
    #[arg(long)]
    hours: Option<f64>,
    /// Processes at a time; as many as there are cores by default.
    #[arg(long)]
    jobs: Option<usize>,
    /// Leaves out the seeds of seeds.txt.
    #[arg(long)]
    skip_regressions: bool,
    /// Splits partitions in every run. Of three consecutive seeds, two cut the power at each step of a split.
    #[arg(long)]
    splits: bool,
    /// Overlaps splits, moves, rebuilds, membership changes, redrives, backups, restores and recoveries, with
    /// three replicas.
    #[arg(long, conflicts_with = "splits")]
    overlap: bool,
    /// Also publishes to topics, and checks their fan-out to queues.
    #[arg(long, conflicts_with_all = ["splits", "overlap"])]
    topics: bool,
    /// Breaks the archive's store while leaders change and partitions split, then checks restores and the
    /// fence. Seeds 3, 4, 11, 12, … also fill the memory with jobs. Workers must drain the cluster, and when
    /// it is full again it must keep its fence through a restart.
    #[arg(long, conflicts_with_all = ["splits", "overlap", "topics"])]
    archive: bool,
    /// Starts at the previous release's feature level, and upgrades and finalizes under load.
    #[arg(long, conflicts_with_all = ["splits", "overlap", "topics", "archive"])]
    upgrade: bool,
    /// Runs each seed twice and compares the traces.
    #[arg(long)]
    twice: bool,
    /// Begins no further seed once one has failed.
    #[arg(long)]
    fail_fast: bool,
    /// Writes the trace of the run to this file.
    #[arg(long, value_name = "FILE", requires = "seed")]
    trace: Option<PathBuf>,
    /// The trace holds openraft's events, too. They tell the machine's own time, so that traces of one seed
    /// differ in them.
    #[arg(long, requires = "seed")]
    deep: bool,
    /// Writes the history that the oracle judges to this file.
    #[arg(long, value_name = "FILE", requires = "seed")]
    history: Option<PathBuf>,
    /// Shows log events of at least this level.
    #[arg(long, value_name = "LEVEL", requires = "seed")]
    show: Option<String>,
}

pub(crate) fn run(args: &SimArgs) -> Result<()> {
    ensure!(
        args.nodes != Some(if args.overlap { 3 } else { 4 }),
        "a simulation has 3 or 5 nodes, and with --overlap 4 or 5"
    );
    let binary = build()?;
    let single = args.seed.is_some() && args.seeds.is_none() && args.hours.is_none();
    let mut kept = Vec::new();
    if !single && !args.skip_regressions {
        kept = seeds::read()?;
    }
    let first = args.seed.map_or_else(drawn, Ok)?;
    let count = match (args.seeds, args.hours) {
        (Some(count), _) => count,
        (None, Some(_)) => usize::MAX,
        (None, None) if single => 1,
        (None, None) => SEEDS_DEFAULT,
    };
    let runs = Runs {
        args,
        binary,
        kept,
        first,
        count,
        until: args
            .hours
            .map(|hours| Instant::now() + Duration::from_secs_f64(hours * 3_600.0)),
        next: AtomicUsize::new(0),
        sums: Mutex::default(),
    };
    let jobs = args
        .jobs
        .or_else(|| std::thread::available_parallelism().ok().map(Into::into));
    std::thread::scope(|scope| {
        for _ in 0..jobs.unwrap_or(1) {
            scope.spawn(|| runs.work());
        }
    });
    let sums = runs.sums.into_inner().unwrap_or_else(PoisonError::into_inner);
    sums.tell();
    let never = sums.never_met();
    if !sums.failed.is_empty() {
        let mode = if args.splits {
            "; repeat them with --splits"
        } else {
            ""
        };
        bail!("{} of {} seeds failed{mode}", sums.failed.len(), sums.runs);
    }
    if sums.runs >= SEEDS_FOR_ALL_FAULTS && !never.is_empty() {
        bail!("kinds of fault that no seed met: {}", never.join(", "));
    }
    Ok(())
}

/// The binary, in a target folder of its own: its flag is not that of other builds.
fn build() -> Result<PathBuf> {
    if let Some(binary) = repo::prebuilt("laneway-sim") {
        return Ok(binary);
    }
    let target = repo::target_dir().join("sim");
    let mut command = cargo();
    command
        .args(["build", "--profile", "sim", "--package", "laneway-sim"])
        .env("CARGO_TARGET_DIR", &target)
        .env("RUSTFLAGS", rustflags())
        .args(["--features", "failpoints"]);
    repo::run(&mut command)?;
    Ok(target.join("sim").join("laneway-sim"))
}

/// The caller's compiler flags, plus the one that the simulation needs.
pub(crate) fn rustflags() -> String {
    let mut flags = std::env::var("RUSTFLAGS").unwrap_or_default();
    if !flags.contains("tokio_unstable") {
        flags.push_str(" --cfg tokio_unstable");
    }
    flags.trim().to_owned()
}

/// A first seed from the time of day: runs one after the other meet new ones.
fn drawn() -> Result<u64> {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .context("the machine's clock is before 1970")?;
    Ok(since.as_secs() * 1_000)
}

/// What the processes of one call share.
struct Runs<'a> {
    args: &'a SimArgs,
    binary: PathBuf,
    kept: Vec<Seed>,
    first: u64,
    count: usize,
    until: Option<Instant>,
    next: AtomicUsize,
    sums: Mutex<Sums>,
}

impl Runs<'_> {
    fn work(&self) {
        while let Some(seed) = self.take() {
            let outcome = match self.args.twice {
                true => self.twice(&seed),
                false => self.once(&seed, self.args.trace.as_deref()),
            };
            let mut outcome = outcome.unwrap_or_else(|error| Outcome::failed(format!("{error:#}")));
            if self.kept.contains(&seed) {
                // A regression seed may have another mode, whose faults the new seeds cannot meet.
                outcome.forget_unmet_faults();
            }
            self.sums().add(&seed, outcome);
        }
    }

    fn sums(&self) -> MutexGuard<'_, Sums> {
        self.sums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Option<Seed> {
        let is_over = self.until.is_some_and(|until| Instant::now() >= until);
        if is_over || (self.args.fail_fast && !self.sums().failed.is_empty()) {
            return None;
        }
        let at = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(seed) = self.kept.get(at) {
            return Some(seed.clone());
        }
        let at = at - self.kept.len();
        (at < self.count).then(|| Seed {
            seed: self.first.wrapping_add(u64::try_from(at).unwrap_or(u64::MAX)),
            nodes: self.args.nodes,
            seconds: self.args.seconds,
            overlap: self.args.overlap,
            topics: self.args.topics,
            archive: self.args.archive,
            upgrade: self.args.upgrade,
        })
    }

    fn once(&self, seed: &Seed, trace: Option<&Path>) -> Result<Outcome> {
        let mut command = Command::new(&self.binary);
        command.args(seed.words());
        if let Some(trace) = trace {
            command.arg("--trace").arg(trace);
        }
        if seed.overlap {
            command.args(["--overlap", "true"]);
        } else if seed.topics {
            command.args(["--topics", "true"]);
        } else if seed.archive {
            command.args(["--archive", "true"]);
        } else if seed.upgrade {
            command.args(["--upgrade", "true"]);
        } else if self.args.splits {
            command.args(["--splits", "true"]);
        }
        if self.args.deep {
            command.args(["--deep", "true"]);
        }
        if let Some(history) = &self.args.history {
            command.arg("--history").arg(history);
        }
        if let Some(level) = &self.args.show {
            command.args(["--show", level]);
            command.stderr(Stdio::inherit());
        }
        let output = command.output().context("cannot start the simulation")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let report: Option<Report> = text
            .lines()
            .last()
            .and_then(|line| serde_json::from_str(line).ok());
        let Some(report) = report else {
            let error = String::from_utf8_lossy(&output.stderr);
            let lines: Vec<&str> = error.lines().collect();
            let shown = lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("\n");
            return Ok(Outcome::failed(format!("no report, {}:\n{shown}", output.status)));
        };
        Ok(Outcome::of(report))
    }

    /// The traces are compared line by line, so that the first difference can be shown.
    fn twice(&self, seed: &Seed) -> Result<Outcome> {
        let folder = repo::target_dir().join("sim").join("traces");
        fs::create_dir_all(&folder)?;
        let paths = ["a", "b"].map(|run| folder.join(format!("{}-{run}.txt", seed.seed)));
        let first = self.once(seed, Some(&paths[0]))?;
        let second = self.once(seed, Some(&paths[1]))?;
        if first.hash() == second.hash() && first.hash().is_some() {
            for path in &paths {
                fs::remove_file(path)?;
            }
            return Ok(first);
        }
        let shown = match difference(&paths[0], &paths[1])? {
            Some((line, one, other)) => format!("from line {line} on:\n  {one}\n  {other}"),
            None => "only in what the traces do not show, such as the number of disk operations".to_owned(),
        };
        let [one, other] = paths;
        Ok(Outcome::failed(format!(
            "two runs differ, {shown}\nsee {} and {}",
            one.display(),
            other.display()
        )))
    }
}

/// The first line in which two files differ.
fn difference(one: &Path, other: &Path) -> Result<Option<(usize, String, String)>> {
    let open = |path: &Path| -> Result<_> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(BufReader::new(file).lines())
    };
    let (mut one, mut other) = (open(one)?, open(other)?);
    for number in 1.. {
        let (left, right) = (one.next().transpose()?, other.next().transpose()?);
        if left.is_none() && right.is_none() {
            break;
        }
        if left != right {
            let text = |line: Option<String>| line.unwrap_or_else(|| "(the end)".to_owned());
            return Ok(Some((number, text(left), text(right))));
        }
    }
    Ok(None)
}

/// Says how one seed went.
fn tell_one(seed: &Seed, outcome: &Outcome) {
    match &outcome.report {
        Some(report) if outcome.failures.is_empty() => say(format_args!(
            "seed {}: ok, {} nodes, {:.0} simulated s, {} operations, trace {}",
            seed.seed,
            report.nodes(),
            report.simulated_ms as f64 / 1_000.0,
            report.counts.operations,
            report.trace_hash,
        )),
        report => {
            say(format_args!("seed {}: FAILED", seed.seed));
            if let Some(report) = report {
                say(format_args!("  drawn: {}", report.settings));
            }
            for failure in &outcome.failures {
                say(format_args!("  {failure}"));
            }
            say(format_args!("  again: {}", seed.replay()));
        }
    }
}
