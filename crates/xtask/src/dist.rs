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

use anyhow::{Result, ensure};
use clap::Args;

use self::compiler::Compiler;
use self::platform::{GLIBC_MINOR, Platform};
use self::python::Tools;
pub(crate) use self::python::ZIGBUILD;
use crate::broker::scratch;
use crate::repo::{self, command, say};
use crate::{docs, licenses};

const VERSION: &str = env!("CARGO_PKG_VERSION");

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
    let prebuilt = repo::prebuilt("laneway").filter(|_| !args.pgo);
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
    let tools = Tools::install()?;
    docs::build()?;
    let built = match &prebuilt {
        Some(binary) => binary.clone(),
        None => build(&Compiler::portable(platform, &tools)?, args.no_pgo)?,
    };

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
    let npm_packages = write_packages(&dist, &tools, prebuilt.is_none())?;
    write_references(&dist)?;
    let names = files::write_checksums(&dist.out)?;

    // Replacing the whole folder keeps pip from choosing a wheel of an earlier run.
    let out = repo::target_dir().join("dist");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    fs::rename(&dist.out, &out)?;
    dist.out = out;
    say(format_args!(
        "wrote to {}:\n  {}",
        dist.out.display(),
        names.join("\n  ")
    ));
    if args.check {
        check::run(&dist, &npm_packages.map(|name| dist.out.join(name)))?;
    }
    Ok(fs::remove_dir_all(dist.work)?)
}

fn build(compiler: &Compiler, no_pgo: bool) -> Result<PathBuf> {
    if !no_pgo {
        return pgo::build(compiler);
    }
    repo::run(&mut compiler.cargo("build"))?;
    Ok(compiler.binary())
}

/// Packs what [`docs::build`] wrote.
fn write_references(dist: &Dist) -> Result<()> {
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
