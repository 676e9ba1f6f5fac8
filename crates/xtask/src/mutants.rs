//! Seeded faults: each is to be found by a check that was not written for it.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use laneway_core::mutant::{Mutant, VARIABLE};

use crate::repo::{self, cargo, run, say};

/// Lines of a failed baseline that are shown.
const TAIL_LINES: usize = 30;

/// What may find a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The property tests of the machine against the reference model.
    Model,
    /// The storage's tests against models, with a loss of power at every step.
    PowerLoss,
    /// The same of the log as Raft uses it.
    PowerLossOfLog,
    /// Simulated clusters, judged by the oracle.
    Simulation,
    /// Real processes, judged by the oracle: the words of a `chaos` run.
    Chaos(&'static [&'static str]),
}

impl Check {
    fn name(self) -> String {
        match self {
            Self::Model => "property tests of the machine".to_owned(),
            Self::PowerLoss => "power-loss tests of the storage".to_owned(),
            Self::PowerLossOfLog => "power-loss test of the Raft log".to_owned(),
            Self::Simulation => "simulation".to_owned(),
            Self::Chaos(words) => format!("chaos {}", words.join(" ")),
        }
    }
}

const STOPPED_LEADER: Check = Check::Chaos(&[
    "cluster",
    "--fault",
    "stop-leader",
    "--rounds",
    "8",
    "--stop-seconds",
    "3",
]);
const KILLED_LEADER: Check = Check::Chaos(&["cluster", "--fault", "kill-leader", "--rounds", "25"]);
const WIPED: Check = Check::Chaos(&[
    "matrix",
    "--fault",
    "wipe",
    "--workload",
    "dedup",
    "--minutes",
    "1",
]);
const TRANSFERS: Check = Check::Chaos(&[
    "matrix",
    "--fault",
    "kill-leader",
    "--workload",
    "transfers",
    "--minutes",
    "1",
]);
const CLOCK: Check = Check::Chaos(&["clock"]);
const LEASES: Check = Check::Chaos(&["lease-over-failover"]);

/// Which checks are to find it: the first that does is enough.
fn checks(mutant: Mutant) -> &'static [Check] {
    match mutant {
        Mutant::ExpiryCharges
        | Mutant::RetryCharges
        | Mutant::DeadLetterLeavesCursor
        | Mutant::BudgetOneShort
        | Mutant::PartialAckResetsBudget
        | Mutant::LeaseIdNotCompared
        | Mutant::AckBeyondBatch
        | Mutant::RepeatIsRunAgain
        | Mutant::KeptAnswersNotInCheckpoint
        | Mutant::LeasesNotInCheckpoint
        | Mutant::ReplayKeepsRow
        | Mutant::ExtensionShortens
        | Mutant::NewGroupStartsAtBeginning
        | Mutant::AckMovesAllGroups
        | Mutant::ExpiredLaneForgotten
        | Mutant::DelayIgnored
        | Mutant::TrimPassesCursor
        | Mutant::PreparedIsNotHeld => &[Check::Model],
        Mutant::PreparedDropsAlone => &[Check::Simulation, TRANSFERS],
        Mutant::AnswerBeforeSync | Mutant::DirectoryNotSynced | Mutant::TornTailTaken => &[Check::PowerLoss],
        Mutant::VoteNotSynced => &[Check::PowerLossOfLog],
        Mutant::DedupNotInSnapshot => &[Check::Simulation, WIPED],
        Mutant::ReadWithoutQuorum => &[Check::Simulation, STOPPED_LEADER],
        Mutant::LeaseByWallClock => &[Check::Simulation, CLOCK],
        Mutant::DuplicatesInFlightStored => &[Check::Simulation, KILLED_LEADER],
        Mutant::UnknownIsRepeated => &[Check::Simulation, KILLED_LEADER],
        Mutant::NoTicks => &[Check::Simulation, LEASES],
    }
}

#[derive(Args, Debug)]
pub(crate) struct MutantsArgs {
    /// Only these; `--list` names them all.
    names: Vec<String>,
    /// Name them, with what each breaks and what is to find it, and run nothing.
    #[arg(long)]
    list: bool,
}

/// How the checks fared against one fault.
struct Line {
    mutant: Mutant,
    found: Option<(Check, Duration)>,
}

/// Runs the checks without a fault, where they must pass, then against each; fails when one stays unfound.
pub(crate) fn run_all(args: &MutantsArgs) -> Result<()> {
    let mutants = chosen(&args.names)?;
    if args.list {
        for mutant in mutants {
            let finders: Vec<String> = checks(mutant).iter().map(|check| check.name()).collect();
            say(format_args!(
                "{}: {} Found by: {}",
                mutant.name(),
                mutant.breaks(),
                finders.join("; else ")
            ));
        }
        return Ok(());
    }
    let bench = Bench::default();
    let mut sound: Vec<Check> = Vec::new();
    let mut lines = Vec::new();
    for mutant in mutants {
        let mut found = None;
        for check in checks(mutant) {
            if !sound.contains(check) {
                say(format_args!("=== {}, without a fault", check.name()));
                bench.passes(*check)?;
                sound.push(*check);
            }
            say(format_args!("=== {}: {}", mutant.name(), check.name()));
            let started = Instant::now();
            let (finds, took) = (bench.finds(*check, mutant)?, started.elapsed());
            let word = if finds { "found" } else { "NOT found" };
            say(format_args!("{word} in {:.0} s", took.as_secs_f64()));
            if finds {
                found = Some((*check, took));
                break;
            }
        }
        lines.push(Line { mutant, found });
    }
    report(&lines)
}

fn chosen(names: &[String]) -> Result<Vec<Mutant>> {
    if names.is_empty() {
        return Ok(Mutant::ALL.to_vec());
    }
    let named = names.iter().map(|name| {
        let found = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
        found
            .copied()
            .with_context(|| format!("{name:?} is no seeded fault: `cargo xtask mutants --list` names them"))
    });
    named.collect()
}

fn report(lines: &[Line]) -> Result<()> {
    say("\n| Fault | Breaks | Found by | Seconds |\n| --- | --- | --- | --- |");
    for Line { mutant, found } in lines {
        let (by, seconds) = match found {
            Some((check, took)) => (check.name(), format!("{:.0}", took.as_secs_f64())),
            None => ("NOTHING".to_owned(), String::new()),
        };
        say(format_args!(
            "| {} | {} | {by} | {seconds} |",
            mutant.name(),
            mutant.breaks()
        ));
    }
    let found = lines.iter().filter(|line| line.found.is_some()).count();
    say(format_args!("{found} of {} found", lines.len()));
    ensure!(found == lines.len(), "{} not found", lines.len() - found);
    Ok(())
}

/// How a check ended.
struct Ended {
    success: bool,
    output: String,
}

/// Builds with seeded faults, in a folder of their own so that other builds stay as they are.
struct Bench {
    target: PathBuf,
}

impl Default for Bench {
    fn default() -> Self {
        Self {
            target: repo::target_dir().join("mutants"),
        }
    }
}

impl Bench {
    fn passes(&self, check: Check) -> Result<()> {
        let ended = self.run(check, None)?;
        if ended.success {
            return Ok(());
        }
        let lines: Vec<&str> = ended.output.lines().collect();
        let tail = lines.len().saturating_sub(TAIL_LINES);
        lines[tail..].iter().for_each(say);
        bail!(
            "{} fails without any fault: what it finds proves nothing",
            check.name()
        )
    }

    /// Whether the check says that the product is wrong; not that it could not run.
    fn finds(&self, check: Check, mutant: Mutant) -> Result<bool> {
        let ended = self.run(check, Some(mutant))?;
        let told = match check {
            Check::Model | Check::PowerLoss | Check::PowerLossOfLog => "test result: FAILED",
            Check::Simulation => "seeds failed",
            Check::Chaos(_) => "VIOLATION",
        };
        Ok(!ended.success && ended.output.contains(told))
    }

    fn run(&self, check: Check, mutant: Option<Mutant>) -> Result<Ended> {
        let mut command = match check {
            Check::Model => self.tests("laneway-sim", &["--test", "it"], "mutants", &["machine::"]),
            Check::PowerLoss => self.tests(
                "laneway-storage",
                &["--test", "it"],
                "mutants,failpoints",
                &["crash::", "model::", "twin"],
            ),
            Check::PowerLossOfLog => self.tests("laneway-raft", &["--lib"], "mutants", &["log_store::"]),
            Check::Simulation => self.simulation(),
            Check::Chaos(words) => self.chaos(words)?,
        };
        command.env_remove(VARIABLE);
        // A failure found here is no case for the regression files.
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
        if let Some(mutant) = mutant {
            command.env(VARIABLE, mutant.name());
        }
        command.stdin(Stdio::null());
        let ended = command.output().context("cannot start a check")?;
        let text = [ended.stdout, ended.stderr].concat();
        Ok(Ended {
            success: ended.status.success(),
            output: String::from_utf8_lossy(&text).into_owned(),
        })
    }

    fn tests(&self, package: &str, target: &[&str], features: &str, filters: &[&str]) -> Command {
        let mut command = cargo();
        command.args(["test", "--package", package, "--features", features]);
        command.args(target);
        command
            .arg("--target-dir")
            .arg(&self.target)
            .arg("--")
            .args(filters);
        command
    }

    fn simulation(&self) -> Command {
        let mut command = cargo();
        command.args(["xtask", "sim", "40", "--mutants", "--fail-fast"]);
        command
    }

    fn chaos(&self, words: &[&str]) -> Result<Command> {
        let mut broker = cargo();
        broker.args([
            "build",
            "--release",
            "--package",
            "laneway-server",
            "--features",
            "mutants",
        ]);
        run(broker.arg("--target-dir").arg(&self.target))?;
        run(cargo().args(["build", "--release", "--package", "chaos-tests"]))?;
        let mut command = Command::new(repo::target_dir().join("release").join("chaos"));
        command.args(words);
        command
            .arg("--binary")
            .arg(self.target.join("release").join("laneway"));
        Ok(command)
    }
}
