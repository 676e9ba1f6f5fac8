//! Chooses what the release check still has to run, and records what passes.

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::inputs::Tree;
use super::passes::{self, Part};
use super::steps::RELEASE;
use super::{CiArgs, Phase, Report, Step, chosen};
use crate::repo::say;
use crate::{flood, mutants, release};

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
        let hash = tree.hash(self.inputs, &format!("{:?}", self.program))?;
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
