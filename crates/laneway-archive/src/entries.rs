//! The data of a point: batches of log entries.
//!
//! ```text
//! batch = u32 length ‖ encoded (group, entries)
//! ```

use bytes::{Buf, Bytes};
use laneway_core::ids::PartitionId;
use laneway_storage::backup::StoredEntry;
use laneway_storage::codec;
use laneway_storage::wal::{ENTRY_BYTES_MAX, WalEntry};

use crate::chain::Chain;
use crate::data::{DataReader, DataWriter};
use crate::error::Error;
use crate::record::Point;

/// A batch ends with the entry that reaches this size.
const BATCH_BYTES: usize = 1 << 20;
const ENTRY_OVERHEAD_BYTES: usize = 40;
const BATCH_BYTES_MAX: usize = ENTRY_BYTES_MAX as usize + 2 * BATCH_BYTES;

type Batch = (PartitionId, Vec<StoredEntry>);

/// Reads a point's entries, and checks that no index is missing.
#[derive(Debug)]
pub struct EntryReader {
    reader: DataReader,
    part: Bytes,
    /// The last index read of each group.
    indexes: Vec<u64>,
    to: Vec<u64>,
}

impl Chain {
    pub fn entries(&self, point: &Point) -> EntryReader {
        EntryReader {
            reader: self.reader(&point.data),
            part: Bytes::new(),
            indexes: point.from.clone(),
            to: point.to.clone(),
        }
    }
}

impl DataWriter {
    /// Groups may alternate, but each group's entries must be consecutive.
    pub async fn write_entries(&mut self, group: PartitionId, entries: Vec<WalEntry>) -> Result<(), Error> {
        let mut entries = entries.into_iter().peekable();
        while entries.peek().is_some() {
            let (mut batch, mut bytes): (Batch, _) = ((group, Vec::new()), 0);
            while let Some(entry) = entries.next_if(|_| bytes < BATCH_BYTES) {
                bytes += entry.body.len() + ENTRY_OVERHEAD_BYTES;
                batch.1.push(entry.into());
            }
            let encoded = codec::encode(&batch);
            let length = (u32::try_from(encoded.len()).ok())
                .filter(|_| encoded.len() <= BATCH_BYTES_MAX)
                .ok_or_else(|| Error::Invalid("a log entry is too large for the archive".to_owned()))?;
            self.write(&length.to_le_bytes()).await?;
            self.write(&encoded).await?;
        }
        Ok(())
    }
}

impl EntryReader {
    /// From now on, downloads up to `bytes` before they are needed.
    pub(crate) fn read_ahead(&mut self, bytes: u64) {
        self.reader.read_ahead(bytes);
    }

    /// The next entries of some group, or `None` once the point is complete. After an error, start again with
    /// a new reader.
    pub async fn next(&mut self) -> Result<Option<(PartitionId, Vec<WalEntry>)>, Error> {
        if !self.has_more().await? {
            return match self
                .indexes
                .iter()
                .zip(&self.to)
                .position(|(index, to)| index != to)
            {
                Some(slot) => Err(self.missing(slot)),
                None => Ok(None),
            };
        }
        let length = self.read(4).await?.get_u32_le() as usize;
        if length > BATCH_BYTES_MAX {
            return Err(self.reader.damaged("a batch of entries is too large"));
        }
        let encoded = self.read(length).await?;
        let (group, entries): Batch =
            codec::decode(&encoded).map_err(|_| self.reader.damaged("its entries cannot be decoded"))?;
        let catalog = self.indexes.len().saturating_sub(1);
        let slot = match usize::from(group.0) {
            _ if group == PartitionId::CATALOG && catalog > 0 => catalog,
            slot if slot < catalog => slot,
            _ => return Err(self.reader.damaged("it has entries of an unknown partition")),
        };
        let entries: Vec<_> = entries.into_iter().map(WalEntry::from).collect();
        for entry in &entries {
            if self.to.get(slot).is_none_or(|to| self.indexes[slot] >= *to) {
                return Err(self.reader.damaged("it has entries beyond its point"));
            }
            if entry.index != self.indexes[slot] + 1 {
                return Err(self.missing(slot));
            }
            self.indexes[slot] = entry.index;
        }
        Ok(Some((group, entries)))
    }

    async fn has_more(&mut self) -> Result<bool, Error> {
        while self.part.is_empty() {
            match self.reader.next().await? {
                Some(part) => self.part = part,
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    async fn read(&mut self, length: usize) -> Result<Bytes, Error> {
        if length <= self.part.len() {
            return Ok(self.part.split_to(length));
        }
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            if !self.has_more().await? {
                return Err(self.reader.damaged("it ends within an entry"));
            }
            let count = self.part.len().min(length - bytes.len());
            bytes.extend_from_slice(&self.part.split_to(count));
        }
        Ok(bytes.into())
    }

    fn missing(&self, slot: usize) -> Error {
        let index = self.indexes[slot].saturating_add(1);
        self.reader.damaged(if slot + 1 == self.indexes.len() {
            format!("index {index} of the catalog is missing")
        } else {
            format!("index {index} of partition {slot} is missing")
        })
    }
}
