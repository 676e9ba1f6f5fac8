//! The backup file format: a header, then a snapshot and the later entries of each partition and the catalog.
//!
//! ```text
//! file    "LWbk" ‖ u8 version ‖ records
//! record  u32 length ‖ encoded `Record` ‖ u64 xxh3, seeded with the previous record's
//! ```
//!
//! It is written and read as a stream. The chained checksum also detects missing and reordered records.

mod reader;

use bytes::Bytes;
use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::reader::{BackupError, BackupReader, BackupSummary, verify};
use crate::codec;
use crate::wal::{LogPosition, WalEntry};

const MAGIC: &[u8; 4] = b"LWbk";
const VERSION: u8 = 1;

/// Describes the cluster that a backup was taken from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    pub cluster: String,
    pub cluster_id: u64,
    /// The moment whose state the backup holds.
    pub created: WallTime,
    pub partitions: u16,
    /// The settings, by key, that the entries must be replayed with.
    pub settings: Vec<(String, u64)>,
}

impl BackupHeader {
    /// The Raft groups, in file order.
    pub fn groups(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.partitions)
            .map(PartitionId)
            .chain([PartitionId::CATALOG])
    }
}

/// One record of the file. Variants are stored by position, so add new ones only at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    Header(BackupHeader),
    /// Starts a group. The files of the encoded snapshot offer follow, then the entries up to `last_index`.
    Group {
        offer: Bytes,
        last_index: u64,
    },
    /// The next bytes of the current file.
    Chunk(Bytes),
    Entries(Vec<StoredEntry>),
}

/// A log entry in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredEntry {
    position: LogPosition,
    kind: u8,
    body: Bytes,
}

impl From<WalEntry> for StoredEntry {
    fn from(entry: WalEntry) -> Self {
        Self {
            position: (entry.index, entry.term, entry.leader),
            kind: entry.kind,
            body: entry.body,
        }
    }
}

impl From<StoredEntry> for WalEntry {
    fn from(
        StoredEntry {
            position: (index, term, leader),
            kind,
            body,
        }: StoredEntry,
    ) -> Self {
        Self {
            index,
            term,
            leader,
            kind,
            body,
        }
    }
}

/// Turns the records of one backup into its bytes.
#[derive(Debug, Default)]
pub struct BackupEncoder {
    checksum: u64,
}

impl BackupEncoder {
    pub fn encode(&mut self, record: &Record) -> Bytes {
        let mut out = Vec::new();
        if matches!(record, Record::Header(_)) {
            out.extend_from_slice(MAGIC);
            out.push(VERSION);
        }
        let body = codec::encode(record);
        let length = u32::try_from(body.len()).expect("an entry is far below 4 GiB");
        self.checksum = xxh3_64_with_seed(&body, self.checksum);
        [
            &out[..],
            &length.to_le_bytes(),
            &body,
            &self.checksum.to_le_bytes(),
        ]
        .concat()
        .into()
    }
}
