//! Runs the steps of `.ci/run` or of the release check.
//!
//! The workspace is compiled once, in the profile `ci`, and every step runs those binaries. Tests of real
//! clusters spend much of their time waiting, so two series of them run at once, and the steps that only
//! compute run beside them at the lowest priority.
//!
//! A release also builds the packaged binary, and measures it.

pub(crate) mod build;
mod commit;
pub(crate) mod inputs;
mod output;
pub(crate) mod passes;
pub(crate) mod plan;
mod steps;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;

use self::Phase::{Background, Build, Heavy, Light, Lint, Package, Quiet, Source};
use self::Program::{Cargo, Disturb, FullTest, Inspect, Measure, Release, Test, Xtask};
use self::inputs::Inputs;
use self::output::{StepFailure, run_step};
use self::passes::Part;
use self::plan::Planned;
use crate::broker::Broker;
use crate::repo::{self, say};

/// The steps of one series run in order. The series run side by side.
const SERIES: [&[Phase]; 3] = [&[Heavy], &[Light], &[Background, Lint]];

#[derive(Args, Debug)]
pub(crate) struct CiArgs {
    /// Only these steps, and the builds that they need.
    steps: Vec<String>,
    /// Print the steps, and run nothing.
    #[arg(long)]
    list: bool,
    /// Run one step at a time.
    #[arg(long)]
    serial: bool,
    /// Also fuzz each target for this long, which takes an instrumented build.
    #[arg(long, env = "FUZZ_SECONDS", default_value_t = 0)]
    fuzz_seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Runs first and alone, because the brokers that record a profile need a quiet machine.
    Package,
    /// Reads source files only.
    Source,
    Build,
    /// Depends on real time, and runs several brokers or clusters at once.
    Heavy,
    /// Depends on real time, and runs one broker or cluster at a time.
    Light,
    /// Gives the same result however little CPU it gets.
    Background,
    /// Like `Background`, and needs no binaries.
    Lint,
    /// Runs last and alone, because its bounds need a quiet machine.
    Quiet,
}

/// A program and its arguments.
#[derive(Clone, Copy, Debug)]
enum Program {
    Cargo(&'static str),
    /// `cargo test` on the shared build.
    Test(&'static str),
    /// The same, with the random searches, crash loops and floods at their full size.
    FullTest(&'static str),
    /// A task that runs the shared build's binaries.
    Xtask(&'static str),
    /// A task that reads the shared build through cargo.
    Inspect(&'static str),
    /// A task that makes its own release build.
    Release(&'static str),
    /// A task that runs the packaged binary.
    Measure(&'static str),
    /// The same, under the faults of the shared build's `chaos`.
    Disturb(&'static str),
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    phase: Phase,
    program: Program,
    inputs: Inputs<'static>,
}

struct Report {
    step: &'static str,
    /// The name of the step, or of its part.
    name: String,
    seconds: u64,
    cpu_seconds: u64,
    failure: Option<StepFailure>,
}

/// Runs the chosen steps of `.ci/run`, which never reads the recorded passes.
pub(crate) fn run_all(args: &CiArgs) -> Result<()> {
    let steps = chosen(steps::CI, &args.steps)?;
    if args.list {
        steps.iter().for_each(|step| say(step.name));
        return Ok(());
    }
    let plan = Vec::from_iter(steps.into_iter().map(|step| (step, Vec::new())));
    run_plan("ci", &plan, args)
}

/// Prints how long each step took. Only a failed build stops the run early.
fn run_plan(task: &str, plan: &[Planned], args: &CiArgs) -> Result<()> {
    let started = Instant::now();
    let run = |phases: &[Phase]| -> Result<Vec<Report>> {
        let mut reports = Vec::new();
        for planned in plan.iter().filter(|(step, _)| phases.contains(&step.phase)) {
            reports.extend(plan::run(planned)?);
        }
        Ok(reports)
    };
    let run_series = |series: &[&[Phase]]| -> Result<Vec<Report>> {
        let reports: Result<Vec<_>> = if args.serial {
            series.iter().copied().map(run).collect()
        } else {
            std::thread::scope(|scope| {
                let threads = Vec::from_iter(series.iter().map(|phases| scope.spawn(move || run(phases))));
                threads
                    .into_iter()
                    .map(|thread| thread.join().expect("steps do not panic"))
                    .collect()
            })
        };
        Ok(reports?.into_iter().flatten().collect())
    };
    let mut reports = run(&[Package])?;
    reports.extend(run_series(&[&[Source], &[Build]])?);
    if reports
        .iter()
        .all(|report| report.name != "build" || report.failure.is_none())
    {
        reports.extend(run_series(&SERIES)?);
        reports.extend(run(&[Quiet])?);
    }
    summarize(task, &reports, started)?;
    if args.fuzz_seconds > 0 {
        crate::fuzz::run_each(args.fuzz_seconds)?;
    }
    Ok(())
}

fn chosen(all: &[Step], names: &[String]) -> Result<Vec<Step>> {
    let known: Vec<_> = all.iter().map(|step| step.name).collect();
    for name in names {
        ensure!(
            known.contains(&name.as_str()),
            "there is no step {name:?}; the steps are {}",
            known.join(", ")
        );
    }
    let is_named = |step: &Step| names.is_empty() || names.iter().any(|name| name == step.name);
    let is_chosen = |step: &Step| is_named(step) || all.iter().any(|it| is_named(it) && it.needs(step));
    Ok(all.iter().copied().filter(is_chosen).collect())
}

fn summarize(task: &str, reports: &[Report], started: Instant) -> Result<()> {
    let mut failed = Vec::new();
    for report in reports {
        if let Some(failure) = &report.failure {
            say(format_args!("=== why {} failed", report.name));
            failure.lines().for_each(say);
            failed.push(report.step);
        }
    }
    failed.dedup();
    say(format_args!("=== summary: {} s", started.elapsed().as_secs()));
    for report in reports {
        let word = if report.failure.is_none() { "ok" } else { "FAILED" };
        say(format_args!(
            "{:>6} s {:>6} CPU s  {word:<6}  {}",
            report.seconds, report.cpu_seconds, report.name
        ));
    }
    ensure!(
        failed.is_empty(),
        "to repeat the failed steps: cargo xtask {task} {}",
        failed.join(" ")
    );
    Ok(())
}

impl Step {
    const fn new(name: &'static str, phase: Phase, program: Program) -> Self {
        let inputs = Inputs::Without(&[]);
        Self {
            name,
            phase,
            program,
            inputs,
        }
    }

    /// Narrows the inputs from the whole tree.
    const fn reading(self, inputs: Inputs<'static>) -> Self {
        Self { inputs, ..self }
    }

    fn is_build(&self) -> bool {
        matches!(self.name, "build" | "binary")
    }

    fn needs(&self, other: &Self) -> bool {
        match other.name {
            "build" => self.needs_build(),
            "binary" => matches!(self.phase, Package | Quiet),
            _ => false,
        }
    }

    fn needs_build(&self) -> bool {
        matches!(self.phase, Heavy | Light | Background) || matches!(self.program, Disturb(_))
    }

    fn run(&self, name: &str, parts: &[Part]) -> Result<Report> {
        say(format_args!("=== {name}"));
        let started = Instant::now();
        let times = tempfile::NamedTempFile::new()?;
        let mut command = self.command(times.path())?;
        command.args(parts.iter().flat_map(|part| &part.argument));
        // Without a broker, the examples in the Rust client's doc comments are only compiled.
        let start = || Broker::start("doc-examples", &build::folder().join("laneway"));
        let broker = (self.name == "test").then(start).transpose()?;
        if let Some(broker) = &broker {
            command.env("DOC_EXAMPLES_URL", &broker.url);
        }
        let failure = run_step(name, &mut command).err();
        let times = fs::read_to_string(times.path())?;
        let user_and_system = times.split_whitespace().rev().take(2);
        Ok(Report {
            step: self.name,
            name: name.to_owned(),
            seconds: started.elapsed().as_secs(),
            cpu_seconds: user_and_system.flat_map(str::parse::<u64>).sum(),
            failure,
        })
    }

    /// The command writes its CPU seconds to the file `times`.
    fn command(&self, times: &Path) -> Result<Command> {
        let mut command = repo::command("bash");
        let timed = r#"TIMEFORMAT='%0U %0S'; { time nice "$@" 2>&1; } 2>"$0""#;
        command.args(["-c", timed]).arg(times);
        let yields = matches!(self.phase, Background | Lint);
        command.args(["-n", if yields { "19" } else { "0" }]);
        command.env(repo::PREBUILT, build::folder());
        // Fewer than in a plain run, because other steps run beside the tests.
        command.env("RUST_TEST_THREADS", "4");
        match self.program {
            Cargo(arguments) => {
                command
                    .arg(repo::cargo().get_program())
                    .args(arguments.split(' '));
                command.env("RUSTFLAGS", crate::sim::rustflags());
            }
            Test(option) | FullTest(option) => {
                command.arg(repo::cargo().get_program());
                build::set_environment(command.args(build::TEST.split(' ')).arg(option));
                if matches!(self.program, FullTest(_)) {
                    command.env(laneway_rig::FULL_TESTS, "1");
                }
            }
            Xtask(arguments) | Inspect(arguments) | Release(arguments) | Measure(arguments)
            | Disturb(arguments) => {
                command.arg(std::env::current_exe().context("cannot find the xtask binary")?);
                command.args(arguments.split(' '));
                if matches!(self.program, Release(_) | Measure(_) | Disturb(_)) {
                    command.env_remove(repo::PREBUILT);
                    command.env(repo::PREBUILT_CHAOS, build::folder().join("chaos"));
                }
                if matches!(self.program, Measure(_) | Disturb(_)) {
                    command.arg("--binary").arg(crate::dist::packaged_binary()?);
                }
                if self.needs_build() && matches!(self.program, Xtask(_)) {
                    command.env("CARGO", repo::root().join("crates/xtask/scripts/prebuilt-cargo"));
                }
            }
        }
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_is_added_only_for_steps_that_run_its_binaries() {
        let names = |all: &[Step], name: &str| -> Vec<_> {
            let steps = chosen(all, &[name.to_owned()]).unwrap();
            steps.iter().map(|step| step.name).collect()
        };
        assert_eq!(names(steps::CI, "tidy"), ["tidy"]);
        assert_eq!(names(steps::RELEASE, "clippy"), ["clippy"]);
        assert_eq!(names(steps::RELEASE, "flood"), ["binary", "flood"]);
        assert_eq!(names(steps::RELEASE, "clock"), ["binary", "build", "clock"]);
        assert_eq!(names(steps::CI, "sim"), ["build", "sim"]);
        assert_eq!(names(steps::CI, "api"), ["build", "api"]);
        assert_eq!(names(steps::CI, "chaos"), ["build", "chaos"]);
        assert_eq!(chosen(steps::CI, &[]).unwrap().len(), steps::CI.len());
    }

    #[test]
    fn unknown_step_is_refused() {
        let error = chosen(steps::CI, &["mutants".to_owned()]).err().unwrap();
        assert!(error.to_string().contains("the steps are tidy, "), "{error}");
    }
}
