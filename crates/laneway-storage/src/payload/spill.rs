//! Spilling limits the payload index's memory. A *run* locates consecutive messages of one lane, and the runs
//! of old backlog files are kept as *rows* in the row store (sled). This file has the row format and the
//! lookups; `spill/` writes and maintains the rows.
//!
//! ```text
//! key    partition ‖ lane ‖ first offset                                     (big-endian)
//! value  file number ‖ position ‖ bytes ‖ messages ‖ newest wall timestamp   (little-endian)
//! ```
//!
//! Maintenance removes the rows below a lane's retention *head*, its lowest retained offset. Until then,
//! lookups skip them.

mod add;
mod maintain;

use std::ops::Range;
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, OFFSET_MAX, Offset};
use laneway_core::time::WallTime;

use super::index::{Extent, FileId, Index, SpilledLane};
use super::runs::{FileSlot, Location, Run};
use super::{PayloadError, PayloadStore};
use crate::rows::{RowChange, StoredRow};
use crate::sealed::cursor::{Cursor, Malformed};

/// Rows read at once.
const ROWS_PER_READ: usize = 512;

/// A placeholder for runs decoded from rows, which identify their file by number instead.
pub(super) const NO_SLOT: FileSlot = FileSlot(u32::MAX);

/// The health of this partition's rows.
#[derive(Debug, Default)]
pub(super) struct RowsState {
    /// The rows must be rebuilt. Until then, the live bytes of spilled files are unknown.
    pub(super) failed: bool,
    /// The row store's generation when it last returned an error itself.
    error_generation: Option<u64>,
    /// A file whose spill was interrupted, so that its runs are partly in memory and partly in rows.
    unfinished: Option<u64>,
}

/// A run read from a row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) run: Run,
    pub(super) file: u64,
}

/// How much more a lookup may return.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit {
    pub(super) bytes: u64,
    pub(super) extents: usize,
}

impl Limit {
    pub(super) fn extents(extents: usize) -> Self {
        Self {
            bytes: u64::MAX,
            extents,
        }
    }

    pub(super) fn is_reached(self) -> bool {
        self.bytes == 0 || self.extents == 0
    }

    pub(super) fn take(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.extents = self.extents.saturating_sub(1);
    }
}

/// A copy of what a row lookup needs from the index, so that it can run without the lock.
#[derive(Clone, Debug)]
pub(super) struct Spilled {
    pub(super) lane: SpilledLane,
    /// Pinned messages below the head that must still be found through their rows.
    pins: Vec<Offset>,
}

impl Spilled {
    /// `None` if the lane has no rows.
    pub(super) fn of(index: &Index, lane: LaneId) -> Option<Self> {
        let spilled = *index.spilled.get(&lane)?;
        let pins = index.pins_within(lane, Offset(0), spilled.head);
        let pins = pins
            .filter_map(|(offset, pin)| pin.is_none().then_some(offset))
            .collect();
        Some(Self { lane: spilled, pins })
    }
}

impl Row {
    pub(super) fn extent(&self) -> Extent {
        let part_bytes = u64::from(self.run.bytes);
        Extent {
            run: self.run,
            file: FileId::Backlog(self.file),
            part_bytes,
        }
    }

    fn decode(key: &[u8], value: &[u8]) -> Result<Self, Malformed> {
        let offset = key.last_chunk::<8>().ok_or(Malformed)?;
        let first = Offset(u64::from_be_bytes(*offset));
        if first.0 > OFFSET_MAX {
            return Err(Malformed);
        }
        let mut cursor = Cursor::new(value);
        let file = cursor.u64()?;
        let location = Location {
            file: NO_SLOT,
            at: cursor.u32()?,
            bytes: cursor.u32()?,
        };
        let (count, wall) = (cursor.u32()?, WallTime(cursor.u64()?));
        Ok(Self {
            run: Run::new(first, 0, count, wall, location),
            file,
        })
    }

    fn encode(run: &Run, file: u64) -> Vec<u8> {
        let mut value = Vec::with_capacity(28);
        value.extend_from_slice(&file.to_le_bytes());
        value.extend_from_slice(&run.at.to_le_bytes());
        value.extend_from_slice(&run.bytes.to_le_bytes());
        value.extend_from_slice(&run.count.to_le_bytes());
        value.extend_from_slice(&run.wall_last.0.to_le_bytes());
        value
    }
}

impl PayloadStore {
    pub(super) fn row_key(&self, lane: LaneId, offset: Offset) -> Vec<u8> {
        let mut key = Vec::with_capacity(18);
        key.extend_from_slice(&self.shared.partition.0.to_be_bytes());
        key.extend_from_slice(&lane.0.to_be_bytes());
        key.extend_from_slice(&offset.0.to_be_bytes());
        key
    }

    pub(super) fn row_change(&self, lane: LaneId, run: &Run, file: u64) -> RowChange {
        self.shared.longest_row.fetch_max(run.count, Ordering::AcqRel);
        (self.row_key(lane, run.first()), Some(Row::encode(run, file)))
    }

    fn rows_generation(&self) -> u64 {
        self.shared.rows_generation.load(Ordering::Acquire)
    }

    /// Decodes rows that were just read. Fails if the row store was cleared or the rows are being rebuilt.
    fn decode_rows(&self, lane: LaneId, rows: Vec<StoredRow>) -> Result<Vec<Row>, PayloadError> {
        let missing = || PayloadError::RowsMissing {
            lane,
            offset: Offset(0),
        };
        if self.shared.rows.generation() != self.rows_generation() {
            return Err(missing());
        }
        rows.iter()
            .map(|(key, value)| Row::decode(key, value).map_err(|_| missing()))
            .collect()
    }

    /// The row that holds `offset`, or else the last one before it.
    fn row_at_or_before(&self, lane: LaneId, offset: Offset) -> Result<Option<Row>, PayloadError> {
        let row = self
            .shared
            .rows
            .last_at_or_before(&self.row_key(lane, Offset(0)), &self.row_key(lane, offset))?;
        Ok(self.decode_rows(lane, row.into_iter().collect())?.pop())
    }

    /// The row that holds `offset`. It need not be the nearest one, because a file's old and new rows overlap
    /// while the file is rewritten.
    fn row_holding(&self, lane: LaneId, offset: Offset) -> Result<Option<Row>, PayloadError> {
        let Some(nearest) = self.row_at_or_before(lane, offset)? else {
            return Ok(None);
        };
        let longest = u64::from(self.shared.longest_row.load(Ordering::Acquire));
        let reaches = nearest.run.first().0.saturating_add(longest) > offset.0;
        if nearest.run.end() > offset || !reaches {
            return Ok(Some(nearest).filter(|row| row.run.end() > offset));
        }
        let lowest = Offset(offset.0.saturating_sub(longest));
        let (from, to) = (self.row_key(lane, lowest), self.row_key(lane, offset));
        let before = self.decode_rows(lane, self.shared.rows.range(&from, &to, usize::MAX)?)?;
        Ok(before.into_iter().rev().find(|row| row.run.end() > offset))
    }

    /// The row that holds `at`, followed by up to [`ROWS_PER_READ`] later rows that start below `to`.
    fn rows_from(&self, lane: LaneId, at: Offset, to: Offset) -> Result<Vec<Row>, PayloadError> {
        let mut found: Vec<Row> = self.row_holding(lane, at)?.into_iter().collect();
        let (from, to) = (self.row_key(lane, at.plus(1)), self.row_key(lane, to));
        found.extend(self.decode_rows(lane, self.shared.rows.range(&from, &to, ROWS_PER_READ)?)?);
        Ok(found)
    }

    /// All rows that overlap `[from, to)`, in order.
    pub(super) fn rows_within(
        &self,
        lane: LaneId,
        from: Offset,
        to: Offset,
    ) -> Result<Vec<Row>, PayloadError> {
        let mut all: Vec<Row> = Vec::new();
        let mut at = from;
        while at < to {
            let rows = self.rows_from(lane, at, to)?;
            let Some(last) = rows.last() else { break };
            at = last.run.end();
            all.extend(rows);
        }
        Ok(all)
    }

    /// Fills the gaps between `extents`, which were found in memory or index files, from the rows until
    /// `limit` is reached. Also returns the offset where it stopped.
    ///
    /// Errors: `RowsMissing` if a live message is neither in memory nor in a row.
    pub(super) fn fill_from_rows(
        &self,
        lane: LaneId,
        range: Range<Offset>,
        mut limit: Limit,
        spilled: &Spilled,
        mut extents: Vec<Extent>,
    ) -> Result<(Vec<Extent>, Offset), PayloadError> {
        let known = extents.len();
        for &offset in spilled.pins.iter().filter(|offset| range.contains(offset)) {
            // A cold file may hold it.
            if extents[..known]
                .binary_search_by_key(&offset, |extent| extent.run.first())
                .is_ok()
            {
                continue;
            }
            let row = self.row_holding(lane, offset)?;
            let found = row.and_then(|row| Some((row.run.clipped(offset, offset.plus(1))?, row)));
            let (run, row) = found.ok_or(PayloadError::RowsMissing { lane, offset })?;
            let part_bytes = u64::from(row.run.message_bytes());
            extents.push(Extent {
                run,
                file: FileId::Backlog(row.file),
                part_bytes,
            });
        }
        extents.sort_by_key(|extent| extent.run.first());
        let mut filled = Vec::new();
        let mut at = range.start.max(spilled.lane.head);
        let rows_end = range.end.min(spilled.lane.end);
        for extent in extents {
            // Extents below the head are pins, and the gaps between them are deleted messages.
            let gap_end = extent.run.first().min(rows_end);
            if at < gap_end {
                at = self.fill_gap(lane, at..gap_end, &mut limit, &mut filled)?;
                if at < gap_end {
                    return Ok((filled, at));
                }
            }
            at = at.max(extent.run.end());
            filled.push(extent);
        }
        if at < rows_end {
            at = self.fill_gap(lane, at..rows_end, &mut limit, &mut filled)?;
            if at < rows_end {
                return Ok((filled, at));
            }
        }
        Ok((filled, range.end))
    }

    /// The first offset of `[from, to)` that is neither in memory nor in a row. `None` also if the rows
    /// cannot be trusted now.
    pub(super) fn first_gap_with_rows(&self, lane: LaneId, from: Offset, to: Offset) -> Option<Offset> {
        let maintenance = self.maintenance();
        if maintenance.rows.failed {
            return None;
        }
        let mut at = from;
        while at < to {
            let before = at;
            for row in self.rows_from(lane, at, to).ok()? {
                if row.run.first() <= at {
                    at = at.max(row.run.end());
                }
            }
            at = self.index().located_until(lane, at, to);
            if at == before {
                return Some(at);
            }
        }
        None
    }

    /// Adds the extents of the rows that cover `gap` to `filled`. Returns the offset reached.
    fn fill_gap(
        &self,
        lane: LaneId,
        gap: Range<Offset>,
        limit: &mut Limit,
        filled: &mut Vec<Extent>,
    ) -> Result<Offset, PayloadError> {
        let mut at = gap.start;
        while at < gap.end {
            let before = at;
            for row in self.rows_from(lane, at, gap.end)? {
                if row.run.first() > at {
                    break;
                }
                // While a file is rewritten, old and new rows may overlap: either will do.
                let Some(part) = row.run.clipped(at, gap.end) else {
                    continue;
                };
                if limit.is_reached() && !filled.is_empty() {
                    return Ok(at);
                }
                let part_bytes = row.run.bytes_within(at, gap.end);
                limit.take(part_bytes);
                filled.push(Extent {
                    run: part,
                    file: FileId::Backlog(row.file),
                    part_bytes,
                });
                at = part.end();
            }
            if at == before {
                return Err(PayloadError::RowsMissing { lane, offset: at });
            }
        }
        Ok(at)
    }

    /// The first row whose newest message is not older than `at`. It bisects, as times rise with offsets.
    pub(super) fn first_row_since(
        &self,
        lane: LaneId,
        at: WallTime,
        spilled: &SpilledLane,
    ) -> Result<Option<Row>, PayloadError> {
        let (mut low, mut high) = (spilled.head, spilled.end);
        let mut found = None;
        while low < high {
            let middle = Offset(low.0 + (high.0 - low.0) / 2);
            let row = match self.row_holding(lane, middle)? {
                None => self.row_at_or_before(lane, middle)?,
                holding => holding,
            };
            match row.filter(|row| row.run.end() > low) {
                Some(row) if row.run.wall_last >= at => {
                    high = row.run.first();
                    found = Some(row);
                }
                Some(row) => low = row.run.end().max(middle.plus(1)),
                None => low = middle.plus(1),
            }
        }
        let clip = |row: Row| Row {
            run: row.run.clipped(spilled.head, row.run.end()).unwrap_or(row.run),
            ..row
        };
        Ok(found.map(clip))
    }

    /// The end of the last row that has only messages older than `before`. A missing row proves nothing.
    pub(super) fn rows_older_than(
        &self,
        lane: LaneId,
        before: WallTime,
        spilled: &SpilledLane,
    ) -> Result<Option<Offset>, PayloadError> {
        let first_newer = self.first_row_since(lane, before, spilled)?;
        let end = first_newer.map_or(spilled.end, |row| row.run.first());
        let Some(last) = end.0.checked_sub(1).map(Offset) else {
            return Ok(None);
        };
        let older = self
            .row_at_or_before(lane, last)?
            .filter(|row| row.run.wall_last < before);
        Ok(older.map(|row| row.run.end()).filter(|end| *end > spilled.head))
    }
}
