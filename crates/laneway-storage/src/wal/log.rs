//! The in-memory index of the WAL, which readers use: the location of each unpurged entry, a cache of the
//! newest bodies, and the table of segments. The index runs ahead of the disk: it changes when an operation
//! is queued. But a segment counts as needed until the purge or truncation of its entries is durable, because
//! recovery would still look for them.

mod partition;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use super::batch::BatchEntry;
use super::{EntryLocation, LogPosition, SegmentInfo, WalEntry, WalError};
use crate::vfs::VfsFile;

use partition::{Cached, add_unneeded, memory_bytes, pop_last, uncache};
pub(crate) use partition::{PartitionLog, Row, entry_of};

/// The `segment` of an entry that is not on disk yet. Its `at` then holds its *ticket*, a serial number that
/// tells it from an entry that replaced it at the same index (see `Queue::take_tickets`).
pub(crate) const PENDING: u32 = u32::MAX;

/// An open segment file. Readers hold an `Arc` to it, and it is not recycled while they do.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) id: u32,
    pub(crate) file: Arc<dyn VfsFile>,
    pub(crate) salt: u64,
    pub(crate) file_bytes: u64,
    /// The file is known to be written up to here, so it needs no zero-filling below.
    pub(crate) filled: u64,
    /// Whether it was created for one very large entry. Such a file is never recycled.
    pub(crate) oversize: bool,
    pub(super) pieces: super::pieces::PieceIndex,
}

/// A segment and its bookkeeping.
#[derive(Debug)]
pub(crate) struct SegmentState {
    pub(crate) segment: Arc<Segment>,
    pub(crate) bytes_used: u64,
    /// The number of its entries that are not durably purged or truncated.
    pub(crate) needed: u64,
    /// Position and length of every entry's body, in order. Purged entries stay: their payloads may be live.
    bodies: Vec<(u32, u32)>,
}

impl SegmentState {
    /// The position and length of the body that contains `[at, at + bytes)`.
    pub(crate) fn body_around(&self, at: u32, bytes: u32) -> Option<(u32, u32)> {
        let after = self.bodies.partition_point(|&(body_at, _)| body_at <= at);
        let (body_at, body_bytes) = *self.bodies.get(after.checked_sub(1)?)?;
        let end = u64::from(at) + u64::from(bytes);
        (end <= u64::from(body_at) + u64::from(body_bytes)).then_some((body_at, body_bytes))
    }
}

/// Everything that readers see, under one lock.
#[derive(Debug, Default)]
pub(crate) struct LogState {
    partitions: BTreeMap<PartitionId, PartitionLog>,
    segments: BTreeMap<u32, SegmentState>,
    /// The cached bodies again, by (segment, position), because the payload store reads by location.
    by_location: BTreeMap<(u32, u32), Bytes>,
    active: u32,
    cache_bytes_max: u64,
}

/// Pairs of a segment id and the number of its entries that an operation dropped.
pub(crate) type Unneeded = Vec<(u32, u64)>;

/// An entry that a read found: either cached, or still to be read from disk once the lock is released.
pub(crate) enum ReadPart {
    Cached(WalEntry),
    OnDisk(u64, Row, Arc<Segment>),
}

impl LogState {
    pub(crate) fn new(cache_bytes_max: u64) -> Self {
        Self {
            cache_bytes_max,
            ..Self::default()
        }
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Option<&PartitionLog> {
        self.partitions.get(&id)
    }

    pub(crate) fn put_recovered(&mut self, id: PartitionId, log: PartitionLog) {
        for row in &log.rows {
            if let Some(state) = self.segments.get_mut(&row.segment) {
                state.needed += 1;
            }
        }
        self.partitions.insert(id, log);
    }

    /// Adds a segment and makes it the active one. `bodies` locates the entries that it already has.
    pub(crate) fn put_segment(&mut self, segment: Arc<Segment>, bytes_used: u64, bodies: Vec<(u32, u32)>) {
        let id = segment.id;
        self.segments.insert(
            id,
            SegmentState {
                segment,
                bytes_used,
                needed: 0,
                bodies,
            },
        );
        self.active = id;
    }

    /// Adds queued entries, and checks that they are consecutive. `ticket` is the first entry's ticket.
    pub(crate) fn append(
        &mut self,
        id: PartitionId,
        entries: &[WalEntry],
        ticket: u32,
    ) -> Result<(), WalError> {
        let log = self.partitions.entry(id).or_default();
        let Some(first) = entries.first() else {
            return Ok(());
        };
        log.check_next(first.index).map_err(|expected| WalError::Gap {
            partition: id,
            expected,
            found: first.index,
        })?;
        for pair in entries.windows(2) {
            if pair[1].index != pair[0].index.wrapping_add(1) {
                return Err(WalError::Gap {
                    partition: id,
                    expected: pair[0].index + 1,
                    found: pair[1].index,
                });
            }
        }
        if log.rows.is_empty() && log.first != first.index {
            log.first = first.index;
            log.cached_first = first.index;
        }
        let mut ticket = ticket;
        for entry in entries {
            let bytes = u32::try_from(entry.body.len()).expect("bodies are bounded before they are queued");
            log.rows.push_back(Row {
                term: entry.term,
                leader: entry.leader,
                segment: PENDING,
                at: ticket,
                bytes,
                kind: entry.kind,
            });
            log.cached.push_back(Cached {
                body: entry.body.clone(),
                segment: PENDING,
                at: ticket,
            });
            log.cached_bytes += memory_bytes(&entry.body);
            ticket = ticket.wrapping_add(1);
        }
        Ok(())
    }

    /// Drops the entries after `index`.
    pub(crate) fn truncate_after(&mut self, id: PartitionId, index: Option<u64>) -> Unneeded {
        let log = self.partitions.entry(id).or_default();
        let next = index.map_or(0, |index| index.saturating_add(1)).max(log.first);
        let mut unneeded = Unneeded::new();
        while log.next() > next {
            pop_last(log, &mut self.by_location, &mut unneeded);
        }
        unneeded
    }

    /// Drops the entries up to `upto`. Their bodies may stay in the cache.
    pub(crate) fn purge(&mut self, id: PartitionId, upto: LogPosition) -> Unneeded {
        let log = self.partitions.entry(id).or_default();
        let mut unneeded = Unneeded::new();
        if log.purged.is_some_and(|(index, _, _)| index >= upto.0) {
            return unneeded;
        }
        log.purged = Some(upto);
        while log.first <= upto.0 {
            let Some(row) = log.rows.pop_front() else { break };
            add_unneeded(&mut unneeded, row.segment);
            log.first += 1;
        }
        if log.first <= upto.0 {
            // The purge position is past the last entry, so the log continues after it.
            log.first = upto.0.saturating_add(1);
            while let Some(cached) = log.cached.pop_front() {
                uncache(&cached, &mut log.cached_bytes, &mut self.by_location);
            }
            log.cached_first = log.first;
        }
        unneeded
    }

    /// Drops all entries, cached bodies and the purge position.
    pub(crate) fn reset(&mut self, id: PartitionId) -> Unneeded {
        let unneeded = self.truncate_after(id, None);
        if let Some(mut log) = self.partitions.remove(&id) {
            for cached in &log.cached {
                uncache(cached, &mut log.cached_bytes, &mut self.by_location);
            }
        }
        unneeded
    }

    /// Removes the unwritten entries at the end of a partition's log, after their append was rejected.
    pub(crate) fn drop_pending(&mut self, id: PartitionId) {
        let Some(log) = self.partitions.get_mut(&id) else {
            return;
        };
        let mut unneeded = Unneeded::new();
        while log.rows.back().is_some_and(|row| row.segment == PENDING) {
            pop_last(log, &mut self.by_location, &mut unneeded);
        }
    }

    /// Records where an entry was written. Returns `false` if it was truncated or purged in the meantime. It
    /// still counts as needed in its segment, until that truncation or purge is durable too.
    pub(crate) fn mark_written(&mut self, segment: u32, entry: &BatchEntry) -> bool {
        let &BatchEntry {
            partition: id,
            index,
            ticket,
            at,
            bytes,
        } = entry;
        assert_eq!(segment, self.active, "only the active segment is written");
        let state = self.state_mut(segment);
        debug_assert!(state.bodies.last() < Some(&(at, 0)), "bodies are in file order");
        state.needed += 1;
        state.bodies.push((at, bytes));
        let Some(log) = self.partitions.get_mut(&id) else {
            return false;
        };
        let slot = index
            .checked_sub(log.cached_first)
            .and_then(|slot| usize::try_from(slot).ok());
        if let Some(cached) = slot.and_then(|slot| log.cached.get_mut(slot))
            && (cached.segment, cached.at) == (PENDING, ticket)
        {
            (cached.segment, cached.at) = (segment, at);
            if !cached.body.is_empty() {
                self.by_location.insert((segment, at), cached.body.clone());
            }
        }
        match log.row_mut(index) {
            Some(row) if (row.segment, row.at) == (PENDING, ticket) => {
                (row.segment, row.at) = (segment, at);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn set_bytes_used(&mut self, segment: u32, bytes_used: u64) {
        self.state_mut(segment).bytes_used = bytes_used;
    }

    fn state_mut(&mut self, segment: u32) -> &mut SegmentState {
        let state = self.segments.get_mut(&segment);
        state.expect("a segment is not released while it is active or needed")
    }

    /// Records that `entries` entries of a segment are now durably purged or truncated.
    pub(crate) fn subtract_needed(&mut self, segment: u32, entries: u64) {
        let state = self.state_mut(segment);
        assert!(state.needed >= entries, "an entry is dropped only once");
        state.needed -= entries;
    }

    /// Evicts a partition's oldest bodies until its cache is within the limit. Unwritten entries stay.
    pub(crate) fn evict(&mut self, id: PartitionId) {
        self.evict_before(id, 0);
    }

    /// Like [`Self::evict`], and also evicts the written entries before `index`.
    pub(crate) fn evict_before(&mut self, id: PartitionId, index: u64) {
        let Some(log) = self.partitions.get_mut(&id) else {
            return;
        };
        while (log.cached_bytes > self.cache_bytes_max || log.cached_first < index)
            && log.cached.front().is_some_and(|front| front.segment != PENDING)
        {
            let Some(cached) = log.cached.pop_front() else {
                break;
            };
            log.cached_first += 1;
            uncache(&cached, &mut log.cached_bytes, &mut self.by_location);
        }
    }

    /// The entries of `[from, to)`, up to `bytes_max` bytes but at least one.
    pub(crate) fn read(
        &self,
        id: PartitionId,
        from: u64,
        to: u64,
        bytes_max: u64,
    ) -> Result<Vec<ReadPart>, WalError> {
        let Some(log) = self.partitions.get(&id) else {
            return Ok(Vec::new());
        };
        if from < log.first && from < to && log.purged.is_some_and(|(index, _, _)| from <= index) {
            return Err(WalError::Purged {
                partition: id,
                index: from,
                first: log.first,
            });
        }
        let mut parts = Vec::new();
        let mut bytes = 0;
        for index in from.max(log.first)..to.min(log.next()) {
            let Some(&row) = log.row(index) else { break };
            bytes += u64::from(row.bytes);
            if bytes > bytes_max && !parts.is_empty() {
                break;
            }
            let part = match log.cached_body(index) {
                Some(body) => ReadPart::Cached(entry_of(index, &row, body.clone())),
                None => {
                    let state = self.segments.get(&row.segment);
                    let state = state.ok_or_else(|| WalError::NoSegment {
                        segment: u64::from(row.segment),
                    })?;
                    ReadPart::OnDisk(index, row, state.segment.clone())
                }
            };
            parts.push(part);
        }
        Ok(parts)
    }

    pub(crate) fn locate(&self, id: PartitionId, index: u64) -> Option<EntryLocation> {
        let row = self.partitions.get(&id)?.row(index)?;
        (row.segment != PENDING).then(|| EntryLocation {
            segment: u64::from(row.segment),
            body_at: u64::from(row.at),
            body_bytes: row.bytes,
        })
    }

    /// A byte range of a segment, if it is within a cached body.
    pub(crate) fn cached_range(&self, segment: u32, at: u32, bytes: u32) -> Option<Bytes> {
        let (&(body_segment, body_at), body) = self.by_location.range(..=(segment, at)).next_back()?;
        if body_segment != segment {
            return None;
        }
        let start = usize::try_from(at - body_at).ok()?;
        let end = start.checked_add(usize::try_from(bytes).ok()?)?;
        (end <= body.len()).then(|| body.slice(start..end))
    }

    pub(crate) fn segment(&self, id: u32) -> Option<&SegmentState> {
        self.segments.get(&id)
    }

    pub(crate) fn segment_infos(&self) -> Vec<SegmentInfo> {
        let info = |(&id, state): (&u32, &SegmentState)| SegmentInfo {
            id: u64::from(id),
            bytes_used: state.bytes_used,
            file_bytes: state.segment.file_bytes,
            log_needed: state.needed > 0,
            active: id == self.active,
        };
        self.segments.iter().map(info).collect()
    }

    /// Removes a segment from the table, unless it is active or still needed.
    pub(crate) fn take_unneeded(&mut self, id: u32) -> Result<Option<Arc<Segment>>, WalError> {
        let state = self.segments.get(&id).ok_or_else(|| WalError::NoSegment {
            segment: u64::from(id),
        })?;
        if id == self.active || state.needed > 0 {
            return Ok(None);
        }
        let is_in_segment = |log: &PartitionLog| log.rows.iter().any(|row| row.segment == id);
        debug_assert!(
            !self.partitions.values().any(is_in_segment),
            "a released segment holds no entry"
        );
        Ok(self.segments.remove(&id).map(|state| state.segment))
    }

    /// The number of entries, the cached bytes and the bytes of all segment files.
    pub(crate) fn totals(&self) -> (u64, u64, u64) {
        let rows = self.partitions.values().map(|log| log.rows.len() as u64).sum();
        let cached = self.partitions.values().map(|log| log.cached_bytes).sum();
        let file_bytes = self.segments.values().map(|state| state.segment.file_bytes).sum();
        (rows, cached, file_bytes)
    }
}
