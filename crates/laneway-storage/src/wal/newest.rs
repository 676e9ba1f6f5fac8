//! The file `newest`, which names the log's last segment.
//!
//! Segments link only backwards, so without it a log that lost its last files would look complete. It is
//! updated after a new segment is durable, and before anything in that segment is acknowledged. So at most
//! one segment is newer than the one it names, and that one holds nothing acknowledged.
//!
//! ```text
//! two slots of 4096 bytes; even and odd segments alternate, so a torn write leaves one slot valid
//! slot   0 magic "LWns"   4 u8 version   5 zeros   8 u64 segment (0: none yet)   16 u64 segment's salt
//!       24 u32 crc of 0..24   28 zeros
//! ```
//!
//! Integers are little-endian. The file is created at full length and updated in place, so an update costs
//! one write and one sync, and works on a full disk.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::WalOpenError;
use super::format::{u32_at, u64_at};
use super::log::Segment;
use super::pool::UNFINISHED_SUFFIX;
use crate::failpoint;
use crate::version::Format;
use crate::vfs::{Vfs, VfsFile, is_full};

pub(super) const NAME: &str = "newest";

/// A whole disk block per slot, so that a torn write harms only one slot.
pub(super) const SLOT_BYTES: usize = 4096;
const FILE_BYTES: usize = 2 * SLOT_BYTES;
const RECORD_BYTES: usize = 28;

const MAGIC: &[u8; 4] = b"LWns";
const VERSION: u8 = 1;

pub(crate) const FORMAT: Format = Format {
    magic: MAGIC,
    version: VERSION,
    header_bytes: |_| Some(RECORD_BYTES),
};

/// The content of a slot, which identifies a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentRef {
    /// The segment's id, or 0 before there is a segment.
    pub(crate) segment: u64,
    /// Distinguishes the segment from another file with the same id.
    pub(crate) salt: u64,
}

impl SegmentRef {
    /// The value for a log that has no segment yet.
    pub(crate) const NONE: Self = Self { segment: 0, salt: 0 };

    pub(crate) fn of(segment: &Segment) -> Self {
        Self {
            segment: u64::from(segment.id),
            salt: segment.salt,
        }
    }

    fn slot_at(self) -> usize {
        if self.segment.is_multiple_of(2) {
            0
        } else {
            SLOT_BYTES
        }
    }

    fn encode(self) -> [u8; RECORD_BYTES] {
        let mut out = [0; RECORD_BYTES];
        out[..4].copy_from_slice(MAGIC);
        out[4] = VERSION;
        out[8..16].copy_from_slice(&self.segment.to_le_bytes());
        out[16..24].copy_from_slice(&self.salt.to_le_bytes());
        let crc = crc32fast::hash(&out[..24]);
        out[24..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes one slot. `None` if it is empty, torn or corrupt.
    fn decode(slot: &[u8]) -> Option<Self> {
        let record = slot.get(..RECORD_BYTES)?;
        let is_valid = record[..4] == *MAGIC
            && record[4] == VERSION
            && u32_at(record, 24) == crc32fast::hash(&record[..24]);
        is_valid.then(|| Self {
            segment: u64_at(record, 8),
            salt: u64_at(record, 16),
        })
    }

    /// Decodes both slots and returns the newer one. `None` if neither is valid.
    pub(crate) fn decode_file(bytes: &[u8]) -> Option<Self> {
        let slot = |at: usize| {
            let segment = Self::decode(bytes.get(at..at + SLOT_BYTES)?)?;
            (segment.slot_at() == at).then_some(segment)
        };
        slot(0).max(slot(SLOT_BYTES))
    }
}

/// The open file.
pub(crate) struct Newest {
    pub(crate) path: PathBuf,
    file: Arc<dyn VfsFile>,
    /// Its content when it was opened, or `None` if this process created it.
    pub(crate) found: Option<SegmentRef>,
}

impl fmt::Debug for Newest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Newest")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

impl Newest {
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join(NAME)
    }

    /// Opens the file, or returns `None` if it does not exist.
    ///
    /// Errors: `Damaged` if neither slot is valid, which a crash cannot cause.
    pub(crate) fn open(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Self>, WalOpenError> {
        let path = Self::path(dir);
        let io_error = |source| WalOpenError::Io {
            path: path.clone(),
            source,
        };
        let file = match vfs.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error(error)),
        };
        let bytes = file.len().map_err(io_error)?;
        let whole = FILE_BYTES as u64;
        let mut buffer = vec![0; FILE_BYTES];
        if bytes == whole {
            file.read_exact_at(&mut buffer, 0).map_err(io_error)?;
        }
        let Some(found) = SegmentRef::decode_file(&buffer) else {
            return Err(WalOpenError::Damaged {
                file: path.clone(),
                at: bytes.min(whole),
                what: "it does not tell which log segment is the newest".to_owned(),
            });
        };
        Ok(Some(Self {
            path,
            file,
            found: Some(found),
        }))
    }

    /// Creates the file durably. `segment` is the log's last segment, if it has one.
    pub(crate) fn create(
        vfs: &dyn Vfs,
        dir: &Path,
        segment: Option<SegmentRef>,
    ) -> Result<Self, WalOpenError> {
        let path = Self::path(dir);
        let unfinished = dir.join(format!("{NAME}{UNFINISHED_SUFFIX}"));
        let make = || -> io::Result<Arc<dyn VfsFile>> {
            let file = vfs.create(&unfinished)?;
            let segment = segment.unwrap_or(SegmentRef::NONE);
            let mut bytes = vec![0; FILE_BYTES];
            let at = segment.slot_at();
            bytes[at..at + RECORD_BYTES].copy_from_slice(&segment.encode());
            file.write_at(&bytes, 0)?;
            file.sync_data()?;
            failpoint::hit("newest-created");
            vfs.rename(&unfinished, &path)?;
            failpoint::hit("newest-renamed");
            vfs.sync_dir(dir)?;
            failpoint::hit("newest-dir-synced");
            Ok(file)
        };
        let file = make().map_err(|source| {
            // Free the space. If this fails too, the next start removes the file.
            let _ = vfs.remove(&unfinished);
            if is_full(&source) {
                WalOpenError::Full {
                    dir: dir.to_owned(),
                    bytes: FILE_BYTES as u64,
                }
            } else {
                WalOpenError::Io {
                    path: path.clone(),
                    source,
                }
            }
        })?;
        Ok(Self {
            path,
            file,
            found: None,
        })
    }

    /// Durably records a segment, which must be durable itself. After an error the log must stop.
    pub(crate) fn write(&self, segment: SegmentRef) -> io::Result<()> {
        let at = segment.slot_at() as u64;
        self.file.write_at(&segment.encode(), at)?;
        failpoint::hit("newest-written");
        self.file.sync_data()?;
        failpoint::hit("newest-synced");
        Ok(())
    }
}
