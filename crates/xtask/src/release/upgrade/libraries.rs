//! Runs the previous release's own `cargo xtask libraries`, with its libraries, on today's broker.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use crate::broker::scratch;
use crate::release;
use crate::repo::{self, say};

/// Follows a failed scenario's name in the task's output.
const FAILED: &str = ": FAILED after ";

/// Returns the names of the scenarios that fail.
pub(super) fn compare(newer: &Path) -> Result<Vec<String>> {
    let xtask = release::program("debug/xtask", "--package xtask")?;
    let agent = release::program("debug/examples/agent", "--package laneway-client --example agent")?;
    let prebuilt = scratch("upgrade")?;
    fs::create_dir(prebuilt.join("examples"))?;
    symlink(agent, prebuilt.join("examples/agent"))?;
    symlink(newer, prebuilt.join("laneway"))?;

    let root = release::source()?;
    let mut task = repo::command(xtask)
        .args(["libraries", "--only", "scenarios"])
        .current_dir(&root)
        .env(repo::PREBUILT, &prebuilt)
        .env("CARGO", root.join("crates/xtask/scripts/prebuilt-cargo"))
        // In a shared target folder, the old libraries would be installed over today's.
        .env_remove("CARGO_TARGET_DIR")
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the previous release's xtask")?;
    let mut failed = Vec::new();
    let output = BufReader::new(task.stdout.take().expect("it is piped"));
    for line in output.split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        failed.extend(line.split_once(FAILED).map(|(name, _)| name.to_owned()));
        say(line);
    }
    let status = task.wait()?;
    fs::remove_dir_all(prebuilt)?;
    ensure!(
        status.success() || !failed.is_empty(),
        "the scenarios did not run: {status}"
    );
    Ok(failed)
}
