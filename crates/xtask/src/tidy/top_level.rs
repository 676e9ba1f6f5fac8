//! The repository has a fixed set of visible top-level folders.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::{Breach, repo};

const FOLDERS: [&str; 4] = ["chaos-tests", "cluster-config", "crates", "docs"];

pub(super) fn check() -> Result<Vec<Breach>> {
    let files = repo::all_files()?;
    let folders: BTreeSet<&str> = files
        .iter()
        .filter_map(|path| path.parent()?.iter().next()?.to_str())
        .collect();
    let extra = folders
        .into_iter()
        .filter(|name| !name.starts_with('.') && !FOLDERS.contains(name));
    let breach = |name: &str| Breach {
        path: name.into(),
        line: 0,
        text: format!("move this folder into one of {}", FOLDERS.join(", ")),
    };
    Ok(extra.map(breach).collect())
}
