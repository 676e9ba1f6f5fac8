//! Mutation testing: each patch in `crates/xtask/mutants/` breaks the broker in one way and names the test
//! that must notice.

mod patch;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use self::patch::{Mutant, Test};
use crate::Breach;
use crate::ci::inputs::{Inputs, Tree};
use crate::ci::passes::Part;
use crate::repo::{self, cargo, say};

const FOLDER: &str = "crates/xtask/mutants";

#[derive(Args, Debug)]
pub(crate) struct MutantsArgs {
    /// Only these; `--list` names them all.
    names: Vec<String>,
    /// Print what each breaks and which test catches it, and run nothing.
    #[arg(long)]
    list: bool,
    /// Record each caught mutant for the release check.
    #[arg(long, hide = true)]
    record: bool,
}

/// Fails unless each named test passes without its mutant and fails with it.
pub(crate) fn run_all(args: &MutantsArgs) -> Result<()> {
    let mutants = chosen(&args.names)?;
    if args.list {
        for mutant in &mutants {
            say(format_args!(
                "{}: {} Caught by {}",
                mutant.name, mutant.summary, mutant.test.name
            ));
        }
        return Ok(());
    }
    let recorded = if args.record {
        parts(&Tree::read()?)?
    } else {
        Vec::new()
    };
    // The first mutant's record includes the build and the runs without mutants.
    let (began, mut spent) = (Instant::now(), [0, 0]);
    let tree = scratch_copy()?;
    say("running the tests without mutants");
    let mut baselines = BTreeMap::new();
    for Mutant { test, .. } in &mutants {
        let entry = baselines.entry((&test.target, &test.name));
        entry.or_insert_with(|| baseline(&tree, test).map_err(|error| format!("{error:#}")));
    }
    let mut missed = Vec::new();
    for mutant in &mutants {
        let baseline = baselines[&(&mutant.test.target, &mutant.test.name)]
            .clone()
            .map_err(anyhow::Error::msg);
        let started = Instant::now();
        let outcome = baseline.and_then(|()| catch(&tree, mutant));
        let name = Some(&mutant.name);
        if let Some(part) = recorded.iter().find(|part| part.argument.as_ref() == name) {
            let now = [began.elapsed().as_secs(), children_cpu_seconds()?];
            if outcome.is_ok() {
                part.record([now[0] - spent[0], now[1] - spent[1]], &parts(&Tree::read()?)?)?;
            }
            spent = now;
        }
        match outcome {
            Ok(()) => say(format_args!(
                "{}: caught in {} s",
                mutant.name,
                started.elapsed().as_secs()
            )),
            Err(error) => {
                say(format_args!("{}: NOT caught: {error:#}", mutant.name));
                missed.push(mutant.name.as_str());
            }
        }
    }
    say(format_args!(
        "{} of {} mutants caught",
        mutants.len() - missed.len(),
        mutants.len()
    ));
    ensure!(missed.is_empty(), "not caught: {}", missed.join(" "));
    Ok(())
}

/// For the release check: a mutant depends on its patch, this task, and the crates that its test compiles.
pub(crate) fn parts(tree: &Tree) -> Result<Vec<Part>> {
    let part = |Mutant { name, test, .. }| {
        let package = test.target.split(' ').skip_while(|word| *word != "-p").nth(1);
        let package = package.with_context(|| format!("the test of the mutant {name} needs `-p PACKAGE`"))?;
        let paths = [&format!("{FOLDER}/{name}.patch"), "crates/xtask/src/mutants"];
        let inputs = if test.target.contains("--lib") {
            Inputs::UnitTests(package, &paths)
        } else {
            Inputs::Tests(package, &paths)
        };
        Ok(Part {
            name: format!("mutants/{name}"),
            hash: tree.hash(inputs, "")?,
            argument: Some(name),
        })
    };
    chosen(&[])?.into_iter().map(part).collect()
}

/// The user and system time of all children that have ended. Linux counts it in hundredths of a second.
fn children_cpu_seconds() -> Result<u64> {
    let stat = fs::read_to_string("/proc/self/stat").context("recording a mutant needs Linux")?;
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    Ok(fields.skip(13).take(2).flat_map(str::parse::<u64>).sum::<u64>() / 100)
}

/// For tidy: every patch applies, and the test that it names exists.
pub(crate) fn check() -> Result<Vec<Breach>> {
    let mut functions = BTreeSet::new();
    for path in repo::files("rs")? {
        let text = repo::read(&path)?;
        functions.extend(
            text.split("fn ")
                .filter_map(|rest| Some(rest.split_once('(')?.0.to_owned())),
        );
    }
    let fits = |path: &Path| -> Result<()> {
        let mutant = Mutant::read(path)?;
        mutant.apply(&repo::read(&mutant.file)?)?;
        ensure!(
            functions.contains(&mutant.test.name),
            "there is no test {}",
            mutant.test.name
        );
        Ok(())
    };
    let breaches = patches()?.into_iter().filter_map(|path| {
        let text = format!("{:#}", fits(&path).err()?);
        Some(Breach { path, line: 0, text })
    });
    Ok(breaches.collect())
}

fn patches() -> Result<Vec<PathBuf>> {
    let mut paths = repo::files("patch")?;
    paths.retain(|path| path.starts_with(FOLDER));
    Ok(paths)
}

fn chosen(names: &[String]) -> Result<Vec<Mutant>> {
    let paths = match names {
        [] => patches()?,
        _ => names
            .iter()
            .map(|name| format!("{FOLDER}/{name}.patch").into())
            .collect(),
    };
    let mut mutants = paths
        .iter()
        .map(|path| Mutant::read(path))
        .collect::<Result<Vec<_>>>()?;
    // Dependants first: patching a crate makes everything above it stale.
    mutants.sort_by_key(|mutant| {
        let lower_crates = [
            "crates/laneway-node",
            "crates/laneway-replica",
            "crates/laneway-raft",
            "crates/laneway-storage",
            "crates/laneway-core",
        ];
        (
            lower_crates.iter().position(|name| mutant.file.starts_with(name)),
            mutant.file.clone(),
        )
    });
    Ok(mutants)
}

/// Unchanged files keep their modification time, so that a run in several parts builds the tests once.
fn scratch_copy() -> Result<PathBuf> {
    let tree = repo::target_dir().join("mutants/tree");
    let earlier = tree.with_extension("earlier");
    if earlier.exists() {
        fs::remove_dir_all(&earlier)?;
    }
    fs::create_dir_all(&tree)?;
    fs::rename(&tree, &earlier)?;
    for path in repo::all_files()?.iter().filter(|path| !path.starts_with(".git")) {
        let copy = tree.join(path);
        fs::create_dir_all(copy.parent().expect("it is inside the tree"))?;
        let bytes = fs::read(repo::root().join(path))?;
        if fs::read(earlier.join(path)).is_ok_and(|old| old == bytes) {
            fs::rename(earlier.join(path), copy)?;
        } else {
            // Not `fs::copy`, which may keep the modification time and let cargo reuse the last run's mutant.
            fs::write(copy, bytes)?;
        }
    }
    fs::remove_dir_all(earlier)?;
    Ok(tree)
}

fn baseline(tree: &Path, test: &Test) -> Result<()> {
    let output = run_test(tree, test)?;
    ensure!(passed(&output)?, "the test fails without the mutant:\n{output}");
    Ok(())
}

fn catch(tree: &Path, mutant: &Mutant) -> Result<()> {
    let path = tree.join(&mutant.file);
    let original = fs::read_to_string(&path)?;
    fs::write(&path, mutant.apply(&original)?)?;
    let output = run_test(tree, &mutant.test);
    fs::write(&path, original)?;
    ensure!(!passed(&output?)?, "{} still passes", mutant.test.name);
    Ok(())
}

/// Everything that building and running the test printed.
fn run_test(tree: &Path, test: &Test) -> Result<String> {
    let Output { stdout, stderr, .. } = test_command(tree, test).output().context("cannot start cargo")?;
    Ok(String::from_utf8_lossy(&[stderr, stdout].concat()).into_owned())
}

fn test_command(tree: &Path, test: &Test) -> Command {
    let mut command = cargo();
    command
        .current_dir(tree)
        .args(["test", "--quiet"])
        .args(test.target.split(' '))
        .args(["--", &test.name])
        .env("CARGO_TARGET_DIR", repo::target_dir().join("mutants/target"))
        // Every test gets the simulation's flag and the whole workspace's features, so that all share one
        // build. Cargo's setting is unstable, but the toolchain is pinned.
        .env("RUSTFLAGS", crate::sim::rustflags())
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_UNSTABLE_FEATURE_UNIFICATION", "true")
        .env("CARGO_RESOLVER_FEATURE_UNIFICATION", "workspace")
        .env("CARGO_INCREMENTAL", "1")
        .env(laneway_rig::FULL_TESTS, "1")
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
        .env("PROPTEST_MAX_SHRINK_ITERS", "0");
    command
}

/// The verdict of the test harness. A build error or a filter that matches nothing is no verdict.
fn passed(output: &str) -> Result<bool> {
    match output
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix("test result: "))
    {
        Some(result) if result.starts_with("ok. 0 passed") => bail!("no test has that name"),
        Some(result) => Ok(result.starts_with("ok.")),
        None => bail!("the test did not build or did not finish:\n{output}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_that_ran_gives_a_verdict() {
        assert!(passed("test result: ok. 1 passed; 0 failed").unwrap());
        assert!(!passed("test result: FAILED. 0 passed; 1 failed").unwrap());
        assert!(passed("test result: ok. 0 passed; 0 failed").is_err());
        assert!(passed("error: could not compile `laneway-core`").is_err());
    }
}
