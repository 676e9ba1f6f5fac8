//! Tracks the files that were found corrupt at run time, by a read or by a scrub.
//!
//! Blocks are verified only when they are read. A *scrub* reads every file in small steps, so that corruption
//! in rarely read blocks is found while another replica still has a good copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use laneway_core::ids::{LaneId, Offset};
use parking_lot::{Mutex, MutexGuard};

use crate::sealed::FileError;

/// A file that does not hold what was written to it, or cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    pub file: PathBuf,
    /// The first error found, which names the file and the position.
    pub what: String,
}

impl fmt::Display for DamagedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

/// The progress of a scrub of one store. It covers the files that existed when it began.
#[derive(Debug)]
pub struct ScrubCursor {
    /// The numbers of the remaining files, in reverse order.
    pub(crate) files: Vec<u64>,
    /// Where to resume in the current file: a byte position or a page number, depending on the store.
    pub(crate) at: u64,
}

impl ScrubCursor {
    pub(crate) fn new(mut files: Vec<u64>) -> Self {
        files.reverse();
        Self { files, at: 0 }
    }

    pub(crate) fn next_file(&mut self) {
        self.files.pop();
        self.at = 0;
    }

    /// Whether every file was scrubbed.
    pub fn is_done(&self) -> bool {
        self.files.is_empty()
    }
}

/// The damaged files of one store.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    files: Mutex<BTreeMap<PathBuf, Findings>>,
}

/// What is known about one damaged file.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    what: String,
    /// The messages on which a read of one message has failed.
    pub(crate) failed_reads: BTreeSet<(LaneId, Offset)>,
    /// Set once a salvage is requested: the damaged messages, which must die before the rest can be copied.
    pub(crate) salvage_after: Option<BTreeSet<(LaneId, Offset)>>,
}

impl Damage {
    /// Records a damaged file. Only its first error is kept.
    pub(crate) fn record(&self, file: &Path, what: &dyn fmt::Display) {
        self.lock().entry(file.to_owned()).or_insert_with(|| Findings {
            what: what.to_string(),
            ..Findings::default()
        });
    }

    pub(crate) fn record_error(&self, error: &FileError) {
        if let FileError::Damaged { file, .. } = error {
            self.record(file, error);
        }
    }

    /// Forgets a file that is no longer in use.
    pub(crate) fn forget(&self, file: &Path) {
        self.lock().remove(file);
    }

    pub(crate) fn contains(&self, file: &Path) -> bool {
        self.lock().contains_key(file)
    }

    pub(crate) fn list(&self) -> Vec<DamagedFile> {
        let files = self.lock();
        let damaged = files.iter().map(|(file, findings)| DamagedFile {
            file: file.clone(),
            what: findings.what.clone(),
        });
        damaged.collect()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Findings>> {
        // Every change is a single map operation, so a panic cannot leave the map inconsistent.
        self.files.lock()
    }
}
