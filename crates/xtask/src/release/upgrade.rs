//! Checks this tree against the previous release: a rolling upgrade, and that release's own outside checks.

mod accepted;
mod ctl;
mod failures;
mod guides;
mod libraries;
mod suites;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};

use self::accepted::ACCEPTED;
use crate::broker::scratch;
use crate::release::{self, PREVIOUS_VERSION};
use crate::repo::{self, run, say};
use crate::walkthrough;

/// The pages of the previous release whose `sh` blocks are a whole example.
const PAGES: [&str; 8] = [
    "README.md",
    "docs/production.md",
    "docs/message-queues.md",
    "docs/job-controls.md",
    "docs/topics.md",
    "docs/state.md",
    "docs/stuck-lanes.md",
    "docs/backup.md",
];

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// A binary of the previous release, instead of building one.
    #[arg(long, value_name = "PATH")]
    from_binary: Option<PathBuf>,
    /// Only these checks [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Check>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Check {
    /// The shell examples of the previous release's manual.
    Manual,
    /// The programs of its README and guides, with its libraries and with today's.
    Guides,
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
        Some(path) => release::given_binary(path),
        None => release::binary(),
    };
    let mut faults = Vec::new();
    for &check in Check::value_variants() {
        if !args.only.is_empty() && !args.only.contains(&check) {
            continue;
        }
        let (name, started) = (check.name(), Instant::now());
        say(format_args!("=== {name}"));
        let differences = match check {
            Check::Manual => compare_examples(&newer),
            Check::Guides => guides::compare(&newer),
            Check::Ctl => compare_ctl(&older()?, &newer),
            Check::Libraries => libraries::compare(&newer),
            Check::Python => suites::python(&newer),
            Check::Typescript => suites::typescript(&newer),
            Check::Rust => suites::rust(),
            Check::Rolling => roll(&older()?, &newer).map(|()| Vec::new()),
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
fn unexplained(check: Check, differences: &[String], accepted: &[(Check, &str, &[&str])]) -> Vec<String> {
    let mut faults = differences.to_vec();
    for (_, reason, names) in accepted.iter().filter(|(of, ..)| *of == check) {
        for name in *names {
            let matches = |found: &String| match name.strip_suffix('*') {
                Some(start) => found.starts_with(start),
                None => found == name,
            };
            if differences.iter().any(matches) {
                say(format_args!("{name} differs on purpose: {reason}"));
                faults.retain(|fault| !matches(fault));
            } else {
                faults.push(format!("{name} is listed as accepted, and does not differ"));
            }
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
            (Check::Manual, "it was wrong", &["a.md:1", "a.md:2", "b.md:*"][..]),
            (Check::Ctl, "it was wrong", &["a.md:10"]),
        ];
        let differences = ["a.md:1", "a.md:10", "b.md:1", "b.md:2"].map(str::to_owned);
        assert_eq!(
            unexplained(Check::Manual, &differences, &accepted),
            ["a.md:10", "a.md:2 is listed as accepted, and does not differ"]
        );
    }
}
