//! `cargo test --workspace` compiles nothing again that `cargo run` has compiled.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{Breach, repo};

const MANIFEST: &str = "crates/test-features/Cargo.toml";

pub(super) fn check() -> Result<Vec<Breach>> {
    let of_run = packages(&["--edges", "normal,build"])?;
    let of_test = packages(&["--edges", "normal,build,dev", "--workspace"])?;
    let breach = |package: &String| Breach {
        path: MANIFEST.into(),
        line: 0,
        text: format!("the tests have more features than `{package}`: turn them on here too"),
    };
    Ok(of_run.difference(&of_test).map(breach).collect())
}

/// Each package that cargo would compile, with its features.
fn packages(selection: &[&str]) -> Result<BTreeSet<String>> {
    let mut tree = repo::cargo();
    tree.args(["tree", "--quiet", "--prefix", "none", "--format", "{p} [{f}]"]);
    let lines = repo::output(tree.args(selection))?;
    let package = |line: &str| line.trim_end_matches(" (*)").to_owned();
    Ok(lines.lines().map(package).collect())
}
