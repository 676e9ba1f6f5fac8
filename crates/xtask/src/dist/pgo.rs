//! Builds the broker twice: first to record which code a benchmark runs, and then optimized for that code.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::broker;
use crate::repo::{self, cargo, command};

/// The flags of `.cargo/config.toml`, which cargo ignores when a variable gives others.
const DIRECT_CALLS: &str = "-Crelro-level=partial\x1f-Clink-arg=-Wl,-z,now";

const LINK_FLAGS: [&str; 2] = [
    "-Clto=thin",
    // Puts cold functions on pages of their own, which then stay out of memory.
    "-Clink-arg=-Wl,-z,keep-text-section-prefix",
];

/// Builds the optimized binary and copies it to `out`.
pub(crate) fn write(out: &Path) -> Result<()> {
    let copied = fs::copy(build()?, out);
    copied
        .map(drop)
        .with_context(|| format!("cannot write {}", out.display()))
}

/// Returns the optimized binary.
pub(super) fn build() -> Result<PathBuf> {
    let profdata = find_profdata()?;
    let work = broker::scratch("pgo")?;
    let (counts, profile) = (work.join("counts"), work.join("laneway.profdata"));

    let instrumented = build_with("-Cprofile-generate", &[])?;
    train(&instrumented, &counts)?;
    repo::run(
        command(&profdata)
            .args(["merge", "--output"])
            .args([&profile, &counts]),
    )?;

    // Setting LTO in a cargo profile would rename the functions, unless the slow instrumented build had it too.
    let flags = format!("-Cprofile-use={}\x1f-Cembed-bitcode=yes", profile.display());
    let optimized = build_with(&flags, &LINK_FLAGS)?;
    fs::remove_dir_all(work)?;
    Ok(optimized)
}

/// The one that `LLVM_PROFDATA` names, or else that of the toolchain, or else the one on the path.
fn find_profdata() -> Result<PathBuf> {
    let libraries = repo::output(command("rustc").args(["--print", "target-libdir"]))?;
    let of_toolchain = Path::new(libraries.trim()).with_file_name("bin/llvm-profdata");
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
fn build_with(flags: &str, link_flags: &[&str]) -> Result<PathBuf> {
    // Naming the target keeps the flags away from build scripts and macros, whose counts would join the profile.
    let host = repo::output(command("rustc").args(["--print", "host-tuple"]))?;
    let mut build = cargo();
    build.env("CARGO_ENCODED_RUSTFLAGS", format!("{DIRECT_CALLS}\x1f{flags}"));
    build.args([
        "rustc",
        "--release",
        "--locked",
        "--package",
        "laneway-server",
        "--bin",
        "laneway",
    ]);
    // LTO optimizes all crates at the binary's level, which the release profile lowers. A profile fits only its own level.
    build.args(["--target", host.trim(), "--", "-Copt-level=3"]);
    repo::run(build.args(link_flags))?;
    Ok(repo::target_dir().join(host.trim()).join("release/laneway"))
}
