//! The previous release, taken from git history, and the rolling upgrade from it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;

use crate::repo::{self, run};

/// Release 0.2.
pub(crate) const PREVIOUS: &str = "3da7454";

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// A binary of the previous release, instead of building one.
    #[arg(long, value_name = "PATH")]
    from_binary: Option<PathBuf>,
}

/// Unpacks the previous release under the target directory, once, and returns its root.
pub(crate) fn source() -> Result<PathBuf> {
    let releases = repo::target_dir().join("releases");
    let root = releases.join(PREVIOUS);
    if !root.exists() {
        let (archive, partial) = (releases.join("source.tar"), releases.join("partial"));
        fs::create_dir_all(&partial)?;
        run(repo::command("git")
            .args(["archive", PREVIOUS, "--output"])
            .arg(&archive))
        .context("this task needs the git history: in a shallow clone, run git fetch --unshallow")?;
        run(Command::new("tar")
            .arg("-xf")
            .arg(&archive)
            .arg("-C")
            .arg(&partial))?;
        fs::remove_file(archive)?;
        fs::rename(partial, &root)?;
    }
    Ok(root)
}

pub(crate) fn test_upgrade(args: UpgradeArgs) -> Result<()> {
    let older = args.from_binary.map_or_else(build, Ok)?;
    let mut chaos = Command::new(repo::binary("chaos-tests", "chaos", &[])?);
    chaos.args(["upgrade", "--from-binary"]).arg(older);
    run(chaos.arg("--binary").arg(repo::release_binary()?))
}

fn build() -> Result<PathBuf> {
    let root = source()?;
    let mut cargo = repo::cargo();
    cargo.args([
        "build",
        "--release",
        "--locked",
        "--package",
        "laneway-server",
        "--target-dir",
        "target",
    ]);
    run(cargo.current_dir(&root))?;
    Ok(root.join("target/release/laneway"))
}
