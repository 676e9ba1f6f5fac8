//! Reads a backup file as a stream, and validates its checksums and the order of its records.

use std::io::{self, Read};

use laneway_core::ids::PartitionId;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::{BackupHeader, MAGIC, Record, VERSION};
use crate::codec;
use crate::snapshot::SnapshotOffer;
use crate::wal::{ENTRY_BYTES_MAX, WalEntry};

/// The largest entry, with room for those batched before it.
const RECORD_BYTES_MAX: u32 = ENTRY_BYTES_MAX + (8 << 20);

/// Why a backup is rejected.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("this is not a Laneway backup; if it is compressed, decompress it first")]
    NotABackup,
    #[error("the backup has format version {0}: use the release that wrote it, or a newer one")]
    Version(u8),
    #[error("the backup is truncated at byte {0}")]
    Truncated(u64),
    #[error("the backup is corrupt before byte {at}: {what}")]
    Corrupt { at: u64, what: &'static str },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a valid backup holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    pub header: BackupHeader,
    /// The last log index of each group.
    pub last_indexes: Vec<(PartitionId, u64)>,
    pub bytes: u64,
    /// Covers the whole file.
    pub checksum: u64,
}

/// Reads a whole backup and checks every checksum.
pub fn verify(input: impl Read) -> Result<BackupSummary, BackupError> {
    let (mut reader, header) = BackupReader::open(input)?;
    for group in header.groups() {
        let offer = reader.begin_group(group)?;
        reader.read_files::<BackupError>(&offer, |_, _, _| Ok(()))?;
        while reader.next_entries()?.is_some() {}
    }
    reader.finish(header)
}

/// A blocking reader of a backup. Call its methods in the order that [`verify`] does.
#[derive(Debug)]
pub struct BackupReader<R> {
    input: R,
    at: u64,
    checksum: u64,
    last_indexes: Vec<(PartitionId, u64)>,
    /// The last log index that was read in the current group.
    index: u64,
}

impl<R: Read> BackupReader<R> {
    pub fn open(input: R) -> Result<(Self, BackupHeader), BackupError> {
        let mut reader = Self {
            input,
            at: 0,
            checksum: 0,
            last_indexes: Vec::new(),
            index: 0,
        };
        if reader.array()? != *MAGIC {
            return Err(BackupError::NotABackup);
        }
        let [version] = reader.array()?;
        if version != VERSION {
            return Err(BackupError::Version(version));
        }
        match reader.record()? {
            Record::Header(header) => Ok((reader, header)),
            _ => Err(reader.corrupt("the header is missing")),
        }
    }

    pub fn begin_group(&mut self, group: PartitionId) -> Result<SnapshotOffer, BackupError> {
        if let Record::Group { offer, last_index } = self.record()?
            && let Ok(offer) = SnapshotOffer::decode(&offer)
            && offer.partition == group
        {
            self.index = offer.applied.0;
            self.last_indexes.push((group, last_index));
            return Ok(offer);
        }
        Err(self.corrupt("a partition is missing"))
    }

    /// Calls `write` for each chunk of the snapshot, with the file's index in `offer` and the position in it.
    pub fn read_files<E: From<BackupError>>(
        &mut self,
        offer: &SnapshotOffer,
        mut write: impl FnMut(usize, u64, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        for (place, file) in offer.files.iter().enumerate() {
            let (mut at, mut hash) = (0, Xxh3::new());
            while at < file.bytes {
                let Record::Chunk(chunk) = self.record()? else {
                    break;
                };
                write(place, at, &chunk)?;
                hash.update(&chunk);
                at += chunk.len() as u64;
            }
            if (at, hash.digest()) != (file.bytes, file.hash) {
                return Err(self.corrupt("a snapshot file has the wrong checksum").into());
            }
        }
        Ok(())
    }

    /// The group's next log entries, or `None` at its end.
    pub fn next_entries(&mut self) -> Result<Option<Vec<WalEntry>>, BackupError> {
        if self
            .last_indexes
            .last()
            .is_none_or(|(_, last)| *last == self.index)
        {
            return Ok(None);
        }
        let Record::Entries(entries) = self.record()? else {
            return Err(self.corrupt("log entries are missing"));
        };
        let entries: Vec<WalEntry> = entries.into_iter().map(WalEntry::from).collect();
        for entry in &entries {
            if self.index.checked_add(1) != Some(entry.index) {
                return Err(self.corrupt("the log has a gap"));
            }
            self.index = entry.index;
        }
        Ok(Some(entries))
    }

    pub fn finish(mut self, header: BackupHeader) -> Result<BackupSummary, BackupError> {
        match self.bytes(1) {
            Err(BackupError::Truncated(bytes)) => Ok(BackupSummary {
                header,
                last_indexes: self.last_indexes,
                bytes,
                checksum: self.checksum,
            }),
            Err(error) => Err(error),
            Ok(_) => Err(self.corrupt("data follows its end")),
        }
    }

    fn record(&mut self) -> Result<Record, BackupError> {
        let length = u32::from_le_bytes(self.array()?);
        if length > RECORD_BYTES_MAX {
            return Err(self.corrupt("a record is too long"));
        }
        let body = self.bytes(length.into())?;
        self.checksum = xxh3_64_with_seed(&body, self.checksum);
        if u64::from_le_bytes(self.array()?) != self.checksum {
            return Err(self.corrupt("a record has the wrong checksum"));
        }
        codec::decode(&body).map_err(|_| self.corrupt("a record is malformed"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BackupError> {
        Ok(self
            .bytes(N as u64)?
            .try_into()
            .expect("exactly N bytes were read"))
    }

    /// Reads exactly `count` bytes. The buffer grows as they arrive, in case `count` is corrupt.
    fn bytes(&mut self, count: u64) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        let read = self.input.by_ref().take(count).read_to_end(&mut bytes)? as u64;
        self.at += read;
        if read < count {
            return Err(BackupError::Truncated(self.at));
        }
        Ok(bytes)
    }

    fn corrupt(&self, what: &'static str) -> BackupError {
        BackupError::Corrupt { at: self.at, what }
    }
}
