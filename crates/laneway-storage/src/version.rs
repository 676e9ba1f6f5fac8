//! Detects data that a newer version of Laneway wrote, so that it is not mistaken for corruption.
//!
//! Opening a store repairs and deletes files, and a node with peers replaces corrupt data. Neither may happen
//! to data that a newer binary can still read, so this read-only check runs first. It ignores corruption and
//! I/O errors, which opening reports.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use laneway_core::ids::PartitionId;

use crate::checkpoint::{self, CHECKPOINT_ENDING, MANIFEST_NAME, Manifest};
use crate::vfs::Vfs;
use crate::{backlog, dedup, snapshot, wal};

/// Directory levels searched below a root: partition, then snapshot.
const DEPTH_MAX: u32 = 2;

/// Longer than any checksummed header.
const HEADER_BYTES_MAX: u64 = 2 << 20;

/// Data in a format that this version does not know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} was written by a newer version of Laneway ({what}); nothing was changed: run that version or a later one",
    file.display()
)]
pub struct TooNew {
    pub file: PathBuf,
    /// What is unknown in it.
    pub what: String,
}

/// A kind of file that starts with four magic bytes and a version byte.
pub(crate) struct Format {
    pub(crate) magic: &'static [u8; 4],
    /// The newest known version.
    pub(crate) version: u8,
    /// Length of the header, which ends with its CRC, given the first bytes of the file.
    pub(crate) header_bytes: fn(&[u8]) -> Option<usize>,
}

const FORMATS: [Format; 5] = [
    backlog::FORMAT,
    checkpoint::FILE_FORMAT,
    checkpoint::MANIFEST_FORMAT,
    dedup::FORMAT,
    snapshot::CURRENT_FORMAT,
];

impl Format {
    fn claims_newer(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(self.magic) && bytes.get(4).is_some_and(|found| *found > self.version)
    }

    /// Describes the version of a file that is too new. Such a header may have any layout, so its CRC cannot
    /// be verified. But if the CRC matches once a known version is put back, the version byte is corrupt.
    pub(crate) fn find_unknown(&self, bytes: &[u8]) -> Option<String> {
        let matches_as = |version: u8| {
            let (covered, crc) = bytes.get(..(self.header_bytes)(bytes)?)?.split_last_chunk()?;
            let mut restored = covered.to_vec();
            *restored.get_mut(4)? = version;
            Some(crc32fast::hash(&restored).to_le_bytes() == *crc)
        };
        let is_newer =
            self.claims_newer(bytes) && !(1..=self.version).any(|known| matches_as(known) == Some(true));
        is_newer.then(|| format!("format version {}", bytes[4]))
    }
}

/// Checks the version of every file in the WAL and below `replica_dirs`, every checkpoint row, and every log
/// entry that would be replayed. Blocking.
pub fn check_versions(vfs: &dyn Vfs, wal_dir: &Path, replica_dirs: &[PathBuf]) -> Result<(), TooNew> {
    let mut checkpointed = BTreeMap::new();
    for dir in replica_dirs {
        check_dir(vfs, dir, DEPTH_MAX, &mut checkpointed)?;
    }
    for name in vfs.list(wal_dir).unwrap_or_default() {
        let file = wal_dir.join(&name);
        if let Some(what) = wal::find_unknown(vfs, &file, &name, &checkpointed) {
            return Err(TooNew { file, what });
        }
    }
    Ok(())
}

/// Checks the files below `dir`. Also records in `checkpointed` the index after which each log is replayed.
fn check_dir(
    vfs: &dyn Vfs,
    dir: &Path,
    depth: u32,
    checkpointed: &mut BTreeMap<PartitionId, u64>,
) -> Result<(), TooNew> {
    // A crash may leave anything in a temporary file.
    for name in vfs
        .list(dir)
        .unwrap_or_default()
        .iter()
        .filter(|name| !name.ends_with(".tmp"))
    {
        let file = dir.join(name);
        let mut unknown = find_unknown_header(vfs, &file);
        if name.ends_with(CHECKPOINT_ENDING) {
            unknown = unknown.or_else(|| checkpoint::find_unknown_row(vfs, &file));
        }
        if let Some(what) = unknown {
            return Err(TooNew { file, what });
        }
        if name == MANIFEST_NAME
            && let Ok(bytes) = vfs.read(&file)
            && let Ok(manifest) = Manifest::decode(&bytes, &file)
        {
            let index = checkpointed.entry(manifest.partition).or_insert(u64::MAX);
            *index = manifest.applied.0.min(*index);
        } else if depth > 0 {
            check_dir(vfs, &file, depth - 1, checkpointed)?;
        }
    }
    Ok(())
}

fn find_unknown_header(vfs: &dyn Vfs, path: &Path) -> Option<String> {
    let file = vfs.open_read(path).ok()?;
    let mut start = [0; 5];
    file.read_exact_at(&mut start, 0).ok()?;
    let format = FORMATS.iter().find(|format| format.claims_newer(&start))?;
    let mut header = vec![0; usize::try_from(file.len().ok()?.min(HEADER_BYTES_MAX)).ok()?];
    file.read_exact_at(&mut header, 0).ok()?;
    format.find_unknown(&header)
}
