//! Where the repository is and what is in it; running other programs.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Folders that hold no source of ours.
const SKIPPED_FOLDERS: [&str; 11] = [
    "node_modules",
    "target",
    ".git",
    "laneway-data",
    "laneway-cluster",
    "laneway-node-1",
    "__pycache__",
    ".mypy_cache",
    ".pytest_cache",
    ".ruff_cache",
    ".venv",
];

/// Names a folder of binaries that tasks use instead of building their own. `cargo xtask ci` sets it.
pub(crate) const PREBUILT: &str = "XTASK_PREBUILT";

/// Like [`PREBUILT`] for `chaos` alone, whose release build would compile the engine a second time.
pub(crate) const PREBUILT_CHAOS: &str = "XTASK_PREBUILT_CHAOS";

/// The repository's root.
pub(crate) fn root() -> PathBuf {
    let xtask = Path::new(env!("CARGO_MANIFEST_DIR"));
    xtask
        .ancestors()
        .nth(2)
        .expect("xtask is in crates/")
        .to_path_buf()
}

/// The target folder, as cargo sees it.
pub(crate) fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// Files under the root whose name ends in `.extension`, relative to the root, sorted.
pub(crate) fn files(extension: &str) -> Result<Vec<PathBuf>> {
    let mut found = all_files()?;
    found.retain(|path| path.extension().is_some_and(|e| e == extension));
    Ok(found)
}

/// All source files, relative to the root, sorted.
pub(crate) fn all_files() -> Result<Vec<PathBuf>> {
    let root = root();
    let mut found = Vec::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("cannot list {}", folder.display()))? {
            let entry = entry?;
            let path = entry.path();
            if entry.file_type()?.is_dir() {
                let name = entry.file_name();
                if path != target_dir()
                    && !SKIPPED_FOLDERS
                        .iter()
                        .any(|skipped| name.to_str() == Some(skipped))
                {
                    folders.push(path);
                }
            } else if path.is_file() {
                found.push(
                    path.strip_prefix(&root)
                        .expect("found below the root")
                        .to_path_buf(),
                );
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Text of a file given relative to the root.
pub(crate) fn read(path: &Path) -> Result<String> {
    fs::read_to_string(root().join(path)).with_context(|| format!("cannot read {}", path.display()))
}

/// The cargo that runs this task.
pub(crate) fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// A program that runs in the repository's root.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());
    // `cargo run` sets these for xtask. The build script of ring watches them, so passing them on would
    // rebuild ring and its dependants whenever a task follows a plain cargo command.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs a program to its end; fails when it does.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let shown = shown(command);
    let status = command
        .status()
        .with_context(|| format!("cannot start {shown}"))?;
    if !status.success() {
        bail!("{shown}: {status}");
    }
    Ok(())
}

/// Runs a program to its end and returns its standard output; fails when it does.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let shown = shown(command);
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {shown}"))?;
    if !output.status.success() {
        bail!("{shown}: {}", output.status);
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Builds the broker's release binary and returns its path.
pub(crate) fn release_binary() -> Result<PathBuf> {
    binary("laneway-server", "laneway", &[])
}

/// The program of the chaos tests.
pub(crate) fn chaos_binary() -> Result<PathBuf> {
    match std::env::var_os(PREBUILT_CHAOS) {
        Some(path) => Ok(path.into()),
        None => binary("chaos-tests", "chaos", &[]),
    }
}

/// The path of a package's binary: the prebuilt one, or else a release build made now.
pub(crate) fn binary(package: &str, name: &str, options: &[&str]) -> Result<PathBuf> {
    if let Some(binary) = prebuilt(name) {
        return Ok(binary);
    }
    run(cargo()
        .args(["build", "--release", "--package", package])
        .args(options))?;
    Ok(target_dir().join("release").join(name))
}

/// The path of a binary in the [`PREBUILT`] folder, if that is set.
pub(crate) fn prebuilt(name: &str) -> Option<PathBuf> {
    std::env::var_os(PREBUILT).map(|folder| root().join(folder).join(name))
}

/// Prints one line.
pub(crate) fn say(line: impl std::fmt::Display) {
    // A closed pipe (`| head`) ends the output, not the task.
    let _ = writeln!(io::stdout(), "{line}");
}

/// A command line as text.
pub(crate) fn shown(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    for arg in command.get_args() {
        text.push(' ');
        text.push_str(&arg.to_string_lossy());
    }
    text
}
