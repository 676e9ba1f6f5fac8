//! The on-disk format of a WAL segment. All integers are little-endian.
//!
//! A segment has a header of [`SEGMENT_HEADER_BYTES`], followed by records without padding. Each field below
//! is preceded by its byte offset.
//!
//! ```text
//! segment header   0 magic "LANEWAL\0"   8 u32 version (1: predates the file `newest`; 2: current)
//!                 12 u32 crc of 16..64  16 u64 segment   24 u64 salt   32 u64 file bytes
//!                 40 u64 first batch    48 u32 previous segment   52 u32 where it ended   56 zeros
//! record           0 u32 crc of 4..64    4 u8 version   5 u8 kind   6 u16 partition   8 u32 body bytes
//!                 12 u32 crc of body    16 u64 salt   24 u64 batch   32 u32 where the batch starts
//!                 36 u8 Raft's entry kind (truncation: 1 if the index is set)   37 zeros
//!                 40 u64 index   48 u64 term   56 u64 leader   64 body
//! ```
//!
//! The *salt* is a random number, chosen each time a file becomes a segment. Old records in a recycled file,
//! and payloads that look like records, do not have it, so recovery ignores them.

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use serde::{Deserialize, Serialize};

use super::LogPosition;
use crate::codec::{DecodeError, decode, encode};

/// A whole block, so that the header never shares a disk sector with a record.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 4096;

pub(crate) const RECORD_HEADER_BYTES: usize = 64;

const MAGIC: &[u8; 8] = b"LANEWAL\0";
const SEGMENT_VERSION: u32 = 2;
/// Segments written before the file [`super::newest`] was introduced. The layout is the same.
const SEGMENT_VERSION_OLD: u32 = 1;
const RECORD_VERSION: u8 = 1;

/// [`find_salt`] skips zeros in steps of this size.
const ZEROS: [u8; 4096] = [0; 4096];

/// Offset of the salt in a record header.
const SALT_AT: usize = 16;

/// The first block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's number, as in its file name. Never reused.
    pub(crate) segment: u64,
    pub(crate) salt: u64,
    pub(crate) file_bytes: u64,
    /// Number of the batch that contains the first record.
    pub(crate) first_batch: u64,
    /// The id of the previous segment, or `u32::MAX` for the log's first segment.
    pub(crate) previous: u32,
    /// Where the previous segment's last record ends.
    pub(crate) previous_end: u32,
    /// Whether the log had a file `newest` when this segment was created. Stored as the version.
    pub(crate) needs_newest: bool,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut out = [0; SEGMENT_HEADER_BYTES];
        out[..8].copy_from_slice(MAGIC);
        let version = if self.needs_newest {
            SEGMENT_VERSION
        } else {
            SEGMENT_VERSION_OLD
        };
        out[8..12].copy_from_slice(&version.to_le_bytes());
        out[16..24].copy_from_slice(&self.segment.to_le_bytes());
        out[24..32].copy_from_slice(&self.salt.to_le_bytes());
        out[32..40].copy_from_slice(&self.file_bytes.to_le_bytes());
        out[40..48].copy_from_slice(&self.first_batch.to_le_bytes());
        out[48..52].copy_from_slice(&self.previous.to_le_bytes());
        out[52..56].copy_from_slice(&self.previous_end.to_le_bytes());
        let crc = crc32fast::hash(&out[16..64]);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// The segment's version, if it is newer than this program's. No checksum covers the version, so values
    /// above 255 are treated as corruption.
    pub(crate) fn newer_version(bytes: &[u8]) -> Option<u32> {
        let version = u32::from_le_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?);
        (SEGMENT_VERSION + 1..=255).contains(&version).then_some(version)
    }

    /// `None` unless `bytes` starts with a valid header of a known version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..SEGMENT_HEADER_BYTES)?;
        let version = u32_at(bytes, 8);
        let is_valid = bytes[..8] == *MAGIC
            && [SEGMENT_VERSION_OLD, SEGMENT_VERSION].contains(&version)
            && u32_at(bytes, 12) == crc32fast::hash(&bytes[16..64]);
        is_valid.then(|| Self {
            segment: u64_at(bytes, 16),
            salt: u64_at(bytes, 24),
            file_bytes: u64_at(bytes, 32),
            first_batch: u64_at(bytes, 40),
            previous: u32_at(bytes, 48),
            previous_end: u32_at(bytes, 52),
            needs_newest: version >= SEGMENT_VERSION,
        })
    }
}

/// The type of a record. The numbers are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum RecordKind {
    Entry = 1,
    Vote = 2,
    /// Raft's committed position. It is only a hint.
    Committed = 3,
    /// Drops the entries after an index.
    Truncate = 4,
    /// Drops the entries up to an index.
    Purge = 5,
    /// The [`Metadata`] of all partitions at the start of a segment, or of one whose log is reset.
    State = 6,
}

impl RecordKind {
    fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Entry,
            2 => Self::Vote,
            3 => Self::Committed,
            4 => Self::Truncate,
            5 => Self::Purge,
            6 => Self::State,
            _ => return None,
        })
    }
}

/// The 64 bytes in front of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    pub(crate) partition: PartitionId,
    pub(crate) body_bytes: u32,
    pub(crate) body_crc: u32,
    pub(crate) salt: u64,
    pub(crate) batch: u64,
    /// File position of the batch's first record.
    pub(crate) batch_at: u32,
    pub(crate) entry_kind: u8,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) leader: u64,
}

impl RecordHeader {
    /// A header for `body` with a zero log position. The writer fills in the salt and the batch.
    pub(crate) fn new(kind: RecordKind, partition: PartitionId, body: &[u8]) -> Self {
        Self {
            kind,
            partition,
            body_bytes: u32::try_from(body.len()).expect("bodies are bounded before they are queued"),
            body_crc: crc32fast::hash(body),
            salt: 0,
            batch: 0,
            batch_at: 0,
            entry_kind: 0,
            index: 0,
            term: 0,
            leader: 0,
        }
    }

    /// Sets the log position.
    pub(crate) fn at(self, (index, term, leader): LogPosition) -> Self {
        Self {
            index,
            term,
            leader,
            ..self
        }
    }

    pub(crate) fn encode(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut out = [0; RECORD_HEADER_BYTES];
        out[4] = RECORD_VERSION;
        out[5] = self.kind as u8;
        out[6..8].copy_from_slice(&self.partition.0.to_le_bytes());
        out[8..12].copy_from_slice(&self.body_bytes.to_le_bytes());
        out[12..16].copy_from_slice(&self.body_crc.to_le_bytes());
        out[16..24].copy_from_slice(&self.salt.to_le_bytes());
        out[24..32].copy_from_slice(&self.batch.to_le_bytes());
        out[32..36].copy_from_slice(&self.batch_at.to_le_bytes());
        out[36] = self.entry_kind;
        out[40..48].copy_from_slice(&self.index.to_le_bytes());
        out[48..56].copy_from_slice(&self.term.to_le_bytes());
        out[56..64].copy_from_slice(&self.leader.to_le_bytes());
        let crc = crc32fast::hash(&out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Whether `bytes` starts with a header with this salt and a valid checksum, of any version and kind.
    pub(crate) fn is_intact(bytes: &[u8], salt: u64) -> bool {
        // Compare the salt first: during a search, it cheaply rejects nearly every position.
        bytes.get(..RECORD_HEADER_BYTES).is_some_and(|bytes| {
            u64_at(bytes, SALT_AT) == salt && u32_at(bytes, 0) == crc32fast::hash(&bytes[4..])
        })
    }

    /// `None` unless `bytes` starts with a valid header with this salt.
    pub(crate) fn decode(bytes: &[u8], salt: u64) -> Option<Self> {
        if !Self::is_intact(bytes, salt) || bytes[4] != RECORD_VERSION {
            return None;
        }
        Some(Self {
            kind: RecordKind::from_number(bytes[5])?,
            partition: PartitionId(u16::from_le_bytes([bytes[6], bytes[7]])),
            body_bytes: u32_at(bytes, 8),
            body_crc: u32_at(bytes, 12),
            salt,
            batch: u64_at(bytes, 24),
            batch_at: u32_at(bytes, 32),
            entry_kind: bytes[36],
            index: u64_at(bytes, 40),
            term: u64_at(bytes, 48),
            leader: u64_at(bytes, 56),
        })
    }

    /// The last index that a [`RecordKind::Truncate`] keeps. `None` drops all entries.
    pub(crate) fn truncate_after(&self) -> Option<u64> {
        (self.entry_kind == 1).then_some(self.index)
    }

    pub(crate) fn position(&self) -> LogPosition {
        (self.index, self.term, self.leader)
    }

    /// Length of header and body.
    pub(crate) fn record_bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.body_bytes as usize
    }
}

/// What the log stores about a partition besides its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    pub(crate) purged: Option<LogPosition>,
    /// Index of the last entry, or of the purge position if that is higher.
    pub(crate) last: Option<u64>,
}

impl Metadata {
    /// Records an append at `index`, which replaces any entries from that index on.
    pub(crate) fn append(&mut self, index: u64) {
        self.last = Some(index);
    }

    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        let floor = self.purged.map(|(index, _, _)| index);
        self.last = self.last.min(index).max(floor);
    }

    /// Records a purge. A position below an earlier purge changes nothing.
    pub(crate) fn purge(&mut self, upto: LogPosition) {
        if self.purged.is_none_or(|(index, _, _)| index < upto.0) {
            self.purged = Some(upto);
            self.last = self.last.max(Some(upto.0));
        }
    }
}

/// One row of a [`RecordKind::State`] body. Field order is persisted.
#[derive(Serialize, Deserialize)]
struct StateRow {
    partition: PartitionId,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<LogPosition>,
    last: Option<u64>,
}

/// Encodes the body of a [`RecordKind::State`].
pub(crate) fn encode_state<'a>(metadata: impl Iterator<Item = (&'a PartitionId, &'a Metadata)>) -> Vec<u8> {
    let rows: Vec<StateRow> = metadata
        .map(|(partition, metadata)| StateRow {
            partition: *partition,
            vote: metadata.vote.clone(),
            committed: metadata.committed.clone(),
            purged: metadata.purged,
            last: metadata.last,
        })
        .collect();
    encode(&rows)
}

pub(crate) fn decode_state(body: &[u8]) -> Result<Vec<(PartitionId, Metadata)>, DecodeError> {
    let rows: Vec<StateRow> = decode(body)?;
    let metadata = |row: StateRow| {
        let metadata = Metadata {
            vote: row.vote,
            committed: row.committed,
            purged: row.purged,
            last: row.last,
        };
        (row.partition, metadata)
    };
    Ok(rows.into_iter().map(metadata).collect())
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The first position that has `salt` where a record header would have it.
pub(crate) fn find_salt(bytes: &[u8], salt: u64) -> Option<usize> {
    let needle = salt.to_le_bytes();
    let mut at = SALT_AT;
    loop {
        let rest = bytes.get(at..).filter(|rest| rest.len() >= needle.len())?;
        // Most of a new segment is zeros, and salts are odd, so their first byte is never zero.
        if rest.len() > ZEROS.len() && needle[0] != 0 && rest[..ZEROS.len()] == ZEROS {
            at += ZEROS.len();
            continue;
        }
        let window = &rest[..rest.len().min(ZEROS.len())];
        match window.iter().position(|&byte| byte == needle[0]) {
            Some(skip) if rest.get(skip..skip + needle.len()) == Some(&needle[..]) => {
                return Some(at + skip - SALT_AT);
            }
            Some(skip) => at += skip + 1,
            None => at += window.len(),
        }
    }
}
