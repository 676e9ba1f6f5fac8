//! A *cold* backlog file has no runs in memory or in the row store. Its blocks are found in *index files*,
//! which outlive the process, so history costs neither memory nor time at a start.
//!
//! Index files never change, so they also list deleted messages and files that are warm or gone. The lookups
//! here skip those by the lane's retention head and the set of cold files.

mod heads;
mod index_file;
mod indexing;
mod list;
mod tiering;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset};
use laneway_core::time::WallTime;

use super::PayloadError;
use super::evacuate::run_of;
use super::index::{Extent, FileId, Index};
use super::spill::{Limit, NO_SLOT};
use crate::backlog::Fingerprint;

pub(super) use heads::Heads;
pub(crate) use index_file::INDEX_ENDING;
use index_file::IndexFile;
pub(super) use tiering::Live;

/// The cold part of the in-memory index.
#[derive(Debug, Default)]
pub(crate) struct Cold {
    view: Arc<View>,
    /// The lanes that may have live messages in cold files.
    pub(super) heads: Heads,
    /// Ranges that were deleted since the last compaction. Their files must be counted again.
    deleted: BTreeMap<LaneId, Range<Offset>>,
    /// Whether the replica has confirmed that no message is missing.
    is_complete: bool,
}

/// What readers use without the lock. Maintenance copies it on write.
#[derive(Clone, Debug, Default)]
struct View {
    indexes: Vec<Arc<IndexFile>>,
    cold_files: BTreeSet<u64>,
}

/// What maintenance keeps about cold files and index files.
#[derive(Debug, Default)]
pub(super) struct ColdState {
    pub(super) is_enabled: bool,
    /// Whether backlog files were written or deleted since the index files were last updated.
    pub(super) is_outdated: bool,
    has_failed: bool,
    /// Every backlog file, by number.
    pub(super) files: BTreeMap<u64, Fingerprint>,
    /// The files that others had replaced when the store was opened.
    pub(super) replaced: BTreeSet<u64>,
    next_index: u64,
    saved: list::List,
    counting: tiering::Counting,
}

/// A copy of what a lookup in one lane needs from the index.
#[derive(Debug)]
pub(super) struct ColdLane {
    view: Arc<View>,
    lane: LaneId,
    pub(super) head: Offset,
    /// Pinned messages below the head that the lookup must find too.
    pins: Vec<Offset>,
}

impl ColdLane {
    /// `None` if the lane has nothing in cold files.
    pub(super) fn of(index: &Index, lane: LaneId) -> Option<Self> {
        Some(Self {
            head: index.cold.heads.get(lane)?,
            view: Arc::clone(&index.cold.view),
            lane,
            pins: Vec::new(),
        })
    }

    /// For a read of `range`. `None` also if `extents`, which were found in memory, cover it.
    pub(super) fn for_read(
        index: &Index,
        lane: LaneId,
        range: Range<Offset>,
        extents: &[Extent],
    ) -> Option<Self> {
        let mut cold = Self::of(index, lane).filter(|_| covered_until(range.start, extents) < range.end)?;
        let pins = index.pins_within(lane, range.start, range.end.min(cold.head));
        cold.pins
            .extend(pins.filter_map(|(offset, pin)| pin.is_none().then_some(offset)));
        Some(cold)
    }

    /// Adds the live, cold messages of `range` to `extents`. Also returns where `limit` stopped it.
    pub(super) fn fill(
        &self,
        range: Range<Offset>,
        limit: Limit,
        mut extents: Vec<Extent>,
    ) -> Result<(Vec<Extent>, Offset), PayloadError> {
        let from = covered_until(range.start, &extents).max(self.head);
        let to = self.pins.get(limit.extents.max(1)).copied().unwrap_or(range.end);
        for &pin in self.pins.iter().take_while(|pin| **pin < to) {
            extents.extend(self.extents(pin..pin.plus(1), limit)?.0);
        }
        let (cold, end) = self.extents(from..to, limit)?;
        extents.extend(cold);
        Ok((disjoint(extents, range.start..end), end))
    }

    /// The first offset of `range` that no cold file holds, or an earlier one if the range is long.
    pub(super) fn located_until(&self, range: Range<Offset>) -> Result<Offset, PayloadError> {
        let (extents, _) = self.extents(range.clone(), Limit::extents(256))?;
        Ok(covered_until(range.start, &extents))
    }

    /// The first live block whose newest message is not older than `at`.
    pub(super) fn first_since(&self, at: WallTime) -> Result<Option<Extent>, PayloadError> {
        let from = self.older_than(at)?.unwrap_or(self.head);
        let (extents, _) = self.extents(from..Offset(u64::MAX), Limit::extents(1))?;
        Ok(extents.first().copied())
    }

    /// The end of the last live block that has only messages older than `before`. Entries of deleted files
    /// count too, because a message's time never changes.
    pub(super) fn older_than(&self, before: WallTime) -> Result<Option<Offset>, PayloadError> {
        let mut end = None;
        for index in &self.view.indexes {
            let newer = index.position(self.lane, |block| block.wall_last < before)?;
            if let Some(last) = newer.checked_sub(1) {
                let block = index.entry(last)?.block;
                end = end.max((block.lane == self.lane).then(|| block.end()));
            }
        }
        Ok(end.filter(|end| *end > self.head))
    }

    /// The range and the bytes of the lane's live blocks in all index files, whatever their number.
    pub(super) fn indexed_bytes(&self) -> Result<Option<(Range<Offset>, u64)>, PayloadError> {
        let mut first = Offset(u64::MAX);
        let mut end = Offset(0);
        let mut bytes = 0;
        let mut messages = 0;
        for index in &self.view.indexes {
            let from = index.position(self.lane, |block| block.end() <= self.head)?;
            let to = index.position(self.lane, |_| true)?;
            if from < to {
                first = first.min(index.entry(from)?.block.first);
                end = end.max(index.entry(to - 1)?.block.end());
                let totals = index.totals(from..to)?;
                bytes += u128::from(totals.bytes);
                messages += u128::from(totals.messages);
            }
        }
        // A rewritten file's messages are listed twice until the next merge, so scale to the range's length.
        let bytes = (bytes * u128::from(end.0.saturating_sub(first.0))).checked_div(messages);
        Ok(bytes.map(|bytes| (first..end, u64::try_from(bytes).unwrap_or(u64::MAX))))
    }

    /// The cold extents of `range` in order, live or not, and the offset where `limit` stopped the search.
    fn extents(&self, range: Range<Offset>, limit: Limit) -> Result<(Vec<Extent>, Offset), PayloadError> {
        let mut extents = Vec::new();
        let mut end = range.end;
        for index in &self.view.indexes {
            let mut left = limit;
            end = index.visit(self.lane, range.start..end, |entry| {
                if !self.view.cold_files.contains(&entry.file) {
                    return true;
                }
                let run = run_of(&entry.block, NO_SLOT);
                left.take(run.bytes_within(range.start, range.end));
                extents.push(Extent {
                    run,
                    file: FileId::Backlog(entry.file),
                    part_bytes: u64::from(run.bytes),
                });
                !left.is_reached()
            })?;
        }
        Ok((disjoint(extents, range.start..end), end))
    }
}

/// The first offset from `from` on that the sorted `extents` lack.
fn covered_until(mut from: Offset, extents: &[Extent]) -> Offset {
    for extent in extents {
        if extent.run.first() <= from {
            from = from.max(extent.run.end());
        }
    }
    from
}

/// Sorts extents, and clips them to `range` and to each other.
fn disjoint(mut extents: Vec<Extent>, mut range: Range<Offset>) -> Vec<Extent> {
    extents.sort_by_key(|extent| extent.run.first());
    extents.retain_mut(|extent| {
        let Some(part) = extent.run.clipped(range.start, range.end) else {
            return false;
        };
        extent.part_bytes = extent.part_bytes * u64::from(part.count) / u64::from(extent.run.count);
        extent.run = part;
        range.start = part.end();
        true
    });
    extents
}
