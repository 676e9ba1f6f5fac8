//! Backlog files: immutable files with the payloads that outlived their WAL segment. This file defines the
//! format and reads it. See `docs/internals/payload-store.md`.
//!
//! ```text
//! header   "LWbl" ‖ u8 version ‖ u32 body length ‖ body ‖ u32 CRC of all before
//!          body: u16 partition ‖ u64 file number ‖ varint n ‖ n varint numbers of replaced files
//! blocks   each: u32 CRC of (file number ‖ position ‖ body) ‖ u32 body length ‖ body
//!          body: varint lane ‖ varint first offset ‖ varint n
//!                ‖ n × (varint messages ‖ varint wall time delta) ‖ frames
//! index    sections, framed like blocks; body: varint n ‖ n × entry (see `backlog/index.rs`)
//! savings  only if a block is compressed: a section; body: u64 bytes that compression saved
//! footer   u64 index position ‖ u64 blocks ‖ u64 messages ‖ u32 CRC of (file number ‖ those three) ‖ "lbWL"
//!          ("lbWZ" if the file has savings)
//! ```
//!
//! Integers are little-endian. Blocks are contiguous, and sorted by lane and offset like their index entries.
//! Each holds consecutive messages of one lane, from one or more pushes. A file contains all live messages of
//! the files that it replaces, so any of those that survive a crash can be deleted.

mod block;
mod index;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use crate::codec::checksum;
use crate::sealed::cursor::{Cursor, Malformed};
use crate::sealed::{self, BytesFile, FileError};
use crate::version::Format;
use crate::vfs::{Vfs, VfsFile};

pub(crate) use block::Block;
pub(crate) use index::{BacklogEntry, IndexReader};
pub(crate) use writer::{BacklogMessage, BacklogWriter};

pub(crate) const BACKLOG_ENDING: &str = ".backlog";

const MAGIC: &[u8; 4] = b"LWbl";
const FOOTER_MAGIC: &[u8; 4] = b"lbWL";
const FOOTER_MAGIC_WITH_SAVINGS: &[u8; 4] = b"lbWZ";
const VERSION: u8 = 1;

pub(crate) const FORMAT: Format = Format {
    magic: MAGIC,
    version: VERSION,
    header_bytes: |bytes| {
        let body_bytes = Cursor::new(bytes.get(5..)?).u32().ok()?;
        usize::try_from(HEADER_FIXED_BYTES + u64::from(body_bytes) + 4).ok()
    },
};

/// Bytes of the header before its body.
const HEADER_FIXED_BYTES: u64 = 9;

/// The most files that one file may replace.
pub(crate) const REPLACES_MAX: usize = 1 << 16;

/// A longer header body is treated as corrupt.
const HEADER_BODY_BYTES_MAX: u32 = 1 << 20;

const FOOTER_BYTES: u64 = 32;

/// Bytes before the body of a block or index section.
const SECTION_HEADER_BYTES: u64 = 8;

const SAVINGS_BYTES: u64 = SECTION_HEADER_BYTES + 8;

/// A longer index section is treated as corrupt.
const INDEX_SECTION_BYTES_MAX: u32 = 1 << 20;

/// A CRC that also covers the file number and position, so that it detects misdirected writes.
fn crc_at(number: u64, at: u64, body: &[u8]) -> u32 {
    checksum([&number.to_le_bytes()[..], &at.to_le_bytes(), body])
}

/// Tells a backlog file from another that had the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(crate) blocks: u64,
    /// The checksum of the first index section, which covers lanes, offsets and times.
    crc: [u8; 4],
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSize {
    /// On disk.
    pub(crate) bytes: u64,
    /// Without compression.
    pub(crate) plain_bytes: u64,
}

/// An open backlog file.
#[derive(Clone, Debug)]
pub(crate) struct BacklogFile {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn VfsFile>,
    /// Files that this one replaces.
    pub(crate) replaces: Vec<u64>,
    /// Length of the file.
    pub(crate) bytes: u64,
    /// Its length without compression.
    pub(crate) plain_bytes: u64,
    blocks_at: u64,
    index_at: u64,
    index_end: u64,
    pub(crate) blocks: u64,
    pub(crate) messages: u64,
}

impl BacklogFile {
    /// Opens a file and validates its header and footer.
    ///
    /// Errors: `Io`, or `Damaged` unless it is backlog file `number` of a partition in `lineage`.
    pub(crate) fn open(
        vfs: &dyn Vfs,
        path: &Path,
        lineage: &[PartitionId],
        number: u64,
    ) -> Result<Self, FileError> {
        let file = vfs.open_read(path).map_err(|error| FileError::io(path, error))?;
        let found = Self::read(file, path)?;
        if !lineage.contains(&found.0) || found.1.number != number {
            return Err(FileError::damaged(
                path,
                0,
                "it belongs to another partition or file number",
            ));
        }
        Ok(found.1)
    }

    fn read(file: Arc<dyn VfsFile>, path: &Path) -> Result<(PartitionId, Self), FileError> {
        let damaged = |at, what| FileError::damaged(path, at, what);
        let bytes = file.len().map_err(|error| FileError::io(path, error))?;
        let fixed = sealed::read_within(&*file, path, bytes, 0, HEADER_FIXED_BYTES)?;
        let mut cursor = Cursor::new(&fixed);
        let malformed = |_| damaged(0, "the header is malformed");
        if cursor.take(4).map_err(malformed)? != MAGIC {
            return Err(damaged(0, "it is not a backlog file"));
        }
        if cursor.u8().map_err(malformed)? != VERSION {
            return Err(damaged(4, "its format version is unknown"));
        }
        let body_bytes = cursor.u32().map_err(malformed)?;
        if body_bytes > HEADER_BODY_BYTES_MAX {
            return Err(damaged(5, "the header is too long"));
        }
        let body = sealed::read_within(&*file, path, bytes, HEADER_FIXED_BYTES, u64::from(body_bytes) + 4)?;
        let (body, crc) = body.split_at(body.len() - 4);
        if crc != checksum([&fixed[..], body]).to_le_bytes() {
            return Err(damaged(0, "the header's checksum does not match"));
        }
        let (partition, number, replaces) = decode_header(body).map_err(malformed)?;
        let footer_at = bytes
            .checked_sub(FOOTER_BYTES)
            .ok_or_else(|| damaged(bytes, "it is too short"))?;
        let footer = sealed::read_within(&*file, path, bytes, footer_at, FOOTER_BYTES)?;
        let (index_at, blocks, messages) =
            decode_footer(&footer, number).map_err(|_| damaged(footer_at, "the footer is malformed"))?;
        let blocks_at = HEADER_FIXED_BYTES + u64::from(body_bytes) + 4;
        let has_savings = footer.ends_with(FOOTER_MAGIC_WITH_SAVINGS);
        let index_end = footer_at.saturating_sub(if has_savings { SAVINGS_BYTES } else { 0 });
        if index_at < blocks_at || index_at > index_end {
            return Err(damaged(footer_at, "the index lies outside the file"));
        }
        let mut found = Self {
            number,
            path: path.to_owned(),
            file,
            replaces,
            bytes,
            plain_bytes: bytes,
            blocks_at,
            index_at,
            index_end,
            blocks,
            messages,
        };
        if has_savings {
            let savings = found.section(index_end, SAVINGS_BYTES, "a section's checksum does not match")?;
            let saved = Cursor::new(&savings).u64();
            found.plain_bytes =
                bytes.saturating_add(saved.map_err(|_| damaged(index_end, "a section is too short"))?);
        }
        Ok((partition, found))
    }

    pub(crate) fn fingerprint(&self) -> Result<Fingerprint, FileError> {
        let mut crc = [0; 4];
        self.file
            .read_exact_at(&mut crc, self.index_at)
            .map_err(|error| FileError::io(&self.path, error))?;
        Ok(Fingerprint {
            number: self.number,
            bytes: self.bytes,
            blocks: self.blocks,
            crc,
        })
    }

    /// Reads the index from its beginning.
    pub(crate) fn index(&self) -> IndexReader<'_> {
        IndexReader::new(self)
    }

    /// Reads and checks the block at `at`, which has `bytes` bytes without compression.
    pub(crate) fn block(&self, at: u32, bytes: u32) -> Result<Block, FileError> {
        let at = u64::from(at);
        let bytes_max = u64::from(bytes).min(self.index_at.saturating_sub(at));
        let raw = self.section(at, bytes_max, "a block's checksum does not match")?;
        Block::decode(raw).map_err(|_| FileError::damaged(&self.path, at, "a block is malformed"))
    }

    /// Verifies the block or index section at `at`, where 0 means the first. Returns the position of the next
    /// one, or `None` if `at` is the end.
    pub(crate) fn check_section(&self, at: u64) -> Result<Option<u64>, FileError> {
        let at = if at == 0 { self.blocks_at } else { at };
        let footer_at = self.bytes - FOOTER_BYTES;
        if at == footer_at {
            return Ok(None);
        }
        let end = if at < self.index_at {
            self.index_at
        } else {
            footer_at
        };
        let damaged = |what| FileError::damaged(&self.path, at, what);
        let header = sealed::read_within(&*self.file, &self.path, end, at, SECTION_HEADER_BYTES)?;
        let mut cursor = Cursor::new(&header);
        let body_bytes = cursor.u32().and_then(|_| cursor.u32());
        let body_bytes = body_bytes.map_err(|_| damaged("a section is too short"))?;
        let bytes = u64::from(body_bytes) + SECTION_HEADER_BYTES;
        let next = at
            .checked_add(bytes)
            .filter(|next| *next <= end)
            .ok_or_else(|| damaged("a section is longer than its part of the file"))?;
        self.section(at, bytes, "a section's checksum does not match")?;
        Ok(Some(next))
    }

    /// Reads and verifies the section of at most `bytes` bytes at `at`, and returns its body.
    fn section(&self, at: u64, bytes: u64, mismatch: &'static str) -> Result<Bytes, FileError> {
        let raw = sealed::read_within(&*self.file, &self.path, self.bytes, at, bytes)?;
        let mut cursor = Cursor::new(&raw);
        let header = (|| Ok::<_, Malformed>((cursor.u32()?, cursor.u32()?)))();
        let (crc, body_bytes) =
            header.map_err(|_| FileError::damaged(&self.path, at, "a section is too short"))?;
        if u64::from(body_bytes) + SECTION_HEADER_BYTES > bytes {
            return Err(FileError::damaged(
                &self.path,
                at,
                "a section has another length than expected",
            ));
        }
        let body = raw.slice(8..8 + body_bytes as usize);
        if crc != crc_at(self.number, at, &body) {
            return Err(FileError::damaged(&self.path, at, mismatch));
        }
        Ok(body)
    }
}

fn decode_header(body: &[u8]) -> Result<(PartitionId, u64, Vec<u64>), Malformed> {
    let mut cursor = Cursor::new(body);
    let partition = cursor.partition()?;
    let number = cursor.u64()?;
    let count = usize::try_from(cursor.varint()?).map_err(|_| Malformed)?;
    if count > REPLACES_MAX || count > cursor.left() {
        return Err(Malformed);
    }
    let replaces = (0..count)
        .map(|_| cursor.varint())
        .collect::<Result<Vec<u64>, _>>()?;
    if cursor.left() > 0 || replaces.contains(&number) {
        Err(Malformed)
    } else {
        Ok((partition, number, replaces))
    }
}

fn decode_footer(footer: &[u8], number: u64) -> Result<(u64, u64, u64), Malformed> {
    let mut cursor = Cursor::new(footer);
    let fields = (cursor.u64()?, cursor.u64()?, cursor.u64()?);
    let crc = cursor.u32()?;
    let magic = cursor.take(4)?;
    if magic != FOOTER_MAGIC && magic != FOOTER_MAGIC_WITH_SAVINGS || crc != crc_at(number, 0, &footer[..24])
    {
        return Err(Malformed);
    }
    Ok(fields)
}

/// Parses arbitrary bytes as a backlog file, down to every frame. For fuzzing; never panics.
///
/// Returns the number of messages. Errors: [`FileError::Damaged`] unless the file is complete and consistent.
pub fn check_backlog_bytes(bytes: &[u8]) -> Result<u64, FileError> {
    let path = Path::new("bytes");
    let (_, file) = BacklogFile::read(Arc::new(BytesFile(Bytes::copy_from_slice(bytes))), path)?;
    let mut messages = 0;
    let mut index = file.index();
    while let Some(entries) = index.next_section()? {
        for entry in entries {
            let block = file.block(entry.at, entry.bytes)?;
            if !entry.matches(&block) {
                return Err(FileError::damaged(
                    path,
                    u64::from(entry.at),
                    "a block is not what the index says",
                ));
            }
            for message in block.messages() {
                message.map_err(|_| FileError::damaged(path, u64::from(entry.at), "a frame is malformed"))?;
                messages += 1;
            }
        }
    }
    if messages == file.messages {
        Ok(messages)
    } else {
        Err(FileError::damaged(path, 0, "messages are missing"))
    }
}
