//! Writes all packages for one platform to `target/dist/`. See `docs/install.md`.

mod check;
mod compiler;
mod files;
mod npm;
pub(crate) mod pgo;
mod platform;
mod python;
mod system;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;

use self::compiler::Compiler;
use self::platform::{GLIBC_MINOR, Platform};
use self::python::Tools;
pub(crate) use self::python::ZIGBUILD;
use crate::broker::scratch;
use crate::ci::inputs::{Inputs, Tree};
use crate::repo::{self, command, say};
use crate::{docs, licenses};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What the profile-guided binary is compiled from, trained with and linked by.
pub(crate) const BINARY_INPUTS: Inputs = Inputs::Programs(
    &["laneway-server", "laneway-bench"],
    &[
        "crates/xtask/src/dist/cold-functions.ld",
        "crates/xtask/src/dist/compiler.rs",
        "crates/xtask/src/dist/pgo.rs",
        "crates/xtask/src/dist/platform.rs",
    ],
);

const DURATION: &str = "On two cores, this can take 50 minutes or more.";

#[derive(Args, Debug)]
pub(crate) struct DistArgs {
    /// Also install each package and run its broker, run a job in Python and in Node, and package the
    /// published crates.
    #[arg(long)]
    check: bool,
    /// Build for this operating system on another processor, such as aarch64-unknown-linux-gnu. That needs
    /// --no-pgo.
    #[arg(long, value_name = "TRIPLE")]
    target: Option<String>,
    /// Package a plain release build, which is quicker to build and takes more CPU to run.
    #[arg(long)]
    no_pgo: bool,
    /// Build only the profile-guided binary, and print its path.
    #[arg(long, conflicts_with_all = ["check", "no_pgo", "target"])]
    binary_only: bool,
    /// The default.
    #[arg(long, hide = true, conflicts_with = "no_pgo")]
    pgo: bool,
}

/// What every package is made from, and where it goes.
struct Dist {
    platform: Platform,
    /// The broker, without debug information.
    binary: PathBuf,
    /// The licences of the broker's dependencies.
    notices: String,
    gzip_level: u8,
    work: PathBuf,
    out: PathBuf,
}

impl Dist {
    fn write_licenses(&self, folder: &Path) -> Result<()> {
        files::write(folder.join("THIRD-PARTY-LICENSES"), &self.notices)?;
        files::copy(&repo::root().join("LICENSE"), folder.join("LICENSE"))
    }
}

pub(crate) fn run(args: &DistArgs) -> Result<()> {
    let platform = Platform::choose(args.target.as_deref())?;
    let prebuilt = repo::prebuilt("laneway").filter(|_| !args.pgo && !args.binary_only);
    let triple = platform.triple;
    ensure!(
        platform.native || !args.check,
        "--check runs the binary, so leave it out or use a machine of the kind {triple}"
    );
    ensure!(
        platform.native || args.no_pgo || prebuilt.is_some(),
        "a profile-guided build runs the binary, so pass --no-pgo or use a machine of the kind {triple}"
    );
    // A missing tool must not be found only after the long build.
    ensure!(
        command("npm").arg("--version").output().is_ok(),
        "the npm packages need npm, so install Node.js 20 or later"
    );
    let started = Instant::now();
    let begin = |step| {
        say(format_args!(
            "=== {step} (after {} s)",
            started.elapsed().as_secs()
        ))
    };
    begin("installing the tools");
    let tools = Tools::install()?;
    begin("building the broker");
    let built = match &prebuilt {
        Some(binary) => binary.clone(),
        None => build(platform, &tools, args.no_pgo)?,
    };
    if args.binary_only {
        say(built.display());
        return Ok(());
    }

    begin("writing the packages");
    // A prebuilt binary may be large and unoptimized, and nobody downloads it.
    let is_throwaway = args.check && prebuilt.is_some();
    let work = scratch("dist")?;
    let mut dist = Dist {
        platform,
        binary: work.join("laneway"),
        notices: licenses::notices()?,
        gzip_level: if is_throwaway { 1 } else { 6 },
        out: work.join("out"),
        work,
    };
    fs::create_dir(&dist.out)?;
    compiler::strip_debug(&built, &dist.binary, !is_throwaway)?;
    if args.check && !is_throwaway {
        check::has_symbols(&dist.binary)?;
    }
    let npm_packages = write_packages(&dist, &tools, prebuilt.is_none())?;

    // Replacing the whole folder keeps pip from choosing a wheel of an earlier run.
    let out = repo::target_dir().join("dist");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    fs::rename(&dist.out, &out)?;
    dist.out = out;
    begin("the packages are ready; building the libraries' references");
    write_references(&dist)?;
    let names = files::write_checksums(&dist.out)?;
    say(format_args!(
        "wrote to {}:\n  {}",
        dist.out.display(),
        names.join("\n  ")
    ));
    if args.check {
        begin("checking the packages");
        check::run(&dist, &npm_packages.map(|name| dist.out.join(name)))?;
    }
    Ok(fs::remove_dir_all(dist.work)?)
}

/// Where the profile-guided binary of the present sources is kept, once it is built.
pub(crate) fn packaged_binary() -> Result<PathBuf> {
    let mut settings = Vec::from_iter(std::env::vars_os());
    settings.retain(|(name, _)| name.to_string_lossy().starts_with("CARGO_PROFILE_RELEASE_"));
    settings.sort();
    let hash = Tree::read()?.hash(BINARY_INPUTS, &format!("{ZIGBUILD} {settings:?}"))?;
    let folder = format!("packaged/{}-{hash}", platform::host_triple()?);
    Ok(repo::target_dir().join(folder).join("laneway"))
}

fn build(platform: Platform, tools: &Tools, no_pgo: bool) -> Result<PathBuf> {
    if no_pgo {
        let compiler = Compiler::portable(platform, tools)?;
        say(DURATION);
        repo::run(&mut compiler.cargo())?;
        return Ok(compiler.binary());
    }
    let kept = packaged_binary()?;
    if !kept.exists() {
        let compiler = Compiler::portable(platform, tools)?;
        say(format_args!(
            "{DURATION} It compiles twice, and --no-pgo only once."
        ));
        let folder = kept.parent().expect("it is in the target folder");
        fs::create_dir_all(folder)?;
        let partial = kept.with_extension("partial");
        compiler::strip_debug(&pgo::build(&compiler, folder)?, &partial, true)?;
        ensure!(
            kept == packaged_binary()?,
            "the broker's sources changed during its build, so run this again"
        );
        fs::rename(partial, &kept)?;
    }
    Ok(kept)
}

fn write_references(dist: &Dist) -> Result<()> {
    docs::build()?;
    let name = format!("laneway-reference-{VERSION}");
    let folder = dist.work.join(&name);
    repo::run(command("cp").arg("-R").arg(docs::folder()).arg(&folder))?;
    files::tar(&folder, &dist.out.join(format!("{name}.tar.gz")), dist.gzip_level)
}

/// Returns the file names of the npm packages.
fn write_packages(dist: &Dist, tools: &Tools, must_be_portable: bool) -> Result<[String; 3]> {
    let prefix = system::lay_out(dist)?;
    files::tar(&prefix, &system::archive_path(dist), dist.gzip_level)?;
    if let Some(glibc_minor) = python::write_server_wheel(dist, tools)? {
        ensure!(
            glibc_minor <= GLIBC_MINOR || !must_be_portable,
            "the binary needs glibc 2.{glibc_minor}, but the packages promise 2.{GLIBC_MINOR}"
        );
        system::write_debian_package(dist, &prefix, glibc_minor)?;
    }
    python::write_fallback_wheel(dist, tools)?;
    python::write_library(dist, tools)?;
    npm::write_all(dist)
}
