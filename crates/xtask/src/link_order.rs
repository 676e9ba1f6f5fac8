//! Records which functions a node runs, so that release builds link them next to each other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::broker::{self, Cluster};
use crate::repo::{self, command, say};

const FILE: &str = "crates/laneway-server/link-order.txt";
const HEADER: &str =
    "# `cargo xtask link-order` wrote this: the functions that a node runs, most often called first.\n";
const STAND_IN: &str = "crates/xtask/scripts/callgrind-laneway";

/// The demo adds failures, topics and schedules to the benchmark's workloads.
const DEMO_TIME: Duration = Duration::from_secs(15);

/// Below this share of names that a binary still has, the file is out of date.
const CURRENT_PERCENT_MIN: usize = 90;

/// Rewrites the file, and links the release binary with it.
pub(crate) fn write() -> Result<()> {
    repo::output(command("valgrind").arg("--version")).context("this task needs valgrind")?;
    let binary = repo::release_binary()?;
    let dir = broker::scratch("link-order")?;
    run_workloads(&binary, &dir)?;

    let mut calls = BTreeMap::new();
    for entry in fs::read_dir(&dir)? {
        count_calls(&fs::read_to_string(entry?.path())?, &mut calls);
    }
    let defined = symbols(&binary)?;
    let mut names: Vec<&String> = calls.keys().filter(|name| defined.contains(*name)).collect();
    ensure!(!names.is_empty(), "callgrind saw no function of the binary");
    names.sort_by_key(|name| Reverse(calls[*name]));
    let text: String = names.iter().flat_map(|name| [name.as_str(), "\n"]).collect();
    fs::write(repo::root().join(FILE), format!("{HEADER}{text}"))?;
    say(format_args!("wrote {} functions to {FILE}", names.len()));
    fs::remove_dir_all(dir)?;
    repo::release_binary().map(drop)
}

/// A symbol's name has a hash, which changes with the toolchain and with the versions and features of its crate and dependencies.
pub(crate) fn warn_if_outdated(binary: &Path) -> Result<()> {
    // A benchmark needs no `nm`.
    let Ok(defined) = symbols(binary) else {
        return Ok(());
    };
    let percent = current_percent(&repo::read(Path::new(FILE))?, &defined);
    if percent < CURRENT_PERCENT_MIN {
        eprintln!("warning: only {percent} % of {FILE} fits this build: run `cargo xtask link-order`");
    }
    Ok(())
}

fn current_percent(order: &str, defined: &BTreeSet<String>) -> usize {
    let names = order.lines().filter(|line| !line.starts_with('#'));
    let found = names.clone().filter(|name| defined.contains(*name)).count();
    (100 * found).checked_div(names.count()).unwrap_or(0)
}

fn run_workloads(binary: &Path, dir: &Path) -> Result<()> {
    let stand_in = repo::root().join(STAND_IN);
    let variables = [("CALLGRIND_BINARY", binary), ("CALLGRIND_DIR", dir)];
    let mut bench = command(crate::bench::binary()?);
    bench.args(["train", "--light", "--rounds", "1", "--seconds", "2", "--binary"]);
    repo::run(bench.arg(&stand_in).envs(variables))?;
    let _demo = Cluster::start_with("link-order-demo", &stand_in, 3, |dev| {
        dev.arg("--demo").envs(variables);
    })?;
    std::thread::sleep(DEMO_TIME);
    Ok(())
}

/// Adds the functions of one callgrind file. There, `calls=` follows the `cfn=` line that names the called function.
fn count_calls(profile: &str, calls: &mut BTreeMap<String, u64>) {
    let mut called = "";
    for line in profile.lines() {
        let (name, count) = match line.split_once('=') {
            Some(("fn", name)) => (name, 0),
            Some(("cfn", name)) => {
                called = name;
                continue;
            }
            Some(("calls", fields)) => {
                let count = fields.split(' ').next().and_then(|count| count.parse().ok());
                (called, count.unwrap_or(0))
            }
            _ => continue,
        };
        *calls.entry(name.to_owned()).or_default() += count;
    }
}

fn symbols(binary: &Path) -> Result<BTreeSet<String>> {
    let listing = repo::output(command("nm").arg("--defined-only").arg(binary))?;
    let names = listing.lines().filter_map(|line| line.rsplit(' ').next());
    Ok(names.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_add_up_over_callers_and_processes() {
        let profile =
            "events: Ir\nfn=main\n0 7\ncfn=send\ncalls=3 0\n0 90\n\nfn=flush\ncfn=send\ncalls=2 0\n0 60\n";
        let mut calls = BTreeMap::new();
        count_calls(profile, &mut calls);
        count_calls(profile, &mut calls);
        let expected =
            [("flush", 0), ("main", 0), ("send", 10)].map(|(name, count)| (name.to_owned(), count));
        assert_eq!(calls, expected.into());
    }

    #[test]
    fn renamed_functions_lower_the_current_share() {
        let defined = ["a", "b", "c", "other"].map(str::to_owned).into();
        assert_eq!(
            current_percent(&format!("{HEADER}a\nb\nc\nrenamed\n"), &defined),
            75
        );
        assert_eq!(current_percent(HEADER, &defined), 0);
    }
}
