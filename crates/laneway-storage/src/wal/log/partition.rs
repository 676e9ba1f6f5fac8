//! One partition's part of the WAL's in-memory index: a *row* that locates each unpurged entry, and a cache
//! of the newest bodies. Entries are added when they are queued, so their segment can still be [`PENDING`].

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{PENDING, Unneeded};
use crate::wal::{LogPosition, WalEntry};

/// Estimated memory per cached body, in addition to its length.
const CACHED_OVERHEAD_BYTES: u64 = 128;

/// An entry without its body, and the body's location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) segment: u32,
    /// File position of the body.
    pub(crate) at: u32,
    pub(crate) bytes: u32,
    pub(crate) kind: u8,
}

const _: () = assert!(size_of::<Row>() == 32, "millions of rows are kept");

/// A cached body and its location on disk.
#[derive(Debug)]
pub(super) struct Cached {
    pub(super) body: Bytes,
    pub(super) segment: u32,
    pub(super) at: u32,
}

#[derive(Debug, Default)]
pub(crate) struct PartitionLog {
    pub(crate) purged: Option<LogPosition>,
    /// Index of the first row (of the next entry, if there is no row).
    pub(super) first: u64,
    pub(super) rows: VecDeque<Row>,
    /// The bodies from index `cached_first` to the last entry. They can include purged entries.
    pub(super) cached: VecDeque<Cached>,
    pub(super) cached_first: u64,
    pub(super) cached_bytes: u64,
}

impl PartitionLog {
    /// Builds the log from recovered rows, with an empty cache.
    pub(crate) fn recovered(purged: Option<LogPosition>, first: u64, rows: VecDeque<Row>) -> Self {
        let after_purged = purged.map_or(0, |(index, _, _)| index.saturating_add(1));
        let first = if rows.is_empty() { after_purged } else { first };
        let cached_first = first + rows.len() as u64;
        Self {
            purged,
            first,
            rows,
            cached_first,
            ..Self::default()
        }
    }

    /// Index of the next entry.
    pub(super) fn next(&self) -> u64 {
        self.first.saturating_add(self.rows.len() as u64)
    }

    pub(super) fn row(&self, index: u64) -> Option<&Row> {
        self.rows
            .get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(super) fn row_mut(&mut self, index: u64) -> Option<&mut Row> {
        self.rows
            .get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    pub(super) fn cached_body(&self, index: u64) -> Option<&Bytes> {
        let slot = usize::try_from(index.checked_sub(self.cached_first)?).ok()?;
        self.cached.get(slot).map(|cached| &cached.body)
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn entries(&self) -> u64 {
        self.rows.len() as u64
    }

    pub(crate) fn last(&self) -> Option<LogPosition> {
        match self.rows.back() {
            Some(row) => Some((self.next() - 1, row.term, row.leader)),
            None => self.purged,
        }
    }

    /// Checks that `index` may be appended next; the error is the expected index. A new log starts at 0 or 1.
    pub(super) fn check_next(&self, index: u64) -> Result<(), u64> {
        let fresh = self.rows.is_empty() && self.purged.is_none();
        if index == self.next() || fresh && index <= 1 {
            Ok(())
        } else {
            Err(self.next())
        }
    }
}

pub(crate) fn entry_of(index: u64, row: &Row, body: Bytes) -> WalEntry {
    WalEntry {
        index,
        term: row.term,
        leader: row.leader,
        kind: row.kind,
        body,
    }
}

/// Removes the last entry from the rows and both views of the cache, and counts it in `unneeded`.
pub(super) fn pop_last(
    log: &mut PartitionLog,
    by_location: &mut BTreeMap<(u32, u32), Bytes>,
    unneeded: &mut Unneeded,
) {
    let Some(row) = log.rows.pop_back() else { return };
    add_unneeded(unneeded, row.segment);
    // The cache either ends at the last row, or is empty and starts after it.
    match log.cached.pop_back() {
        Some(cached) => uncache(&cached, &mut log.cached_bytes, by_location),
        None => log.cached_first = log.next(),
    }
}

pub(super) fn uncache(
    cached: &Cached,
    cached_bytes: &mut u64,
    by_location: &mut BTreeMap<(u32, u32), Bytes>,
) {
    *cached_bytes -= memory_bytes(&cached.body);
    by_location.remove(&(cached.segment, cached.at));
}

/// Counts one dropped entry of `segment`, which can be released once all its entries are durably dropped.
pub(super) fn add_unneeded(unneeded: &mut Unneeded, segment: u32) {
    if segment == PENDING {
        // It has no segment yet. The writer accounts for it when `mark_written` returns `false`.
        return;
    }
    match unneeded.iter_mut().find(|(known, _)| *known == segment) {
        Some((_, entries)) => *entries += 1,
        None => unneeded.push((segment, 1)),
    }
}

pub(super) fn memory_bytes(body: &Bytes) -> u64 {
    body.len() as u64 + CACHED_OVERHEAD_BYTES
}
