//! The part of WAL recovery that interprets records. Applying those of all segments in order rebuilds each
//! partition's vote, purge position and entry locations. A final check finds missing entries.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use laneway_core::ids::PartitionId;

use super::format::{Metadata, RECORD_HEADER_BYTES, RecordHeader, RecordKind, decode_state};
use super::log::Row;
use super::reader::ScanError;
use super::window::Window;

/// The recovered state of all partitions. Later records override earlier ones.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    pub(crate) partitions: BTreeMap<PartitionId, ReplayPartition>,
}

#[derive(Debug, Default)]
pub(crate) struct ReplayPartition {
    pub(crate) metadata: Metadata,
    /// Entries by index. Released segments can leave gaps, until a later record drops those indexes.
    rows: VecDeque<(u64, Row)>,
}

/// A range of entries, inclusive, that should exist: a segment that was still needed is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissingEntries {
    pub(crate) partition: PartitionId,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Replay {
    /// Applies the next record, whose body is at `body` in `segment`.
    pub(super) fn apply(
        &mut self,
        window: &mut Window<'_>,
        record: &RecordHeader,
        body: Range<usize>,
        segment: u32,
    ) -> Result<(), ScanError> {
        let at = body.start - RECORD_HEADER_BYTES;
        // An entry can be large, and only its location is kept.
        let loaded = match record.kind {
            RecordKind::Entry => Bytes::new(),
            _ => window.load(body.clone())?,
        };
        let applied = self.apply_loaded(record, &loaded, segment, body.start);
        applied.map_err(|what| ScanError::Damage { at, what })
    }

    fn apply_loaded(
        &mut self,
        record: &RecordHeader,
        body: &[u8],
        segment: u32,
        body_at: usize,
    ) -> Result<(), &'static str> {
        if record.kind == RecordKind::State {
            return self.apply_state(body);
        }
        let partition = self.partitions.entry(record.partition).or_default();
        match record.kind {
            RecordKind::Entry => {
                let at = u32::try_from(body_at).map_err(|_| "an entry lies beyond 4 GiB")?;
                partition.append(record, segment, at)?;
            }
            RecordKind::Vote => partition.metadata.vote = Some(Bytes::copy_from_slice(body)),
            RecordKind::Committed => partition.metadata.committed = Some(Bytes::copy_from_slice(body)),
            RecordKind::Truncate => {
                partition.metadata.truncate_after(record.truncate_after());
                partition.trim();
            }
            RecordKind::Purge => {
                partition.metadata.purge(record.position());
                partition.trim();
            }
            RecordKind::State => {}
        }
        Ok(())
    }

    fn apply_state(&mut self, body: &[u8]) -> Result<(), &'static str> {
        for (id, metadata) in decode_state(body).map_err(|_| "its state record cannot be decoded")? {
            let partition = self.partitions.entry(id).or_default();
            partition.metadata = metadata;
            partition.trim();
        }
        Ok(())
    }

    /// Checks that no entry is missing. Call it after the last record.
    pub(crate) fn check(&self) -> Result<(), MissingEntries> {
        for (&id, partition) in &self.partitions {
            partition.check(id)?;
        }
        Ok(())
    }
}

impl ReplayPartition {
    fn append(&mut self, record: &RecordHeader, segment: u32, at: u32) -> Result<(), &'static str> {
        if record.index == u64::MAX {
            return Err("an entry's index is out of range");
        }
        // An append replaces any entries from its index on.
        while self.rows.back().is_some_and(|&(index, _)| index >= record.index) {
            self.rows.pop_back();
        }
        let row = Row {
            term: record.term,
            leader: record.leader,
            segment,
            at,
            bytes: record.body_bytes,
            kind: record.entry_kind,
        };
        self.rows.push_back((record.index, row));
        self.metadata.append(record.index);
        Ok(())
    }

    /// Drops the rows that are purged or truncated according to the metadata.
    fn trim(&mut self) {
        let purged = self.metadata.purged.map(|(index, _, _)| index);
        while self.rows.front().is_some_and(|&(index, _)| Some(index) <= purged) {
            self.rows.pop_front();
        }
        while self
            .rows
            .back()
            .is_some_and(|&(index, _)| Some(index) > self.metadata.last)
        {
            self.rows.pop_back();
        }
    }

    fn check(&self, partition: PartitionId) -> Result<(), MissingEntries> {
        let purged = self.metadata.purged.map(|(index, _, _)| index);
        let Some(last) = self.metadata.last.filter(|&last| Some(last) > purged) else {
            return Ok(());
        };
        let mut wanted = purged.map_or(0, |index| index.saturating_add(1));
        // Raft's log begins at 0; a log that was never purged may also begin at 1.
        if purged.is_none() && self.rows.front().is_some_and(|&(index, _)| index == 1) {
            wanted = 1;
        }
        for &(index, _) in &self.rows {
            if index != wanted {
                return Err(MissingEntries {
                    partition,
                    first: wanted,
                    last: index - 1,
                });
            }
            wanted += 1;
        }
        if wanted <= last {
            Err(MissingEntries {
                partition,
                first: wanted,
                last,
            })
        } else {
            Ok(())
        }
    }

    /// The index of the first row (0 if there is none), and the rows. [`Replay::check`] must have passed.
    pub(crate) fn into_rows(self) -> (u64, VecDeque<Row>) {
        let first = self.rows.front().map_or(0, |&(index, _)| index);
        (first, self.rows.into_iter().map(|(_, row)| row).collect())
    }
}
