//! Small replicated key-value tables in the catalog. Protocol adapters keep their metadata there, in their
//! own format.

pub mod tables;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::time::WallTime;

/// Entries in one table.
pub const ENTRIES_MAX: u32 = 100_000;

pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// A table's number. It is stored, so it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Table(pub u8);

/// Sets or deletes one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub table: Table,
    pub key: u128,
    /// `None` deletes the entry.
    pub value: Option<Bytes>,
    /// Writes only if the entry has this revision. An absent entry has revision 0.
    pub if_revision: Option<u64>,
    /// The entry stays at least this long. A later write with a TTL to the same table evicts it.
    pub ttl_seconds: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WriteError {
    #[error("the entry was changed concurrently")]
    Conflict,
    #[error("the limit of {ENTRIES_MAX} entries is reached")]
    Full,
    #[error("the entry exceeds {VALUE_BYTES_MAX} bytes")]
    TooLarge,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    pub value: Bytes,
    /// The table's revision after this entry was written.
    pub revision: u64,
    pub expires: Option<WallTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableHeader {
    /// Rises with every change of the table.
    pub revision: u64,
    pub entries: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RegistryKey {
    Header(Table),
    Entry(Table, u128),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RegistryRow {
    Header(TableHeader),
    Entry(Entry),
}

impl RegistryRow {
    pub(crate) fn fits(&self, key: RegistryKey) -> bool {
        matches!(self, Self::Header(_)) == matches!(key, RegistryKey::Header(_))
    }
}
