//! Answers questions about the size and age of stored messages, for retention, seeks and statistics. Most
//! answers come from the index alone, so they need no disk read, and are only as precise as a *run*: one push
//! in the WAL, or one block of a backlog file. *Spilled* runs are rows in the row store, and *cold* ones are
//! in index files.

use std::ops::Range;

use laneway_core::ids::{LaneId, Offset};
use laneway_core::time::WallTime;

use super::cold::ColdLane;
use super::index::{Extent, FileId, Index};
use super::read::Source;
use super::recent::RecentBlocks;
use super::{PayloadError, PayloadStats, PayloadStore};

impl PayloadStore {
    /// The stored bytes of `[from, to)`, including frame headers. Partial runs are estimated.
    ///
    /// The cost is proportional to the number of runs. It reads the disk for spilled and cold ones.
    pub fn bytes(&self, lane: LaneId, from: Offset, to: Offset) -> u64 {
        let Some(head) = self.index().cold.heads.get(lane) else {
            return self.warm_bytes(lane, from, to);
        };
        let extents = self
            .look_up_all(lane, from.max(head), to, u64::MAX)
            .unwrap_or_default();
        extents.iter().map(|extent| extent.part_bytes).sum()
    }

    /// The offsets and stored bytes of each run within `[from, to)`. Same cost as [`PayloadStore::bytes`].
    pub fn run_sizes(
        &self,
        lane: LaneId,
        from: Offset,
        to: Offset,
    ) -> Result<Vec<(Range<Offset>, u64)>, PayloadError> {
        let extents = self.look_up_all(lane, from, to, u64::MAX)?;
        let size = |extent: &Extent| (extent.run.first()..extent.run.end(), extent.part_bytes);
        Ok(extents.iter().map(size).collect())
    }

    fn warm_bytes(&self, lane: LaneId, from: Offset, to: Offset) -> u64 {
        let (in_memory, spilled) = {
            let index = self.index();
            let runs = index.lane(lane).map(|runs| runs.from(from)).into_iter().flatten();
            let runs = runs.take_while(|run| run.first() < to);
            (
                runs.map(|run| run.bytes_within(from, to)).sum::<u64>(),
                index.spilled.get(&lane).copied(),
            )
        };
        let in_rows = spilled.map_or(0, |spilled| {
            let rows = self.rows_within(lane, from.max(spilled.head), to);
            rows.unwrap_or_default()
                .iter()
                .map(|row| row.run.bytes_within(from, to))
                .sum()
        });
        in_memory + in_rows
    }

    /// The first offset of `[from, to)` without a location, which indicates a missing file. For a lane with
    /// spilled runs, it waits for maintenance and reads the rows, and returns `None` if the row store or an
    /// index file has failed.
    pub fn first_gap(&self, lane: LaneId, from: Offset, to: Offset) -> Option<Offset> {
        let mut at = from;
        loop {
            let change_count = self.index().change_count;
            let gap = self.first_warm_gap(lane, at, to)?;
            let cold = ColdLane::of(&self.index(), lane);
            at = cold.map_or(Ok(gap), |cold| cold.located_until(gap..to)).ok()?;
            // A file that became warm between the two lookups was missed by both.
            if at == gap && self.index().change_count == change_count {
                return Some(gap);
            }
        }
    }

    fn first_warm_gap(&self, lane: LaneId, from: Offset, to: Offset) -> Option<Offset> {
        let (at, has_rows) = {
            let index = self.index();
            (
                index.located_until(lane, from, to),
                index.spilled.contains_key(&lane),
            )
        };
        if at < to && has_rows {
            return self.first_gap_with_rows(lane, at, to);
        }
        (at < to).then_some(at)
    }

    /// End of the longest prefix of `[from, to)` that holds about `bytes_max` stored bytes: at least one
    /// message, if there is one. Same cost as [`PayloadStore::bytes`].
    pub fn fits(&self, lane: LaneId, from: Offset, to: Offset, bytes_max: u64) -> Offset {
        let mut left = bytes_max;
        let mut end = from;
        let extents = self.look_up_all(lane, from, to, bytes_max).unwrap_or_default();
        for extent in extents {
            let message_bytes = (extent.part_bytes / u64::from(extent.run.count)).max(1);
            let fit = (left / message_bytes).min(u64::from(extent.run.count));
            left -= fit * message_bytes;
            end = extent.run.first().plus(fit);
            if fit < u64::from(extent.run.count) {
                break;
            }
            end = end.max(extent.run.end());
        }
        end.max(from.plus(1)).min(to)
    }

    /// The first message stored at time `at` or later, or `tail` if all are older. Reads at most one block.
    pub fn offset_at(&self, lane: LaneId, at: WallTime, tail: Offset) -> Result<Offset, PayloadError> {
        loop {
            let (in_memory, spilled, cold, change_count) = {
                let index = self.index();
                let run = index.lane(lane).and_then(|runs| runs.since(at).next()).copied();
                (
                    run.map(|run| index.extent(run)),
                    index.spilled.get(&lane).copied(),
                    ColdLane::of(&index, lane),
                    index.change_count,
                )
            };
            let in_rows = match spilled {
                Some(spilled) => self.first_row_since(lane, at, &spilled)?.map(|row| row.extent()),
                None => None,
            };
            let Some(extent) = in_memory
                .into_iter()
                .chain(in_rows)
                .chain(cold.map_or(Ok(None), |cold| cold.first_since(at))?)
                .min_by_key(|extent| extent.run.first())
            else {
                return Ok(tail);
            };
            let first = extent.run.first();
            if let FileId::Segment(_) = extent.file {
                return Ok(first.min(tail));
            }
            // A block holds pushes of different times, so read it. If that fails because it moved, try again.
            match RecentBlocks::default().read(self, &extent) {
                Ok(Source::Block(_, block)) => {
                    return Ok(block
                        .offset_at(at)
                        .map_or_else(|| extent.run.end(), |offset| offset.max(first))
                        .min(tail));
                }
                Ok(Source::Log(..) | Source::Pieces(..)) => return Ok(first.min(tail)),
                Err(error) if self.index().change_count == change_count => return Err(error),
                Err(_) => {}
            }
        }
    }

    /// Roughly when a message was stored: the time of the newest message in its run. `None` if the message
    /// does not exist, or its row cannot be read now.
    pub fn stamp_near(&self, lane: LaneId, offset: Offset) -> Option<WallTime> {
        let (in_memory, is_on_disk) = {
            let index = self.index();
            let run = index.lane(lane).and_then(|runs| runs.find(offset)).copied();
            (
                run,
                index.spilled.contains_key(&lane) || index.cold.heads.get(lane).is_some(),
            )
        };
        if in_memory.is_some() || !is_on_disk {
            return in_memory.map(|run| run.wall_last);
        }
        let extents = self.look_up_all(lane, offset, offset.plus(1), u64::MAX).ok()?;
        extents.first().map(|extent| extent.run.wall_last)
    }

    /// When a message was stored, and the end of the messages that were stored with it. It never reads the
    /// disk, so it returns `None` for a spilled or cold run.
    ///
    /// A block of a backlog file has only its last time in the index. Its other times are interpolated from
    /// the run before it, or else from `lane_start`.
    pub fn estimate_stamp(
        &self,
        lane: LaneId,
        offset: Offset,
        lane_start: WallTime,
    ) -> Option<(WallTime, Offset)> {
        let index = self.index();
        let runs = index.lane(lane)?;
        let run = runs.find(offset)?;
        if let FileId::Segment(_) = index.file(run.file).id {
            return Some((run.wall_last, run.end()));
        }
        let previous = run.first().0.checked_sub(1).and_then(|at| runs.find(Offset(at)));
        let start = previous.map_or(lane_start, |previous| previous.wall_last);
        let step = run.wall_last.0.saturating_sub(start.0) / u64::from(run.count);
        let later = run.end().0 - offset.0 - 1;
        Some((WallTime(run.wall_last.0 - step * later), offset.plus(1)))
    }

    /// An offset below which every message is older than `before`, or `None` if no message is known to be.
    ///
    /// A run (a push in the WAL, or a block of a backlog file) counts as being as old as its newest message.
    pub fn older_than(&self, lane: LaneId, before: WallTime) -> Option<Offset> {
        let (in_memory, spilled, cold) = {
            let index = self.index();
            let end = index
                .lane(lane)
                .and_then(|runs| runs.last_older_than(before))
                .map(|run| run.end());
            // If the next run is in memory, it is newer, and so is every later one.
            let is_in_memory = |at| index.lane(lane).is_some_and(|runs| runs.find(at).is_some());
            let cold = ColdLane::of(&index, lane).filter(|cold| !is_in_memory(end.unwrap_or(cold.head)));
            (end, index.spilled.get(&lane).copied(), cold)
        };
        let in_rows = spilled.and_then(|spilled| self.rows_older_than(lane, before, &spilled).ok().flatten());
        in_memory
            .max(in_rows)
            .max(cold.and_then(|cold| cold.older_than(before).ok()?))
    }

    /// The lane's stored bytes, in whole runs, without pinned messages below its head. While the lane has a
    /// live row, its dead rows count too until maintenance removes them.
    pub fn retained_bytes(&self, lane: LaneId) -> u64 {
        let index = self.index();
        let spilled = index
            .spilled
            .get(&lane)
            .filter(|spilled| spilled.head < spilled.end);
        let in_rows = spilled.map_or(0, |spilled| spilled.bytes);
        let warm = index.lane(lane).map_or(0, |runs| runs.bytes()) + in_rows;
        let cold = ColdLane::of(&index, lane);
        drop(index);
        match cold.and_then(|cold| cold.indexed_bytes().ok()?) {
            // Index files list warm blocks too.
            Some((range, bytes)) => {
                bytes + warm.saturating_sub(self.warm_bytes(lane, range.start, range.end))
            }
            None => warm,
        }
    }

    /// [`PayloadStore::retained_bytes`], plus the pinned messages below the lane's head, such as dead
    /// letters.
    pub fn retained_and_pinned_bytes(&self, lane: LaneId) -> u64 {
        let pinned: u64 = {
            let index = self.index();
            let pins = index.pins_within(lane, Offset(0), Offset(u64::MAX));
            pins.filter_map(|(_, pin)| Some(u64::from(pin?.bytes))).sum()
        };
        self.retained_bytes(lane) + pinned
    }

    /// Stored bytes of all lanes, by whole runs, and of all pinned messages.
    pub fn retained_bytes_total(&self) -> u64 {
        self.index().live_bytes
    }

    /// Live bytes of this partition in a WAL segment, by whole runs: what [`PayloadStore::evacuate`] would
    /// copy.
    pub fn segment_live_bytes(&self, segment: u64) -> u64 {
        let index = self.index();
        index
            .slot(FileId::Segment(segment))
            .map_or(0, |slot| index.file(slot).live)
    }

    /// An upper bound of the lanes that are in memory only because they have messages in the WAL.
    pub fn lanes_in_wal(&self) -> u64 {
        let index = self.index();
        let segments = index
            .files()
            .filter(|(_, file)| matches!(file.id, FileId::Segment(_)));
        segments
            .map(|(_, file)| file.refs)
            .sum::<u64>()
            .min(index.lanes() as u64)
    }

    pub fn stats(&self) -> PayloadStats {
        stats(&self.index())
    }
}

fn stats(index: &Index) -> PayloadStats {
    let mut stats = PayloadStats {
        lanes_in_memory: index.lanes() as u64,
        runs_in_memory: index.runs as u64,
        runs_in_rows: index.spilled.values().map(|spilled| spilled.runs).sum(),
        ..PayloadStats::default()
    };
    for (_, file) in index.files() {
        match file.id {
            FileId::Segment(_) => stats.wal_live_bytes += file.live,
            FileId::Backlog(_) => {
                stats.backlog_files += 1;
                stats.backlog_bytes += file.size.bytes;
                stats.backlog_live_bytes += file.live_on_disk();
            }
        }
    }
    stats
}
