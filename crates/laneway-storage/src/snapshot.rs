//! The files of a snapshot, which is a directory of immutable files that one replica sends to another.
//!
//! The sender builds `outgoing-<id>` ([`OutgoingSnapshot`]) from a new checkpoint, hard links to the dedup
//! and backlog files, and copies of the payloads that are only in the WAL. The links keep files readable if
//! compaction deletes them. The directory is complete once it has the file `offer`, which lists the others.
//!
//! The receiver downloads into `snapshot-<id>` ([`IncomingSnapshot`]), and can resume. Once all files are
//! verified, it atomically replaces the file `current` ([`Generation::switch`]), which names the replica's
//! directory, its *generation*. Without `current`, the replica uses its base directory.
//!
//! After a crash, `current` is in one of three states, and files of two generations are never mixed:
//!
//! - It is missing or names the old generation. The download resumes.
//! - It names the new generation and a restart position. The log may still have older entries, so the
//!   caller restarts the log there and then calls [`Generation::settle`].
//! - It names the new generation only. `settle` removes any old files that remain.
//!
//! The transfer, and when to create or delete a snapshot, are up to the caller. See
//! `docs/internals/snapshots.md`.

mod generation;
mod incoming;
mod offer;
mod outgoing;

use std::io;
use std::path::Path;

pub(crate) use generation::CURRENT_FORMAT;
pub use generation::{Generation, check_current_bytes};
pub use incoming::IncomingSnapshot;
pub use offer::{SNAPSHOT_FILES_MAX, SnapshotFile, SnapshotOffer};
pub use outgoing::OutgoingSnapshot;

use crate::backlog::BACKLOG_ENDING;
use crate::checkpoint::{CHECKPOINT_ENDING, MANIFEST_NAME};
use crate::dedup::DEDUP_ENDING;
use crate::failpoint;
use crate::sealed::{FileError, number_of};
use crate::vfs::Vfs;

/// Bytes read or copied at a time.
const STEP_BYTES: usize = 1 << 20;

/// The file that lists a snapshot's other files.
const OFFER_NAME: &str = "offer";

/// Whether `name` is a manifest, or a checkpoint, dedup or backlog file.
fn is_replica_file(name: &str) -> bool {
    let numbered = [CHECKPOINT_ENDING, DEDUP_ENDING, BACKLOG_ENDING];
    name == MANIFEST_NAME || numbered.iter().any(|ending| number_of(name, ending).is_some())
}

/// Hard-links a file, or copies it if the file system does not allow that.
pub(crate) fn link(vfs: &dyn Vfs, from: &Path, to: &Path) -> Result<(), FileError> {
    match vfs.hard_link(from, to) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied | io::ErrorKind::TooManyLinks
            ) =>
        {
            copy(vfs, from, to)
        }
        other => {
            other.map_err(|error| FileError::io(to, error))?;
            failpoint::hit("snapshot-linked");
            Ok(())
        }
    }
}

fn copy(vfs: &dyn Vfs, from: &Path, to: &Path) -> Result<(), FileError> {
    let source = vfs.open_read(from).map_err(|error| FileError::io(from, error))?;
    let writing = || -> io::Result<()> {
        let target = vfs.create(to)?;
        let mut buffer = vec![0; STEP_BYTES];
        let mut at = 0;
        loop {
            let read = source.read_at(&mut buffer, at)?;
            if read == 0 {
                target.sync_data()?;
                failpoint::hit("snapshot-copied");
                return Ok(());
            }
            target.write_at(&buffer[..read], at)?;
            at += read as u64;
        }
    };
    writing().map_err(|error| FileError::io(to, error))
}

/// Length and xxh3-64 of a file.
fn hash_file(vfs: &dyn Vfs, path: &Path) -> Result<(u64, u64), FileError> {
    let hashing = || -> io::Result<(u64, u64)> {
        let file = vfs.open_read(path)?;
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        let mut buffer = vec![0; STEP_BYTES];
        let mut at = 0;
        loop {
            let read = file.read_at(&mut buffer, at)?;
            if read == 0 {
                return Ok((at, hash.digest()));
            }
            hash.update(&buffer[..read]);
            at += read as u64;
        }
    };
    hashing().map_err(|error| FileError::io(path, error))
}
