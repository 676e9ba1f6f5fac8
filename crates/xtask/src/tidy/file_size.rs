//! A large file stays in every clone for ever, so none is tracked.

use std::fs;

use anyhow::Result;

use crate::{Breach, repo};

const KIB_MAX: u64 = 256;

pub(super) fn check() -> Result<Vec<Breach>> {
    let tracked = repo::output(repo::command("git").args(["ls-files", "-z"]))?;
    // A tracked file may have been deleted since the last commit.
    let is_large =
        |path: &&str| fs::metadata(repo::root().join(path)).is_ok_and(|file| file.len() > KIB_MAX * 1024);
    let breach = |path: &str| Breach {
        path: path.into(),
        line: 0,
        text: format!("a tracked file may have at most {KIB_MAX} KiB"),
    };
    Ok(tracked
        .split_terminator('\0')
        .filter(is_large)
        .map(breach)
        .collect())
}
