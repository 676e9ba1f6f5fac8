//! The tombstone: a small file beside a deleted replica's directory, so that the deletion survives a crash.
//!
//! ```text
//! "LWtb" ‖ u8 version ‖ u8 returned ‖ [u64 index ‖ u64 term ‖ u64 leader] ‖ u32 CRC of all before
//! ```

use std::path::Path;
use std::sync::Arc;

use crate::failpoint;
use crate::sealed::cursor::{Cursor, Malformed};
use crate::sealed::{FileError, SealedWriter, decode_checked};
use crate::vfs::Vfs;
use crate::wal::LogPosition;

const HEADER: &[u8] = b"LWtb\x01";
const EXTENSION: &str = "dropped";

/// Records that this node once deleted its replica of a partition. It is kept if the replica returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tombstone {
    /// The newest entry that a deleted replica held.
    pub last: Option<LogPosition>,
    /// The directory and log belong to a new replica. Otherwise they are leftovers to remove.
    pub returned: bool,
}

impl Tombstone {
    pub fn read(vfs: &dyn Vfs, replica_dir: &Path) -> Result<Option<Self>, FileError> {
        let path = replica_dir.with_extension(EXTENSION);
        match vfs.read(&path) {
            Ok(bytes) => decode_checked(&bytes, &path, Self::decode).map(Some),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(FileError::io(&path, error)),
        }
    }

    /// Replaces the file atomically and durably.
    pub fn write(self, vfs: &Arc<dyn Vfs>, replica_dir: &Path) -> Result<(), FileError> {
        let path = replica_dir.with_extension(EXTENSION);
        let (parent, name) = path
            .parent()
            .zip(path.file_name())
            .expect("replicas live in the data directory");
        let mut out = SealedWriter::create(vfs, parent, &name.to_string_lossy(), failpoint::CURRENT)?;
        out.write(&self.encode())?;
        out.publish().map(drop)
    }

    fn encode(self) -> Vec<u8> {
        let mut out = [HEADER, &[u8::from(self.returned)]].concat();
        out.extend(
            self.last
                .into_iter()
                .flat_map(<[u64; 3]>::from)
                .flat_map(u64::to_le_bytes),
        );
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body.strip_prefix(HEADER).ok_or(Malformed)?);
        let returned = cursor.u8()? != 0;
        let last = match cursor.left() {
            0 => None,
            24 => Some((cursor.u64()?, cursor.u64()?, cursor.u64()?)),
            _ => return Err(Malformed),
        };
        Ok(Self { last, returned })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstone_is_golden_and_corruption_is_detected() {
        let tombstone = Tombstone {
            last: Some((9, 3, 1)),
            returned: true,
        };
        let bytes = tombstone.encode();
        assert_eq!(
            &bytes[..30],
            b"LWtb\x01\x01\x09\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0"
        );
        let decode = |bytes: &[u8]| decode_checked(bytes, Path::new("file"), Tombstone::decode).ok();
        assert_eq!(decode(&bytes), Some(tombstone));
        assert_eq!(decode(&Tombstone::default().encode()), Some(Tombstone::default()));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!((decode(&changed), decode(&bytes[..at])), (None, None));
        }
    }
}
