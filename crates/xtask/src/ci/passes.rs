//! The committed record of what has passed in the release check, and the table of times made from it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::Step;
use super::inputs::Tree;
use crate::repo::{self, say};

pub(super) const FILE: &str = ".ci/passes.txt";
const HEADER: &str =
    "# Written by `cargo xtask release-check`: name, hash of the inputs, seconds, CPU seconds.\n";
const COMMIT: &str = "# The commit that is checked: ";
/// Names the file in the main checkout, while the check runs in a commit's worktree.
pub(super) const REDIRECT: &str = "XTASK_PASSES";
const PAGE: &str = "docs/testing.md";
const TABLE_START: &str = "<!-- release-check --times -->\n";
const TABLE_END: &str = "<!-- end of the times -->";

/// A step, or a piece of one that passes on its own.
#[derive(PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) hash: String,
    /// What selects it in the step's task.
    pub(crate) argument: Option<String>,
}

pub(super) struct Pass {
    pub(super) hash: String,
    /// Wall and CPU seconds.
    pub(super) times: [u64; 2],
}

impl Part {
    /// Records a pass with its wall and CPU seconds, if the part is still among the `current` ones.
    pub(crate) fn record(&self, times: [u64; 2], current: &[Self]) -> Result<()> {
        if !current.contains(self) {
            say(format_args!(
                "{} is not recorded, because its inputs have changed",
                self.name
            ));
            return Ok(());
        }
        let hash = self.hash.clone();
        update(None, |passes| {
            passes.insert(self.name.clone(), Pass { hash, times })
        })
    }

    /// Runs before the part does, so that a failure leaves no earlier pass.
    pub(super) fn forget(&self) -> Result<()> {
        update(None, |passes| passes.remove(&self.name))
    }
}

pub(super) fn is_redirected() -> bool {
    std::env::var_os(REDIRECT).is_some()
}

pub(super) fn path() -> PathBuf {
    std::env::var_os(REDIRECT).map_or_else(|| repo::root().join(FILE), PathBuf::from)
}

pub(super) fn name_commit(commit: &str) -> Result<()> {
    update(Some(commit), |_| None)
}

pub(super) fn read() -> Result<BTreeMap<String, Pass>> {
    let parse = |line: &str| {
        let [name, hash, wall, cpu] = Vec::from_iter(line.split(' ')).try_into().ok()?;
        let (hash, times) = (hash.to_owned(), [wall.parse().ok()?, cpu.parse().ok()?]);
        Some((name.to_owned(), Pass { hash, times }))
    };
    let text = repo::read(&path())?;
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| parse(line).with_context(|| format!("remove the invalid line {line:?} from {FILE}")))
        .collect()
}

fn update(
    commit: Option<&str>,
    change: impl FnOnce(&mut BTreeMap<String, Pass>) -> Option<Pass>,
) -> Result<()> {
    // Other series and the mutants' process write too. The file is replaced, so its folder has the lock.
    let path = path();
    let folder = File::open(path.parent().context("the passes are in a folder")?)?;
    folder.lock()?;
    let mut passes = read()?;
    change(&mut passes);
    let (old, mut text) = (repo::read(&path)?, HEADER.to_owned());
    if let Some(commit) = commit.or_else(|| old.lines().find_map(|line| line.strip_prefix(COMMIT))) {
        text += &format!("{COMMIT}{commit}\n");
    }
    for (name, Pass { hash, times }) in passes {
        text += &format!("{name} {hash} {} {}\n", times[0], times[1]);
    }
    let new = path.with_extension("txt.new");
    fs::write(&new, text)?;
    Ok(fs::rename(new, path)?)
}

/// Writes a row for each step whose parts all have a recorded pass.
pub(super) fn write_times(steps: &[Step]) -> Result<()> {
    let (tree, passes) = (Tree::read()?, read()?);
    let mut table = "\n| Step | Seconds | CPU seconds |\n| --- | --- | --- |\n".to_owned();
    // The time of the shared build says only what was already compiled.
    for step in steps.iter().filter(|step| step.name != "build") {
        let parts = step.parts(&tree)?;
        let sum = |at: usize| -> Option<u64> {
            let seconds = |part: &Part| Some(passes.get(&part.name)?.times[at]);
            parts.iter().map(seconds).sum()
        };
        match sum(0).zip(sum(1)) {
            Some((wall, cpu)) => table += &format!("| `{}` | {wall} | {cpu} |\n", step.name),
            None => say(format_args!(
                "{} is left out, because it has not passed",
                step.name
            )),
        }
    }
    let mut page = repo::read(Path::new(PAGE))?;
    let place = page.find(TABLE_START).zip(page.find(TABLE_END));
    let (start, end) = place.with_context(|| format!("{PAGE} lacks the markers of its table"))?;
    page.replace_range(start + TABLE_START.len()..end, &(table + "\n"));
    Ok(fs::write(repo::root().join(PAGE), page)?)
}
