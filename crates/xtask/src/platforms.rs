//! Type-checks the workspace for macOS on a Linux machine, which would otherwise never compile that code.

use std::env;

use anyhow::{Context, Result};

use crate::dist::ZIGBUILD;
use crate::repo::{self, command, run, say};

const TARGET: &str = "aarch64-apple-darwin";

/// A Rust that has the target's standard library, and zig to compile the dependencies' C code.
const CONDA_PACKAGES: [&str; 3] = ["rust=1.96", "rust-std-aarch64-apple-darwin=1.96", "zig=0.15"];

pub(crate) fn check() -> Result<()> {
    let folder = repo::target_dir().join("xtask/platforms");
    let (conda, python) = (folder.join("conda"), folder.join("python"));
    if !conda.join("bin/zig").exists() {
        run(command("micromamba")
            .args(["create", "--yes", "--channel", "conda-forge", "--prefix"])
            .arg(&conda)
            .args(CONDA_PACKAGES))?;
    }
    let zigbuild = python.join("bin/cargo-zigbuild");
    if !zigbuild.exists() {
        run(command("python3")
            .args(["-m", "pip", "install", "--no-deps", ZIGBUILD, "--target"])
            .arg(&python))?;
    }
    let tools = conda.join("bin");
    let path = env::var_os("PATH").context("PATH is not set")?;
    let path = env::join_paths([tools.clone()].into_iter().chain(env::split_paths(&path)))?;
    run(command(zigbuild)
        .args(["check", "--locked", "--keep-going", "--workspace"])
        .args(["--target", TARGET])
        // This skips the build script of mimalloc, whose C code needs a header from Apple's SDK.
        .args(["--config", &format!("target.{TARGET}.mimalloc.rustc-link-lib=[]")])
        .env("PATH", path)
        // `cargo xtask` sets this to the pinned toolchain's cargo.
        .env("CARGO", tools.join("cargo"))
        .env("CARGO_TARGET_DIR", folder.join("target")))?;
    say(format_args!("libraries and binaries type-check for {TARGET}"));
    Ok(())
}
