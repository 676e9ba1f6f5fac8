//! Runs the previous release's own `cargo xtask libraries`, with its libraries, on today's broker.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;

use super::failures;
use crate::broker::scratch;
use crate::{release, repo};

/// Returns the names of the scenarios that fail.
pub(super) fn compare(newer: &Path) -> Result<Vec<String>> {
    let xtask = release::program("debug/xtask", "--package xtask")?;
    let agent = release::program("debug/examples/agent", "--package laneway-client --example agent")?;
    let prebuilt = scratch("upgrade")?;
    fs::create_dir(prebuilt.join("examples"))?;
    symlink(agent, prebuilt.join("examples/agent"))?;
    symlink(newer, prebuilt.join("laneway"))?;

    let root = release::source()?;
    let mut task = repo::command(xtask);
    task.args(["libraries", "--only", "scenarios"])
        .current_dir(&root)
        .env(repo::PREBUILT, &prebuilt)
        .env("CARGO", root.join("crates/xtask/scripts/prebuilt-cargo"))
        // In a shared target folder, the old libraries would be installed over today's.
        .env_remove("CARGO_TARGET_DIR");
    let failed = failures::run(&mut task, &failures::SCENARIOS);
    fs::remove_dir_all(prebuilt)?;
    failed
}
