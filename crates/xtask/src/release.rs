//! The previous release, taken from git history, and the upgrade from it.

mod upgrade;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

pub(crate) use self::upgrade::{UpgradeArgs, check_names, test_upgrade};
use crate::repo::{self, run};

/// The commit of the previous release.
pub(crate) const PREVIOUS: &str = "827f641c";
const PREVIOUS_VERSION: &str = "0.9.0";

/// Unpacks the previous release under the target directory, once, and returns its root.
pub(crate) fn source() -> Result<PathBuf> {
    let releases = repo::target_dir().join("releases");
    let root = releases.join(PREVIOUS);
    if !root.exists() {
        let partial = root.with_extension("partial");
        unpack(&partial)?;
        fs::rename(partial, &root)?;
    }
    Ok(root)
}

fn unpack(folder: &Path) -> Result<()> {
    let archive = folder.join("source.tar");
    fs::create_dir_all(folder)?;
    run(repo::command("git")
        .args(["archive", PREVIOUS, "--output"])
        .arg(&archive))
    .context("this task needs the git history: in a shallow clone, run git fetch --unshallow")?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(folder))?;
    Ok(fs::remove_file(archive)?)
}

/// The cargo on the path. In the release check, `$CARGO` only starts prebuilt binaries.
fn cargo() -> Command {
    let mut cargo = repo::command("cargo");
    cargo.env_remove("CARGO");
    cargo
}

/// The release's `laneway`. It is kept apart from its build, so that a cache of `bin/` alone spares that.
fn binary() -> Result<PathBuf> {
    let folder = repo::target_dir().join("releases/bin").join(PREVIOUS);
    let kept = folder.join("laneway");
    if !kept.exists() {
        let built = program("release/laneway", "--release --package laneway-server")?;
        fs::create_dir_all(folder)?;
        fs::rename(built, &kept)?;
    }
    Ok(kept)
}

/// The path of one of the release's programs. It is built only if it is missing, because its source never
/// changes.
fn program(path_in_target: &str, build_options: &str) -> Result<PathBuf> {
    let root = source()?;
    let path = root.join("target").join(path_in_target);
    if !path.exists() {
        let mut cargo = cargo();
        cargo.args(["build", "--locked", "--target-dir", "target"]);
        // As in the shared build. No check measures these programs.
        cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1");
        cargo.env("CARGO_PROFILE_RELEASE_LTO", "off");
        run(cargo.args(build_options.split(' ')).current_dir(&root))?;
    }
    Ok(path)
}

/// The full path of a given binary, which must be the previous release.
fn given_binary(path: &Path) -> Result<PathBuf> {
    let shown = path.display();
    let binary = path
        .canonicalize()
        .with_context(|| format!("no binary {shown}"))?;
    let version = repo::output(Command::new(&binary).arg("--version"))?;
    ensure!(
        version.split_whitespace().any(|word| word == PREVIOUS_VERSION),
        "{shown} is not release {PREVIOUS_VERSION}"
    );
    Ok(binary)
}
