//! A *generation* is the directory that holds a replica's files. Installing a snapshot starts a new one, by
//! replacing the file `current`:
//!
//! ```text
//! "LWcu" ‖ u8 version ‖ u64 id ‖ u8 restart ‖ u64 index ‖ u64 term ‖ u64 leader ‖ u32 CRC of all before
//! ```
//!
//! `id` names the snapshot. `restart` is 1 until the WAL has dropped its entries up to that position.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{OFFER_NAME, SnapshotOffer, is_replica_file};
use crate::failpoint;
use crate::payload::INDEX_ENDING;
use crate::sealed::cursor::{Cursor, Malformed};
use crate::sealed::{self, FileError, SealedWriter, decode_checked};
use crate::version::Format;
use crate::vfs::Vfs;
use crate::wal::LogPosition;

const CURRENT_NAME: &str = "current";
const MAGIC: &[u8; 4] = b"LWcu";
const VERSION: u8 = 1;

pub(crate) const CURRENT_FORMAT: Format = Format {
    magic: MAGIC,
    version: VERSION,
    header_bytes: |bytes| Some(bytes.len()),
};

/// The name prefix of a received snapshot's directory.
const FOLDER_PREFIX: &str = "snapshot-";

/// The directory that a replica currently uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// The replica's base directory, or a subdirectory of it.
    pub dir: PathBuf,
    /// The id of the snapshot that it came from, or 0 for the base directory.
    pub id: u64,
    /// Set from the switch until [`Generation::settle`]: the log must restart after this entry.
    pub restart: Option<LogPosition>,
    base: PathBuf,
}

/// The content of the file `current`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Current {
    id: u64,
    restart: Option<LogPosition>,
}

impl Generation {
    /// Reads the current generation of the replica in `base`, which need not exist.
    ///
    /// Errors: the file `current` is corrupt, or an I/O error.
    pub fn find(vfs: &dyn Vfs, base: &Path) -> Result<Self, FileError> {
        let path = base.join(CURRENT_NAME);
        let current = match vfs.read(&path) {
            Ok(bytes) => decode(&bytes, &path)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Current { id: 0, restart: None },
            Err(error) => return Err(FileError::io(&path, error)),
        };
        let dir = if current.id == 0 {
            base.to_owned()
        } else {
            folder(base, current.id)
        };
        Ok(Self {
            dir,
            id: current.id,
            restart: current.restart,
            base: base.to_owned(),
        })
    }

    /// Makes snapshot `id` the replica's generation, with a log that restarts after `applied`. The caller
    /// must reopen the replica, and stop writing through the old stores.
    ///
    /// The snapshot's files must already be durable. After `Ok` the switch is durable. After an error, either
    /// generation may be current, and both are complete.
    pub fn switch(vfs: &Arc<dyn Vfs>, base: &Path, id: u64, applied: LogPosition) -> Result<(), FileError> {
        let restart = Some(applied);
        publish(vfs, base, Current { id, restart })?;
        failpoint::hit("snapshot-placed");
        Ok(())
    }

    /// Finishes a switch once the log has restarted durably: clears `restart` and deletes older generations.
    ///
    /// Call it each time the replica has been opened, because an earlier call may have been interrupted. A
    /// partial download is kept only if it is ahead of the checkpoint, whose last index is `applied`.
    pub fn settle(&mut self, vfs: &Arc<dyn Vfs>, applied: Option<u64>) -> Result<(), FileError> {
        if self.restart.is_some() {
            let current = Current {
                id: self.id,
                restart: None,
            };
            publish(vfs, &self.base, current)?;
            self.restart = None;
        }
        if self.id != 0 {
            sealed::remove(&**vfs, &self.dir.join(OFFER_NAME))?;
        }
        let io = |error| FileError::io(&self.base, error);
        for name in vfs.list(&self.base).map_err(io)? {
            let path = self.base.join(&name);
            // Files directly in the base directory belong to generation 0.
            if self.id != 0 && (is_replica_file(&name) || name.ends_with(INDEX_ENDING)) {
                sealed::remove(&**vfs, &path)?;
                failpoint::hit("snapshot-old-removed");
            } else if name.starts_with(FOLDER_PREFIX) && path != self.dir {
                let offer = vfs.read(&path.join(OFFER_NAME)).ok();
                let offer = offer.and_then(|bytes| SnapshotOffer::decode(&bytes).ok());
                if offer.is_none_or(|offer| Some(offer.applied.0) <= applied) {
                    vfs.remove_dir_all(&path).map_err(io)?;
                }
            }
        }
        Ok(())
    }

    /// The snapshot directories other than the current generation.
    pub(super) fn receiving(&self, vfs: &dyn Vfs) -> Result<Vec<PathBuf>, FileError> {
        let io = |error| FileError::io(&self.base, error);
        let names = vfs.list(&self.base).map_err(io)?;
        let folders = names.iter().filter(|name| name.starts_with(FOLDER_PREFIX));
        Ok(folders
            .map(|name| self.base.join(name))
            .filter(|path| *path != self.dir)
            .collect())
    }
}

/// The directory of the received snapshot `id`.
pub(super) fn folder(base: &Path, id: u64) -> PathBuf {
    base.join(format!("{FOLDER_PREFIX}{id:016x}"))
}

fn publish(vfs: &Arc<dyn Vfs>, base: &Path, current: Current) -> Result<(), FileError> {
    let mut out = SealedWriter::create(vfs, base, CURRENT_NAME, failpoint::CURRENT)?;
    out.write(&encode(current))?;
    out.publish()?;
    Ok(())
}

fn encode(current: Current) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(VERSION);
    out.extend_from_slice(&current.id.to_le_bytes());
    out.push(u8::from(current.restart.is_some()));
    let (index, term, leader) = current.restart.unwrap_or_default();
    for number in [index, term, leader] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
    out
}

fn decode(bytes: &[u8], path: &Path) -> Result<Current, FileError> {
    decode_checked(bytes, path, decode_body)
}

fn decode_body(body: &[u8]) -> Result<Current, Malformed> {
    let mut cursor = Cursor::new(body);
    if cursor.take(4)? != MAGIC || cursor.u8()? != VERSION {
        return Err(Malformed);
    }
    let id = cursor.u64()?;
    let restarts = cursor.u8()?;
    let position = (cursor.u64()?, cursor.u64()?, cursor.u64()?);
    let restart = match restarts {
        0 if position == (0, 0, 0) => None,
        1 => Some(position),
        _ => return Err(Malformed),
    };
    if cursor.left() > 0 {
        return Err(Malformed);
    }
    Ok(Current { id, restart })
}

/// Reads arbitrary bytes as the file `current`. For fuzzing; never panics. What it accepts encodes back to
/// the same bytes.
pub fn check_current_bytes(bytes: &[u8]) -> Result<Vec<u8>, FileError> {
    Ok(encode(decode(bytes, Path::new("bytes"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = "4c57637501070000000000000001090000000000000003000000000000000100000000000000";

    #[test]
    fn current_is_golden_and_damage_is_refused() {
        let current = Current {
            id: 7,
            restart: Some((9, 3, 1)),
        };
        let bytes = encode(current);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(&hex[..hex.len() - 8], GOLDEN);
        let path = Path::new("current");
        assert_eq!(decode(&bytes, path).unwrap(), current);
        assert_eq!(check_current_bytes(&bytes).unwrap(), bytes);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(decode(&changed, path).is_err(), "changed at {at}");
            assert!(decode(&bytes[..at], path).is_err(), "cut at {at}");
        }
    }
}
