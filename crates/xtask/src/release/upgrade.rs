//! Checks this tree against the previous release: a rolling upgrade, and that release's own outside checks.

mod ctl;
mod failures;
mod libraries;
mod suites;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use crate::broker::scratch;
use crate::release::{self, OLDEST_ROLLING, PREVIOUS, PREVIOUS_VERSION};
use crate::repo::{self, run, say};
use crate::walkthrough;

/// The differences that are no faults: they correct a wrong result, close a security hole, or change only
/// internals that an old test relies on. Each has the check that finds it, the name under which it is
/// reported, and the reason. A new release starts with an empty list.
#[rustfmt::skip]
const ACCEPTED: &[(Check, &str, &str)] = &[
    (Check::Python, "test_options.py::test_the_table_has_each_option_with_its_default[Message queue options]", NEW_OPTIONS),
    (Check::Python, "test_options.py::test_the_table_has_each_option_with_its_default[Lane queue options]", NEW_OPTIONS),
    (Check::Python, "test_options.py::test_the_table_has_each_flag_of_the_worker_command", NEW_OPTIONS),
    (Check::Python, "test_worker_rules.py::test_only_last_attempts_wait_for_a_suspect", ISOLATION),
    (Check::Python, "test_worker_rules.py::test_a_parent_keeps_its_child_out_only_for_a_time[suspect last-3-10]", ISOLATION),
    (Check::Python, "test_worker_rules.py::test_a_parent_keeps_its_child_out_only_for_a_time[last suspect-3-10]", ISOLATION),
    (Check::Python, "test_worker_rules.py::test_a_parent_keeps_its_child_out_only_for_a_time[suspect suspect-3-10]", ISOLATION),
    (Check::Python, "test_job_functions.py::test_a_job_backs_off_if_its_queue_has_no_dead_letter_queue", OWN_LIMIT),
    (Check::Python, "test_attempts.py::test_a_spent_task_that_cannot_be_cancelled_is_held", OWN_LIMIT),
    (Check::Python, "test_job_functions.py::test_what_no_retry_can_fix_is_dead_lettered_at_once", PROGRESS),
    (Check::Python, "test_failures.py::test_a_stack_starts_at_the_jobs_function[--concurrency]", PROGRESS),
    (Check::Python, "test_failures.py::test_a_stack_starts_at_the_jobs_function[--processes]", PROGRESS),
    (Check::Python, "test_planner.py::test_case[a worker that keeps up spreads its spare handlers over three nodes]", FEWER_POLLS),
    (Check::Python, "test_planner.py::test_case[a poll is replaced at its node]", FEWER_POLLS),
    (Check::Python, "test_planner.py::test_case[after a standby's refusal, polls stay at one node]", FEWER_POLLS),
    (Check::Python, "test_planner.py::test_case[without a backlog, acks go alone]", FEWER_POLLS),
    (Check::Python, "test_planner.py::test_the_file_has_the_librarys_constants", FEWER_POLLS),
    (Check::Python, "test_overlap.py::test_polls_spread_over_the_nodes_and_ask_only_for_spare_handlers", FEWER_POLLS),
    (Check::Typescript, "the table \"Message queue options\" has each option", NEW_OPTIONS),
    (Check::Typescript, "the table \"Lane queue options\" has each option", NEW_OPTIONS),
    (Check::Typescript, "the table has each flag of the worker command", NEW_OPTIONS),
    (Check::Typescript, "the rules hold with LANEWAY_TEST_SEED=19", ISOLATION),
    (Check::Typescript, "a cluster that refuses a delay gets a plain release", ISOLATION),
    (Check::Typescript, "a job backs off if its queue has no dead-letter queue", OWN_LIMIT),
    (Check::Typescript, "a value that the broker cannot take dead-letters only its own job", PROGRESS),
    (Check::Typescript, "a worker that keeps up spreads its spare handlers over three nodes", FEWER_POLLS),
    (Check::Typescript, "a poll is replaced at its node", FEWER_POLLS),
    (Check::Typescript, "after a standby's refusal, polls stay at one node", FEWER_POLLS),
    (Check::Typescript, "without a backlog, acks go alone", FEWER_POLLS),
    (Check::Typescript, "fifo: spare handlers wait neither for an open receive nor for acks", FEWER_POLLS),
    (Check::Typescript, "standard: spare handlers wait neither for an open receive nor for acks", FEWER_POLLS),
    (Check::Typescript, "polls spread over the nodes and ask only for spare handlers", FEWER_POLLS),
    (Check::Rust, "library_jobs::hopeless_jobs_are_dead_lettered_at_once_and_an_unknown_one_is_retried", PROGRESS),
];

const NEW_OPTIONS: &str = "the old manual lacks the options that were added since";
const ISOLATION: &str = "three lost leases isolate a job for 1 s, so that long jobs resume after deploys";
const FEWER_POLLS: &str = "a worker opens more than one poll only as its rate of jobs rises";
const OWN_LIMIT: &str = "a job fails at its own limit also without a dead-letter queue";
const PROGRESS: &str = "progress that the broker cannot take no longer fails its job";

/// The pages of the previous release whose `sh` blocks are a whole example.
const PAGES: [&str; 7] = [
    "README.md",
    "docs/message-queues.md",
    "docs/job-controls.md",
    "docs/topics.md",
    "docs/state.md",
    "docs/stuck-lanes.md",
    "docs/backup.md",
];

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// A binary of the previous release, instead of building one. One of an earlier release leaves out `ctl`
    /// and `mixed`.
    #[arg(long, value_name = "PATH")]
    from_binary: Option<PathBuf>,
    /// Only these checks [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Check>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Check {
    /// The examples of the previous release's manual.
    Manual,
    /// Its `ctl` as the client of today's broker, and its documented commands with today's `ctl`.
    Ctl,
    /// Its libraries' scenarios.
    Libraries,
    /// Its Python tests and type checks, with today's library.
    Python,
    /// Its TypeScript tests and type checks, with today's library.
    Typescript,
    /// Its tests of the Rust client, with today's client.
    Rust,
    /// A rolling upgrade under load, a rollback and a finalization.
    Rolling,
    /// The chaos tests of state, jobs and topics, with one of the three nodes on the previous release.
    Mixed,
    /// The rolling upgrade from release 0.2.
    Oldest,
}

impl Check {
    fn name(&self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(crate) fn check_names() -> Vec<String> {
    Check::value_variants().iter().map(Check::name).collect()
}

/// Runs every chosen check, also after one has failed.
pub(crate) fn test_upgrade(args: UpgradeArgs) -> Result<()> {
    let newer = repo::release_binary()?;
    let older = || match &args.from_binary {
        Some(path) => path
            .canonicalize()
            .with_context(|| format!("no binary {}", path.display())),
        None => release::binary(PREVIOUS),
    };
    let mut faults = Vec::new();
    for &check in Check::value_variants() {
        if !args.only.is_empty() && !args.only.contains(&check) {
            continue;
        }
        let (name, started) = (check.name(), Instant::now());
        if matches!(check, Check::Ctl | Check::Mixed) && !release::is_previous(&older()?)? {
            say(format_args!(
                "=== {name} is left out: it needs a binary of {PREVIOUS_VERSION}"
            ));
            continue;
        }
        say(format_args!("=== {name}"));
        let differences = match check {
            Check::Manual => compare_examples(&newer),
            Check::Ctl => compare_ctl(&older()?, &newer),
            Check::Libraries => libraries::compare(&newer),
            Check::Python => suites::python(&newer),
            Check::Typescript => suites::typescript(&newer),
            Check::Rust => suites::rust(),
            Check::Rolling => roll(&older()?, &newer).map(|()| Vec::new()),
            Check::Oldest => roll(&release::binary(OLDEST_ROLLING)?, &newer).map(|()| Vec::new()),
            Check::Mixed => mix(&older()?, &newer).map(|()| Vec::new()),
        };
        let found = match differences {
            Ok(differences) => unexplained(check, &differences, ACCEPTED),
            Err(error) => vec![format!("{error:#}")],
        };
        let (count, seconds) = (found.len(), started.elapsed().as_secs());
        say(format_args!("=== {name}: {count} fault(s), {seconds} s"));
        faults.extend(found.iter().map(|fault| format!("{name}: {fault}")));
    }
    ensure!(
        faults.is_empty(),
        "programs for release {PREVIOUS_VERSION} may break:\n{}",
        faults.join("\n")
    );
    Ok(())
}

/// The differences that are not accepted, and the accepted ones that did not occur.
fn unexplained(check: Check, differences: &[String], accepted: &[(Check, &str, &str)]) -> Vec<String> {
    let mut faults = differences.to_vec();
    for (_, name, reason) in accepted.iter().filter(|(of, ..)| *of == check) {
        if differences.iter().any(|difference| difference == name) {
            say(format_args!("{name} differs on purpose: {reason}"));
            faults.retain(|fault| fault != name);
        } else {
            faults.push(format!("{name} is listed as accepted, and does not differ"));
        }
    }
    faults
}

fn roll(older: &Path, newer: &Path) -> Result<()> {
    let mut chaos = Command::new(repo::chaos_binary()?);
    chaos.args(["upgrade", "--from-binary"]).arg(older);
    run(chaos.arg("--binary").arg(newer))
}

fn mix(older: &Path, newer: &Path) -> Result<()> {
    let program = repo::chaos_binary()?;
    ["state", "jobs", "topics"].into_iter().try_for_each(|scenario| {
        let mut chaos = Command::new(&program);
        chaos.args([scenario, "--older-binary"]).arg(older);
        run(chaos.arg("--binary").arg(newer))
    })
}

fn compare_examples(program: &Path) -> Result<Vec<String>> {
    walkthrough::wrong_blocks(&release::source()?, &PAGES, program, false)
}

fn compare_ctl(older: &Path, newer: &Path) -> Result<Vec<String>> {
    let mut differences = ctl::compare(&release::source()?, older, newer)?;
    // The examples again, through a `laneway` whose `ctl` is the old one.
    let folder = scratch("upgrade")?;
    let (mixed, older, newer) = (folder.join("laneway"), older.display(), newer.display());
    let script = format!("#!/bin/sh\n[ \"$1\" = ctl ] && exec '{older}' \"$@\"\nexec '{newer}' \"$@\"\n");
    fs::write(&mixed, script)?;
    fs::set_permissions(&mixed, fs::Permissions::from_mode(0o755))?;
    let blocks = compare_examples(&mixed)?;
    differences.extend(blocks.iter().map(|block| format!("{block} with the old ctl")));
    fs::remove_dir_all(folder)?;
    Ok(differences)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_accepts_only_its_own_difference_and_must_occur() {
        let accepted = [
            (Check::Manual, "a.md:1", "it was wrong"),
            (Check::Manual, "a.md:2", "it was wrong"),
            (Check::Ctl, "a.md:10", "it was wrong"),
        ];
        let differences = ["a.md:1", "a.md:10"].map(str::to_owned);
        assert_eq!(
            unexplained(Check::Manual, &differences, &accepted),
            ["a.md:10", "a.md:2 is listed as accepted, and does not differ"]
        );
    }
}
