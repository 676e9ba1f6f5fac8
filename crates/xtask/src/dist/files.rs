//! Lays out the files of a package, and archives them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::repo::{self, command};

/// Creates the file's folder if it is missing.
pub(super) fn write(path: PathBuf, content: impl AsRef<[u8]>) -> Result<PathBuf> {
    fs::create_dir_all(path.parent().context("a file has no folder")?)?;
    fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

/// Creates the copy's folder if it is missing, and keeps the permissions.
pub(super) fn copy(from: &Path, to: PathBuf) -> Result<()> {
    fs::create_dir_all(to.parent().context("a file has no folder")?)?;
    fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

/// Copies only the files that git tracks, so that keys made beside an example and old build output are never
/// shipped.
pub(super) fn copy_tracked(from: &Path, paths: &[&str], to: &Path) -> Result<()> {
    let tracked = repo::output(
        command("git")
            .current_dir(from)
            .args(["ls-files", "-z"])
            .args(paths),
    )?;
    for path in tracked.split_terminator('\0') {
        copy(&from.join(path), to.join(path))?;
    }
    Ok(())
}

/// Writes a gzipped tar file that holds `folder` under its own name.
pub(super) fn tar(folder: &Path, archive: &Path, gzip_level: u8) -> Result<()> {
    repo::run(command("chmod").args(["-R", "a+rX,go-w"]).arg(folder))?;
    let mut tar = command("tar");
    if cfg!(target_os = "macos") {
        // The variable keeps out the `._` files that hold extended attributes.
        tar.args(["--uid", "0", "--gid", "0"])
            .env("COPYFILE_DISABLE", "1");
    } else {
        tar.args(["--owner=0", "--group=0"]);
    }
    tar.arg(format!("--use-compress-program=gzip -{gzip_level}"));
    tar.current_dir(folder.parent().context("a folder has no parent")?);
    repo::run(
        tar.arg("-cf")
            .arg(archive)
            .arg(folder.file_name().context("a folder has no name")?),
    )
}

/// Writes `SHA256SUMS` for all files in `folder`, and returns their names.
pub(super) fn write_checksums(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    let mut sum = command(if cfg!(target_os = "macos") {
        "shasum"
    } else {
        "sha256sum"
    });
    if cfg!(target_os = "macos") {
        sum.args(["-a", "256"]);
    }
    write(
        folder.join("SHA256SUMS"),
        repo::output(sum.current_dir(folder).args(&names))?,
    )?;
    Ok(names)
}
