//! A process held by the cgroup freezer: unlike after SIGSTOP, nobody is told, and not even SIGKILL reaches
//! it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

/// Of version 1.
const FREEZER: &str = "/sys/fs/cgroup/freezer";

/// Of version 2.
const UNIFIED: &str = "/sys/fs/cgroup";

/// Longest wait for a state.
const STATE_MAX: Duration = Duration::from_secs(5);

/// Between two looks at it.
const POLL: Duration = Duration::from_millis(2);

/// Why no process can be frozen here; `None` when one can.
pub(super) fn unavailable() -> Option<String> {
    match parent() {
        Some(_) => None,
        None => Some(format!(
            "a cgroup freezer: neither {FREEZER} (version 1) nor {UNIFIED}/cgroup.controllers (version 2) is mounted"
        )),
    }
}

fn parent() -> Option<&'static Path> {
    if Path::new(FREEZER).join("tasks").exists() {
        return Some(Path::new(FREEZER));
    }
    let unified = Path::new(UNIFIED);
    unified.join("cgroup.controllers").exists().then_some(unified)
}

/// A frozen process; thawed, and the cgroup removed, when dropped.
#[derive(Debug)]
pub(crate) struct Frozen {
    group: PathBuf,
}

impl Frozen {
    /// Makes a cgroup of this name, moves the process there and freezes it.
    pub(crate) fn freeze(name: &str, process: u32) -> anyhow::Result<Self> {
        let group = parent().context("there is no cgroup freezer")?.join(name);
        fs::create_dir_all(&group).with_context(|| group.display().to_string())?;
        let frozen = Self { group };
        fs::write(frozen.group.join("cgroup.procs"), process.to_string())?;
        set(&frozen.group, true)?;
        let started = Instant::now();
        while !is_frozen(&frozen.group) {
            ensure!(
                started.elapsed() < STATE_MAX,
                "process {process} was not frozen within {STATE_MAX:?}"
            );
            std::thread::sleep(POLL);
        }
        Ok(frozen)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        release(&self.group);
    }
}

/// Cgroups of that mark that are left over: thawed and removed.
pub(super) fn sweep(mark: &str) {
    let Some(parent) = parent() else { return };
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(mark) {
            release(&entry.path());
        }
    }
}

/// Thaws, moves what is in it back to where it came from, and removes it.
fn release(group: &Path) {
    let _gone = set(group, false);
    let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    if let Some(parent) = group.parent() {
        for process in members.lines() {
            let _ended = fs::write(parent.join("cgroup.procs"), process);
        }
    }
    let _still_used = fs::remove_dir(group);
}

fn set(group: &Path, frozen: bool) -> std::io::Result<()> {
    if group.starts_with(FREEZER) {
        fs::write(
            group.join("freezer.state"),
            if frozen { "FROZEN" } else { "THAWED" },
        )
    } else {
        fs::write(group.join("cgroup.freeze"), if frozen { "1" } else { "0" })
    }
}

fn is_frozen(group: &Path) -> bool {
    if group.starts_with(FREEZER) {
        fs::read_to_string(group.join("freezer.state")).is_ok_and(|state| state.trim() == "FROZEN")
    } else {
        fs::read_to_string(group.join("cgroup.events")).is_ok_and(|events| events.contains("frozen 1"))
    }
}
