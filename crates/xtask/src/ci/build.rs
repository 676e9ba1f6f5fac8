//! The one build that all steps share. Clippy compiles it, and rustdoc reads it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::repo::{self, say};

/// Cargo would compile again for other packages or features.
pub(super) const TEST: &str = "test --profile ci --workspace --features failpoints,queen-client";

pub(super) fn folder() -> PathBuf {
    repo::target_dir().join("ci")
}

/// Whether this task runs as a step, after the build.
pub(crate) fn is_ready() -> bool {
    std::env::var_os(repo::PREBUILT).is_some_and(|prebuilt| prebuilt == folder())
}

pub(super) fn set_environment(command: &mut Command) {
    command.env("RUSTFLAGS", crate::sim::rustflags());
    let wrapper = repo::root().join("crates/xtask/scripts/ci-rustc");
    command.env("RUSTC_WORKSPACE_WRAPPER", wrapper);
}

pub(crate) fn cargo_test() -> Command {
    test_with(repo::cargo())
}

pub(crate) fn test_with(mut cargo: Command) -> Command {
    set_environment(cargo.args(TEST.split(' ')));
    cargo
}

/// Fails if rustc or clippy warned during the build. Cargo has stored their messages, and repeats them.
pub(crate) fn deny_warnings() -> Result<()> {
    let output = repo::output(cargo_test().args(["--no-run", "--quiet", "--message-format", "json"]))?;
    // A library and its unit tests report the same ones.
    let mut warnings = BTreeSet::new();
    for line in output.lines() {
        let event: Value = serde_json::from_str(line)?;
        warnings.extend(event["message"]["rendered"].as_str().map(str::to_owned));
    }
    warnings.iter().for_each(say);
    ensure!(warnings.is_empty(), "{} warning(s)", warnings.len());
    Ok(())
}
