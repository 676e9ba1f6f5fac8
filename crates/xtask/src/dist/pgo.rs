//! Builds the broker twice: first to record which code a benchmark runs, and then optimized for that code.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::repo::{self, cargo, command};
use crate::{bench, broker};

/// Returns the optimized binary.
pub(super) fn build() -> Result<PathBuf> {
    let profdata = std::env::var_os("LLVM_PROFDATA").unwrap_or_else(|| "llvm-profdata".into());
    repo::output(command(&profdata).args(["merge", "--help"])).context(
        "--pgo needs llvm-profdata of the LLVM version that `rustc -vV` names: put it on the PATH, or set LLVM_PROFDATA",
    )?;
    let work = broker::scratch("pgo")?;
    let (counts, profile) = (work.join("counts"), work.join("laneway.profdata"));

    let instrumented = build_with(&format!("-Cprofile-generate={}", counts.display()), &[])?;
    train(&instrumented, &counts)?;
    repo::run(
        command(&profdata)
            .args(["merge", "--output"])
            .args([&profile, &counts]),
    )?;

    // Setting LTO in a cargo profile would rename the functions, unless the slow instrumented build had it too.
    let flags = format!("-Cprofile-use={}\x1f-Cembed-bitcode=yes", profile.display());
    let optimized = build_with(&flags, &["-Clto=thin"])?;
    fs::remove_dir_all(work)?;
    Ok(optimized)
}

/// Runs every workload on lane queues and on message queues.
fn train(binary: &Path, counts: &Path) -> Result<()> {
    let mut bench = bench::program()?;
    bench.env("LLVM_PROFILE_FILE", counts.join("%m.profraw"));
    bench.args(["messages", "--rounds", "1", "--seconds", "1", "--binary"]);
    repo::run(bench.arg(binary))
}

/// `flags` go to every crate, and `link_flags` only to the binary.
fn build_with(flags: &str, link_flags: &[&str]) -> Result<PathBuf> {
    // Naming the target keeps the flags away from build scripts and macros, whose counts would join the profile.
    let host = repo::output(command("rustc").args(["--print", "host-tuple"]))?;
    let mut build = cargo();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags);
    build.args([
        "rustc",
        "--release",
        "--package",
        "laneway-server",
        "--bin",
        "laneway",
    ]);
    repo::run(build.args(["--target", host.trim(), "--"]).args(link_flags))?;
    Ok(repo::target_dir().join(host.trim()).join("release/laneway"))
}
