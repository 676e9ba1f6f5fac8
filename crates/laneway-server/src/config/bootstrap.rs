//! Where a node records that its cluster has been bootstrapped.

use std::env;
use std::path::{Path, PathBuf};

use super::ConfigError;
use super::check::{Checker, quoted};
use crate::run::absolute;

/// The configured file, and its substitute for a read-only configuration.
pub(super) fn files(
    value: &str,
    data_dir: &Path,
    checker: &Checker<'_>,
) -> Result<Vec<PathBuf>, ConfigError> {
    if value.is_empty() {
        return Ok(Vec::new());
    }
    let (key, data_dir) = ("bootstrap_file", absolute(data_dir));
    let file = absolute(&checker.resolve(key, value)?);
    let is_valid = !file.starts_with(&data_dir) && !file.is_dir();
    let Some(name) = file.file_name().filter(|_| is_valid) else {
        let wanted = "a file outside data_dir, so that it stays when the volume is missing";
        return Err(checker.refusal(key, quoted(value), wanted));
    };
    let substitute = state_dir()
        .map(|dir| absolute(&dir.join("laneway").join(name)))
        .filter(|substitute| *substitute != file && !substitute.starts_with(&data_dir));
    Ok([file].into_iter().chain(substitute).collect())
}

/// As in the XDG Base Directory Specification, which ignores relative paths.
fn state_dir() -> Option<PathBuf> {
    let dir = |variable| {
        env::var_os(variable)
            .map(PathBuf::from)
            .filter(|dir| dir.is_absolute())
    };
    dir("XDG_STATE_HOME").or_else(|| Some(dir("HOME")?.join(".local/state")))
}
