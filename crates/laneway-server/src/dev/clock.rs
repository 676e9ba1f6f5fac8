//! How far `ctl dev advance` has moved the clock. Each node's directory holds the offset, so that `serve` can
//! refuse it: its timestamps are in the future, and never go back.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;

use crate::run::absolute;

/// Holds a number of milliseconds.
const OFFSET_FILE: &str = "clock-offset";

const OFFSET_MS_MAX: u64 = 100 * 365 * 86_400_000;

#[derive(Debug)]
pub(super) struct Offset {
    ms: u64,
    dirs: Vec<PathBuf>,
}

impl Offset {
    /// After a crash within an advance, the files may differ. The largest offset counts.
    pub(super) fn load(dirs: Vec<PathBuf>) -> Result<Self> {
        let mut ms = 0;
        for file in dirs
            .iter()
            .map(|dir| dir.join(OFFSET_FILE))
            .filter(|file| file.exists())
        {
            let text = fs::read_to_string(&file).ok();
            let saved = text.and_then(|text| text.trim().parse().ok());
            ms = ms.max(saved.filter(|ms| *ms <= OFFSET_MS_MAX).with_context(|| {
                format!(
                    "cannot read {}: choose another directory with --data",
                    file.display()
                )
            })?);
        }
        Ok(Self { ms, dirs })
    }

    pub(super) fn ms(&self) -> u64 {
        self.ms
    }

    pub(super) fn advance(&mut self, by_ms: u64) -> Result<(), String> {
        let ms = self.ms.saturating_add(by_ms);
        if ms > OFFSET_MS_MAX {
            return Err("the clock can be moved by at most 100 years in all".to_owned());
        }
        let saved = self
            .dirs
            .iter()
            .filter(|_| ms > 0)
            .try_for_each(|dir| save(dir, ms));
        saved.map_err(|error| format!("cannot save the clock's offset: {error}"))?;
        self.ms = ms;
        Ok(())
    }

    pub(super) fn save_for(&self, node: u16) -> io::Result<()> {
        let dir = &self.dirs[usize::from(node) - 1];
        if self.ms == 0 || was_moved(dir) {
            return Ok(());
        }
        save(dir, self.ms)
    }
}

fn save(dir: &Path, ms: u64) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut file = NamedTempFile::new_in(dir)?;
    writeln!(file, "{ms}")?;
    file.as_file().sync_all()?;
    file.persist(dir.join(OFFSET_FILE))?;
    File::open(dir)?.sync_all()
}

fn was_moved(dir: &Path) -> bool {
    dir.join(OFFSET_FILE).exists()
}

pub(crate) fn refuse_moved_clock(dir: &Path) -> Result<()> {
    ensure!(
        !was_moved(dir),
        "the clock of data directory {} was moved by `laneway ctl dev advance`: start it with `laneway dev`, or choose another directory",
        absolute(dir).display()
    );
    Ok(())
}

pub(crate) fn describe(offset_ms: u64) -> String {
    // humantime would count in months of 30.44 days.
    let (days, rest) = (
        offset_ms / 86_400_000,
        Duration::from_millis(offset_ms % 86_400_000),
    );
    match (days, humantime::format_duration(rest)) {
        (0, rest) => format!("the clock is {rest} ahead"),
        _ if rest.is_zero() => format!("the clock is {days}d ahead"),
        (_, rest) => format!("the clock is {days}d {rest} ahead"),
    }
}
