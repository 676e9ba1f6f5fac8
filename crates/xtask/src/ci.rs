//! The steps of `.ci/run`.
//!
//! The workspace is compiled once, in the profile `ci`, and every step runs those binaries. Tests of real clusters spend much of
//! their time waiting, so the steps that only compute run beside them at the lowest priority.

mod output;

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::PossibleValuesParser;

use self::Phase::{Background, Build, Foreground, Lint, Source};
use self::Program::{Cargo, Check, Xtask};
use self::output::{StepFailure, run_step};
use crate::repo::{self, say};

const STEPS: &[Step] = &[
    Step::new("tidy", Source, Xtask("tidy")),
    Step::new("scripts", Source, Xtask("lint-scripts")),
    Step::new("licenses", Source, Xtask("licenses")),
    // Packages and features must match those of `test`, or cargo compiles again.
    Step::new(
        "build",
        Build,
        Cargo("test --workspace --features failpoints --no-run"),
    ),
    Step::new(
        "test",
        Foreground,
        Cargo("test --workspace --features failpoints --no-fail-fast"),
    ),
    Step::new("dist", Foreground, Xtask("dist --check")),
    Step::new("walkthrough", Foreground, Xtask("walkthrough")),
    Step::new("clients", Foreground, Xtask("clients --nodes 1")),
    Step::new("libraries", Foreground, Xtask("libraries")),
    Step::new("console", Foreground, Xtask("console")),
    Step::new("deploy", Foreground, Xtask("deploy-check")),
    Step::new("chaos", Foreground, Xtask("chaos --smoke")),
    // Fixed seeds, so that a failure comes from the change and not from the draw.
    Step::new("sim", Background, Xtask("sim 50 --seed 1 --seconds 20")),
    Step::new(
        "splits",
        Background,
        Xtask("sim 3 --seed 0 --nodes 3 --seconds 10 --splits --skip-regressions"),
    ),
    Step::new(
        "overlap",
        Background,
        Xtask("sim 12 --seed 1 --seconds 20 --overlap --skip-regressions"),
    ),
    Step::new(
        "topics",
        Background,
        Xtask("sim 6 --seed 1 --seconds 20 --topics --skip-regressions"),
    ),
    Step::new(
        "archive",
        Background,
        Xtask("sim 4 --seed 1 --seconds 20 --archive --skip-regressions"),
    ),
    Step::new(
        "determinism",
        Background,
        Xtask("sim 4 --seed 1 --seconds 10 --twice --skip-regressions"),
    ),
    Step::new(
        "clippy",
        Lint,
        Cargo("clippy --workspace --all-targets --all-features -- -D warnings"),
    ),
    Step::new("api", Lint, Xtask("api")),
    // The shared build has test features on, which could hide an error in what users compile.
    Step::new("default-features", Lint, Check("laneway-server")),
];

#[derive(Args, Debug)]
pub(crate) struct CiArgs {
    /// Only these steps, and `build` if they need it.
    #[arg(value_parser = PossibleValuesParser::new(STEPS.iter().map(|step| step.name)))]
    steps: Vec<String>,
    /// Run one step at a time.
    #[arg(long)]
    serial: bool,
    /// Also fuzz each target for this long, which takes an instrumented build.
    #[arg(long, env = "FUZZ_SECONDS", default_value_t = 0)]
    fuzz_seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Reads source files only.
    Source,
    Build,
    /// Depends on real time.
    Foreground,
    /// Gives the same result however little CPU it gets.
    Background,
    /// Follows `Background` at the same priority, and needs no binaries.
    Lint,
}

/// A program and its arguments.
#[derive(Clone, Copy)]
enum Program {
    Cargo(&'static str),
    /// `cargo check` of one package. It reuses the dependencies that `api` compiles, which have the same features.
    Check(&'static str),
    Xtask(&'static str),
}

#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    phase: Phase,
    program: Program,
}

struct Report {
    name: &'static str,
    seconds: u64,
    failure: Option<StepFailure>,
}

/// Runs the chosen steps and prints how long each took. Only a failed build stops the run early.
pub(crate) fn run_all(args: &CiArgs) -> Result<()> {
    let started = Instant::now();
    let steps = chosen(&args.steps);
    let run = |phases: &[Phase]| -> Result<Vec<Report>> {
        steps
            .iter()
            .filter(|step| phases.contains(&step.phase))
            .map(Step::run)
            .collect()
    };
    let mut reports = run(&[Source])?;
    let build = run(&[Build])?;
    let is_built = build.iter().all(|report| report.failure.is_none());
    reports.extend(build);
    if is_built {
        let (foreground, background) = if args.serial {
            (run(&[Foreground]), run(&[Background, Lint]))
        } else {
            std::thread::scope(|scope| {
                let background = scope.spawn(|| run(&[Background, Lint]));
                (run(&[Foreground]), background.join().expect("steps do not panic"))
            })
        };
        reports.extend(foreground?.into_iter().chain(background?));
    }
    summarize(&reports, started)?;
    if args.fuzz_seconds > 0 {
        crate::fuzz::run_each(args.fuzz_seconds)?;
    }
    Ok(())
}

fn chosen(names: &[String]) -> Vec<Step> {
    let is_named = |step: &Step| names.is_empty() || names.iter().any(|name| name == step.name);
    let needs_build = STEPS.iter().any(|step| is_named(step) && step.needs_build());
    let is_chosen = |step: &Step| is_named(step) || (needs_build && step.phase == Build);
    STEPS.iter().copied().filter(is_chosen).collect()
}

fn summarize(reports: &[Report], started: Instant) -> Result<()> {
    let mut failed = Vec::new();
    for report in reports {
        if let Some(failure) = &report.failure {
            say(format_args!("=== why {} failed", report.name));
            failure.lines().for_each(say);
            failed.push(report.name);
        }
    }
    say(format_args!("=== summary: {} s", started.elapsed().as_secs()));
    for report in reports {
        let word = if report.failure.is_none() { "ok" } else { "FAILED" };
        say(format_args!(
            "{:>6} s  {word:<6}  {}",
            report.seconds, report.name
        ));
    }
    ensure!(
        failed.is_empty(),
        "to repeat the failed steps: cargo xtask ci {}",
        failed.join(" ")
    );
    Ok(())
}

impl Step {
    const fn new(name: &'static str, phase: Phase, program: Program) -> Self {
        Self { name, phase, program }
    }

    fn needs_build(&self) -> bool {
        matches!(self.phase, Foreground | Background)
    }

    fn run(&self) -> Result<Report> {
        say(format_args!("=== {}", self.name));
        let started = Instant::now();
        let failure = run_step(self.name, &mut self.command()?).err();
        Ok(Report {
            name: self.name,
            seconds: started.elapsed().as_secs(),
            failure,
        })
    }

    fn command(&self) -> Result<Command> {
        let mut command = repo::command("nice");
        let yields = matches!(self.phase, Background | Lint);
        command.args(["-n", if yields { "19" } else { "0" }]);
        command.env(repo::PREBUILT, repo::target_dir().join("ci"));
        match self.program {
            Cargo(arguments) => {
                let mut arguments = arguments.split(' ');
                command.arg(repo::cargo().get_program()).args(arguments.next());
                command.args(["--profile", "ci"]).args(arguments);
                command.env("RUSTFLAGS", crate::sim::rustflags());
                let wrapper = repo::root().join("crates/xtask/scripts/ci-rustc");
                command.env("RUSTC_WORKSPACE_WRAPPER", wrapper);
            }
            Check(package) => {
                command.arg(repo::cargo().get_program());
                command.args(["check", "--package", package]);
                command.env("CARGO_INCREMENTAL", "0");
                command.env("CARGO_TARGET_DIR", crate::api::target_dir());
            }
            Xtask(arguments) => {
                command.arg(std::env::current_exe().context("cannot find the xtask binary")?);
                command.args(arguments.split(' '));
                if self.needs_build() {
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
        let names =
            |name: &str| -> Vec<_> { chosen(&[name.to_owned()]).iter().map(|step| step.name).collect() };
        assert_eq!(names("tidy"), ["tidy"]);
        assert_eq!(names("clippy"), ["clippy"]);
        assert_eq!(names("api"), ["api"]);
        assert_eq!(names("sim"), ["build", "sim"]);
        assert_eq!(names("chaos"), ["build", "chaos"]);
        assert_eq!(chosen(&[]).len(), STEPS.len());
    }
}
