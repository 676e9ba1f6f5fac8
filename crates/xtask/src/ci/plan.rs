//! Chooses what the release check still has to run, and records what passes.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::inputs::{Inputs, Tree};
use super::passes::{self, Part};
use super::steps::RELEASE;
use super::{CiArgs, Phase, Program, Report, Step, chosen};
use crate::repo::say;
use crate::{flood, mutants, release};

/// The day in UTC on which this run began.
static TODAY: LazyLock<u64> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 86_400);

#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    run: CiArgs,
    /// Also run what has a recorded pass.
    #[arg(long)]
    all: bool,
    /// Print what has no recorded pass for its present inputs, and run nothing.
    #[arg(long, conflicts_with = "list")]
    todo: bool,
    /// Write the recorded times to docs/testing.md, and run nothing.
    #[arg(long, exclusive = true)]
    times: bool,
    /// Print the steps that an edit of this file or folder would void, with their recorded minutes.
    #[arg(long, value_name = "PATH", exclusive = true)]
    voids: Option<PathBuf>,
    /// Check this commit in a worktree of its own, so that later edits void nothing.
    #[arg(long, value_name = "REV")]
    commit: Option<String>,
    /// Only the steps of this job of the release workflow.
    // `.ci/run` would take a separate word for a step.
    #[arg(long, require_equals = true, conflicts_with = "steps")]
    job: Option<Job>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Job {
    Packages,
    Simulation,
    Mutants,
    Upgrades,
    Rest,
}

/// A step and its parts to run. Without parts, it runs whole and is not recorded.
pub(super) type Planned = (Step, Vec<Part>);

pub(crate) fn release_check(args: &ReleaseArgs) -> Result<()> {
    if args.times {
        return passes::write_times(RELEASE);
    }
    if let Some(path) = &args.voids {
        return print_voided(path);
    }
    if let Some(revision) = &args.commit
        && !passes::is_redirected()
    {
        return super::commit::check(revision, args.todo || args.run.list);
    }
    let mut steps = chosen(RELEASE, &args.run.steps)?;
    steps.retain(|step| args.job.is_none_or(|job| step.job() == job));
    if args.run.list {
        steps.iter().for_each(|step| say(step.name));
        return Ok(());
    }
    // A build runs unasked only for a step that is still to do.
    steps.retain(|step| args.run.steps.is_empty() || args.run.steps.iter().any(|name| name == step.name));
    let (tree, passes) = (Tree::read()?, passes::read()?);
    let pending = |step: &Step| -> Result<Vec<Part>> {
        let mut parts = step.parts(&tree)?;
        // A build that is already there takes no time, so it keeps its first record.
        if !args.all || step.is_build() {
            parts.retain(|part| passes.get(&part.name).is_none_or(|pass| pass.hash != part.hash));
        }
        Ok(parts)
    };
    let mut names = Vec::new();
    for step in &steps {
        if args.all || !pending(step)?.is_empty() {
            names.push(step.name.to_owned());
        }
    }
    let passed = steps.len() - names.len();
    say(format_args!(
        "=== {passed} of {} steps have a recorded pass",
        steps.len()
    ));
    if names.is_empty() {
        return Ok(());
    }
    let mut plan = Vec::new();
    for step in chosen(RELEASE, &names)? {
        plan.push((step, pending(&step)?));
    }
    if args.todo {
        let parts = plan.iter().flat_map(|(_, parts)| parts);
        parts.for_each(|part| say(&part.name));
        return Ok(());
    }
    super::run_plan("release-check", &plan, &args.run)
}

fn print_voided(path: &Path) -> Result<()> {
    let (passes, mut total) = (passes::read()?, 0);
    for (step, parts) in voided(&Tree::read()?, path)? {
        let recorded = Vec::from_iter(parts.iter().filter_map(|part| passes.get(&part.name)));
        let seconds: u64 = recorded.iter().map(|pass| pass.times[0]).sum();
        let note = if recorded.len() < parts.len() {
            ", and parts that have never passed"
        } else {
            ""
        };
        say(format_args!(
            "{:>4} min  {}{note}",
            seconds.div_ceil(60),
            step.name
        ));
        total += seconds;
    }
    say(format_args!("{:>4} min  in all", total.div_ceil(60)));
    Ok(())
}

/// What would have to pass again after an edit at `path`.
fn voided(tree: &Tree, path: &Path) -> Result<Vec<Planned>> {
    let [before, after] = tree.around_edit(path)?;
    let mut plan = Vec::new();
    for step in RELEASE {
        let (passed, mut parts) = (step.parts(&before)?, step.parts(&after)?);
        parts.retain(|part| !passed.contains(part));
        plan.extend((!parts.is_empty()).then_some((*step, parts)));
    }
    Ok(plan)
}

pub(super) fn run((step, parts): &Planned) -> Result<Vec<Report>> {
    parts.iter().try_for_each(Part::forget)?;
    // The mutants share their runs without a mutant, so one process runs and records them all.
    if parts.is_empty() || step.name == "mutants" {
        return Ok(vec![step.run(step.name, parts)?]);
    }
    let mut reports = Vec::new();
    for part in parts {
        let report = step.run(&part.name, std::slice::from_ref(part))?;
        if report.failure.is_none() {
            part.record([report.seconds, report.cpu_seconds], &step.parts(&Tree::read()?)?)?;
        }
        reports.push(report);
    }
    Ok(reports)
}

impl Step {
    pub(super) fn parts(&self, tree: &Tree) -> Result<Vec<Part>> {
        self.parts_on(tree, *TODAY)
    }

    fn parts_on(&self, tree: &Tree, day: u64) -> Result<Vec<Part>> {
        let mut command = format!("{:?}", self.program);
        // Advisories are published without any change to the tree.
        if self.name == "advisories" {
            command += &format!(" on day {day}");
        }
        let mut hash = tree.hash(self.inputs, &command)?;
        if let Some(task) = self.task() {
            hash = tree.hash(Inputs::Task(task), &hash)?;
        }
        let each = |option: &str, names: Vec<String>| {
            Vec::from_iter(names.iter().map(|name| Part {
                name: format!("{}/{name}", self.name),
                hash: hash.clone(),
                argument: Some(format!("{option}={name}")),
            }))
        };
        Ok(match self.name {
            "mutants" => mutants::parts(tree)?,
            "upgrade" => each("--only", release::check_names()),
            "flood" => each("--part", flood::part_names()?),
            name => vec![Part {
                name: name.to_owned(),
                hash,
                argument: None,
            }],
        })
    }

    /// The module of xtask that runs the step. The inputs of `binary` name its few files themselves.
    fn task(&self) -> Option<&'static str> {
        use Program::{Disturb, Inspect, Measure, Xtask};
        let (Xtask(arguments) | Inspect(arguments) | Measure(arguments) | Disturb(arguments)) = self.program
        else {
            return None;
        };
        Some(match arguments.split(' ').next()? {
            "upgrade" => "release",
            "monitoring" => "deploy",
            name => name,
        })
    }

    fn job(&self) -> Job {
        match (self.name, self.phase) {
            ("mutants", _) => Job::Mutants,
            ("upgrade", _) => Job::Upgrades,
            (_, Phase::Package | Phase::Quiet) => Job::Packages,
            (_, Phase::Background) => Job::Simulation,
            _ => Job::Rest,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repo;

    #[test]
    fn edit_of_a_test_or_a_decision_voids_no_long_step() {
        let tree = Tree::read().unwrap();
        let steps = |path: &str| {
            let plan = voided(&tree, Path::new(path)).unwrap();
            Vec::from_iter(plan.iter().map(|(step, _)| step.name)).join(" ")
        };
        let rust = "dist licenses advisories build test platforms clippy";
        assert_eq!(steps("crates/xtask/src/tidy.rs"), rust);
        for test in [
            "laneway-core/src/partition/messages/tests.rs",
            "laneway-node/tests/it/main.rs",
        ] {
            assert_eq!(steps(&format!("crates/{test}")), format!("{rust} mutants"));
        }
        assert_eq!(
            steps("crates/clients/python/tests/test_waits.py"),
            "dist licenses advisories build test packages older-celery frameworks faults rotations workers any-language"
        );
        assert_eq!(steps("chaos-tests/flood"), format!("{rust} flood"));
        assert_eq!(steps("docs/adr"), "licenses advisories test");
        let of_the_engine = steps("crates/laneway-core/src/lib.rs");
        assert_eq!(of_the_engine.split(' ').count(), RELEASE.len());
    }

    #[test]
    fn only_the_pass_of_advisories_ends_with_the_day() {
        let tree = Tree::read().unwrap();
        let expires = |step: &&Step| step.parts_on(&tree, 1).unwrap() != step.parts_on(&tree, 2).unwrap();
        let expiring = Vec::from_iter(RELEASE.iter().filter(expires).map(|step| step.name));
        assert_eq!(expiring, ["advisories"]);
    }

    #[test]
    fn steps_name_the_pages_and_modules_that_their_python_tests_read() {
        let tree = Tree::read().unwrap();
        let is_read = |step: &str, path: &str| {
            let step = RELEASE.iter().find(|it| it.name == step).unwrap();
            let trees = tree.around_edit(Path::new(path)).unwrap();
            let [before, after] = trees.map(|tree| step.parts(&tree).unwrap());
            assert!(before != after, "{} must read {path}", step.name);
        };
        let tests = "crates/clients/python/tests";
        let source = |module: &str| repo::read(Path::new(&format!("{tests}/{module}.py")));
        for rest in source("slow_frameworks").unwrap().split("page(\"").skip(1) {
            is_read("frameworks", &format!("docs/{}", rest.split('"').next().unwrap()));
        }
        let mut modules = vec!["slow_celery".to_owned(), "conftest".to_owned()];
        let mut at = 0;
        while let Some(module) = modules.get(at).cloned() {
            is_read("celery", &format!("{tests}/{module}.py"));
            for line in source(&module).unwrap().lines() {
                if let ["from" | "import", name, ..] = Vec::from_iter(line.split_whitespace())[..]
                    && source(name).is_ok()
                    && !modules.iter().any(|it| it == name)
                {
                    modules.push(name.to_owned());
                }
            }
            at += 1;
        }
    }
}
