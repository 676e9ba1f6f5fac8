//! Builds the broker twice: first to record which code a benchmark runs, and then optimized for that code.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::compiler::{Compiler, toolchain_tool};
use crate::broker;
use crate::repo::{self, command, say};

/// The flags of `.cargo/config.toml` for Linux, which cargo ignores when a variable gives others.
const DIRECT_CALLS: [&str; 2] = ["-Crelro-level=partial", "-Clink-arg=-Wl,-z,now"];

/// Builds the optimized binary for this machine, without zig, and copies it to `out`.
pub(crate) fn write(out: &Path) -> Result<()> {
    let work = broker::scratch("pgo")?;
    let copied = fs::copy(build(&Compiler::host()?, &work)?, out);
    fs::remove_dir_all(work)?;
    copied
        .map(drop)
        .with_context(|| format!("cannot write {}", out.display()))
}

/// Returns the optimized binary. The profile stays in `work`, where an interrupted build finds it again.
pub(super) fn build(compiler: &Compiler, work: &Path) -> Result<PathBuf> {
    let profile = work.join("laneway.profdata");
    if !profile.exists() {
        record_profile(compiler, &profile)?;
    }
    say("=== compiling the broker with its profile");
    // Setting LTO in a cargo profile would rename the functions, unless the slow instrumented build had it
    // too.
    let profile_use = format!("-Cprofile-use={}", profile.display());
    let mut link_flags = vec!["-Clto=thin".to_owned()];
    link_flags.extend(cold_functions_flag(compiler));
    build_with(compiler, &[&profile_use, "-Cembed-bitcode=yes"], &link_flags)
}

fn record_profile(compiler: &Compiler, profile: &Path) -> Result<()> {
    let profdata = find_profdata()?;
    let work = broker::scratch("profile")?;
    let (counts, merged) = (work.join("counts"), work.join("merged"));

    let mut flags = vec!["-Cprofile-generate"];
    if compiler.uses_zig() {
        // zig cannot link the profiler's runtime. The linker changes no function's name, so the profile still
        // fits.
        flags.push("-Clinker=cc");
    }
    say("=== compiling an instrumented broker");
    let instrumented = build_with(compiler, &flags, &[])?;
    say("=== recording its profile");
    train(&instrumented, &counts)?;
    repo::run(
        command(&profdata)
            .args(["merge", "--output"])
            .args([&merged, &counts]),
    )?;
    fs::rename(merged, profile)?;
    Ok(fs::remove_dir_all(work)?)
}

/// Puts cold functions on pages of their own, which then stay out of memory. Apple's linker has no such flag.
fn cold_functions_flag(compiler: &Compiler) -> Option<String> {
    if compiler.uses_zig() {
        let script = repo::root().join("crates/xtask/src/dist/cold-functions.ld");
        return Some(format!("-Clink-arg=-Wl,-T,{}", script.display()));
    }
    cfg!(target_os = "linux").then(|| "-Clink-arg=-Wl,-z,keep-text-section-prefix".to_owned())
}

/// The one that `LLVM_PROFDATA` names, or else that of the toolchain, or else the one on the path.
fn find_profdata() -> Result<PathBuf> {
    let of_toolchain = toolchain_tool("llvm-profdata")?;
    let profdata = match std::env::var_os("LLVM_PROFDATA") {
        Some(path) => path.into(),
        None if of_toolchain.exists() => of_toolchain,
        None => PathBuf::from("llvm-profdata"),
    };
    repo::output(command(&profdata).args(["merge", "--help"])).context(
        "a profile-guided build needs llvm-profdata of the LLVM version that `rustc -vV` names: \
         run `rustup component add llvm-tools`, or set LLVM_PROFDATA, or use `dist --no-pgo`",
    )?;
    Ok(profdata)
}

fn train(binary: &Path, counts: &Path) -> Result<()> {
    let mut bench = command(repo::binary("laneway-bench", "laneway-bench", &[])?);
    bench.env("LLVM_PROFILE_FILE", counts.join("%m.profraw"));
    bench.args(["train", "--rounds", "1", "--seconds", "1", "--binary"]);
    repo::run(bench.arg(binary))
}

/// `flags` go to every crate, and `link_flags` only to the binary.
fn build_with(compiler: &Compiler, flags: &[&str], link_flags: &[String]) -> Result<PathBuf> {
    let mut flags = flags.to_vec();
    if cfg!(target_os = "linux") {
        flags.extend(DIRECT_CALLS);
    }
    let mut build = compiler.cargo();
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    // LTO optimizes all crates at the binary's level, which the release profile lowers. A profile fits only
    // its own level.
    build.arg("-Copt-level=3");
    repo::run(build.args(link_flags))?;
    Ok(compiler.binary())
}
