//! What runs have made, so that it can be removed: by themselves at their end, by the next run if they were
//! killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::{freezer, run};
use crate::stats::say;

/// One file for each run that has made something, until it is gone.
const FOLDER: &str = "/run/laneway-chaos";

/// What all names begin with; the rest of a run's mark tells runs apart.
pub(super) const MARK: &str = "lwc";

/// Between killing processes and taking away what they used.
const KILL_PAUSE: Duration = Duration::from_millis(100);

/// Who made it, and where. Written before anything is made.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Claim {
    /// Beginning of all names.
    mark: String,
    /// Images, and folders that they are mounted at, lie here.
    folder: PathBuf,
    process: u32,
    /// Of the process, in clock ticks since boot: process ids are used again.
    started: String,
}

impl Claim {
    /// Says that this process is about to make things with this mark.
    pub(super) fn make(mark: &str, folder: &Path) -> anyhow::Result<Self> {
        let process = std::process::id();
        let claim = Self {
            mark: mark.to_owned(),
            folder: folder.to_owned(),
            process,
            started: start_of(process).context("this process is not in /proc")?,
        };
        fs::create_dir_all(FOLDER).with_context(|| FOLDER.to_owned())?;
        fs::write(claim.file(), serde_json::to_vec(&claim)?)?;
        Ok(claim)
    }

    fn file(&self) -> PathBuf {
        Path::new(FOLDER).join(&self.mark)
    }

    fn is_alive(&self) -> bool {
        start_of(self.process).is_some_and(|started| started == self.started)
    }

    /// Removes everything; what cannot be removed is said, and tried again by the next run.
    fn remove(&self) -> Vec<String> {
        let dash = format!("{}-", self.mark);
        let mut left = Vec::new();
        let mut tried = |result: anyhow::Result<String>| {
            if let Err(error) = result {
                left.push(format!("{error:#}"));
            }
        };
        freezer::sweep(&dash);
        for mounted_at in mounts_below(&self.folder) {
            let _not_frozen = run("fsfreeze", &["--unfreeze", &mounted_at]);
        }
        let namespaces = names(&run("ip", &["netns", "list"]).unwrap_or_default(), &dash);
        let mut killed = false;
        for namespace in &namespaces {
            let processes = run("ip", &["netns", "pids", namespace]).unwrap_or_default();
            for process in processes.lines() {
                killed |= kill(process);
            }
        }
        if killed {
            std::thread::sleep(KILL_PAUSE);
        }
        for mounted_at in mounts_below(&self.folder) {
            tried(run("umount", &[&mounted_at]).or_else(|_| run("umount", &["-l", &mounted_at])));
            let _not_empty = fs::remove_dir(&mounted_at);
        }
        for image in images_in(&self.folder) {
            detach(&image, &mut tried);
            tried(
                fs::remove_file(&image)
                    .map(|()| String::new())
                    .map_err(Into::into),
            );
        }
        for namespace in &namespaces {
            tried(run("ip", &["netns", "del", namespace]));
        }
        for link in names(&run("ip", &["-o", "link"]).unwrap_or_default(), &dash) {
            // The other end of a cable goes with the first.
            let _gone = run("ip", &["link", "del", &link]);
        }
        if left.is_empty() {
            let _gone = fs::remove_file(self.file());
        }
        left
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.process != std::process::id() {
            return;
        }
        for error in self.remove() {
            say(format_args!("left behind: {error}"));
        }
    }
}

/// Removes what killed runs have left behind.
pub(super) fn sweep() {
    for entry in fs::read_dir(FOLDER).into_iter().flatten().flatten() {
        let Ok(text) = fs::read(entry.path()) else {
            continue;
        };
        let Ok(claim) = serde_json::from_slice::<Claim>(&text) else {
            continue;
        };
        if claim.is_alive() || !claim.mark.starts_with(MARK) {
            continue;
        }
        say(format_args!(
            "an earlier run was killed: removing its hosts ({}); logs stay in {}",
            claim.mark,
            claim.folder.display()
        ));
        for error in claim.remove() {
            say(format_args!("left behind: {error}"));
        }
    }
}

/// When the process started; `None` for one that is gone, or dead and not yet waited for.
fn start_of(process: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    started_in(&stat)
}

/// Field 22 of `/proc/ID/stat`, unless field 3 says that it is dead; counted after the name, which may hold
/// spaces.
fn started_in(stat: &str) -> Option<String> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let state = fields.next()?;
    (!["Z", "X"].contains(&state)).then(|| fields.nth(18).map(str::to_owned))?
}

/// Words of a listing that begin with the mark, without what `ip` adds to names.
fn names(listing: &str, mark: &str) -> Vec<String> {
    let words = listing.lines().flat_map(str::split_ascii_whitespace);
    let names = words.filter(|word| word.starts_with(mark)).map(|word| {
        let end = word.find(['@', ':']).unwrap_or(word.len());
        word[..end].to_owned()
    });
    let mut names: Vec<String> = names.collect();
    names.dedup();
    names
}

fn kill(process: &str) -> bool {
    let Some(id) = process.trim().parse().ok().and_then(Pid::from_raw) else {
        return false;
    };
    for name in ["faketime_shm", "sem.faketime_sem"] {
        let _not_there = fs::remove_file(format!("/dev/shm/{name}_{}", process.trim()));
    }
    kill_process(id, Signal::KILL).is_ok()
}

fn mounts_below(folder: &Path) -> Vec<String> {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let below = points.filter(|point| Path::new(point).starts_with(folder) && Path::new(point) != folder);
    below.map(str::to_owned).collect()
}

fn images_in(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let images = files.map(|entry| entry.path());
    images
        .filter(|file| file.extension().is_some_and(|end| end == "img"))
        .collect()
}

/// A loop device goes with its mount; but not one of a mount that never came about.
fn detach(image: &Path, tried: &mut impl FnMut(anyhow::Result<String>)) {
    let listing = run("losetup", &["-j", &image.display().to_string()]).unwrap_or_default();
    for device in listing.lines().filter_map(|line| line.split(':').next()) {
        tried(run("losetup", &["-d", device]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_the_mark_are_taken() {
        let links = "1: lo: <UP>\n7: lwc1a2b-b: <UP> mtu\n8: lwc1a2b-h1@if2: <UP> master lwc1a2b-b state\n9: lwc1a2c-b: x";
        assert_eq!(names(links, "lwc1a2b-"), ["lwc1a2b-b", "lwc1a2b-h1", "lwc1a2b-b"]);
        assert_eq!(names("lwc1a2b-n1 (id: 0)\nother\n", "lwc1a2b-"), ["lwc1a2b-n1"]);
    }

    #[test]
    fn dead_process_has_no_start() {
        let stat = |state| format!("7 (a ) b) {state} 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 4711 20");
        assert_eq!(started_in(&stat("S")).as_deref(), Some("4711"));
        assert_eq!(started_in(&stat("Z")), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn own_process_is_told_from_another_with_its_number() {
        let own = std::process::id();
        let mut claim = Claim {
            mark: "none".to_owned(),
            folder: "/nowhere".into(),
            process: own,
            started: start_of(own).unwrap(),
        };
        assert!(claim.is_alive());
        claim.started = "1".to_owned();
        assert!(!claim.is_alive());
        claim.process = 0; // so that dropping it removes nothing
    }
}
