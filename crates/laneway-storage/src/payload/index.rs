//! The payload store's in-memory index, which maps a lane and offset to stored bytes. A *run* locates
//! consecutive messages of one lane. A lane's runs start at its retention *head*, the lowest retained offset,
//! and a *pin* keeps one message below that. A *row* is a run that was spilled to the row store. A file's
//! *slot* is its reusable index in `Index::files`, unrelated to the slots of routing.
//!
//! A data file is a WAL segment or a backlog file. Every run, row and pin is *charged* to its file, so the
//! index knows how much of each file is live and when it can be removed.

mod look_up;
mod relocate;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use laneway_core::ids::{LaneId, Offset};
use laneway_core::time::WallTime;

use super::cold::{Cold, Live};
use super::runs::{FileSlot, LaneRuns, Location, RUN_MESSAGES_MAX, Run};
use super::{WalBlock, WalPosition};
use crate::backlog::FileSize;

/// How many runs a scan visits each time it locks the index.
pub(crate) const SCAN_RUNS: usize = 4096;

/// Identifies a data file by its kind and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum FileId {
    Segment(u64),
    Backlog(u64),
}

impl FileId {
    pub(crate) fn backlog_number(self) -> Option<u64> {
        match self {
            Self::Backlog(number) => Some(number),
            Self::Segment(_) => None,
        }
    }
}

/// A data file, and how much of it is live.
#[derive(Debug)]
pub(crate) struct DataFile {
    pub(crate) id: FileId,
    /// That of a backlog file; 0 for a segment.
    pub(crate) size: FileSize,
    /// Plain bytes of the live runs, rows and pins.
    pub(crate) live: u64,
    /// The number of runs, rows and pins that refer to the file.
    pub(crate) refs: u64,
    /// Whether its runs are in the row store.
    pub(crate) spilled: bool,
    /// If its runs are only in index files, how much of it was live at the last count.
    pub(crate) cold: Option<Live>,
    /// Whether maintenance is using it, so that its slot must not be reused.
    pub(crate) held: bool,
}

impl DataFile {
    /// The live share of a backlog file's bytes on disk.
    pub(crate) fn live_on_disk(&self) -> u64 {
        let FileSize { bytes, plain_bytes } = self.size;
        let share = u128::from(self.live) * u128::from(bytes) / u128::from(plain_bytes.max(1));
        u64::try_from(share).expect("at most the live bytes")
    }
}

/// The location of a pinned message below its lane's head.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pin {
    /// A run of just that message.
    pub(crate) run: Run,
    /// The bytes charged to its file.
    pub(crate) bytes: u32,
}

/// A summary of one lane's runs in the row store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpilledLane {
    pub(crate) runs: u64,
    pub(crate) bytes: u64,
    /// Rows below this offset are dead, and maintenance removes them. It is at most the lane's head.
    pub(crate) head: Offset,
    /// The end of the last spilled run. Every message from `head` to here is in a row or in memory.
    pub(crate) end: Offset,
}

/// A run, or the requested part of it, with its file's id. Unlike a slot, the id is valid without the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) run: Run,
    pub(crate) file: FileId,
    /// Estimated bytes of the requested part.
    pub(crate) part_bytes: u64,
}

/// A run and its lane.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LaneRun {
    pub(crate) lane: LaneId,
    pub(crate) run: Run,
}

/// Where a scan over all runs resumes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanCursor {
    pub(crate) lane: LaneId,
    pub(crate) offset: Offset,
}

impl ScanCursor {
    pub(crate) const START: Self = Self {
        lane: LaneId(0),
        offset: Offset(0),
    };
}

/// The fields are consistent with each other whenever the index is unlocked.
#[derive(Debug, Default)]
pub(crate) struct Index {
    lanes: BTreeMap<LaneId, LaneRuns>,
    /// Every pinned message. The value is `None` while a run or row still covers the message.
    pins: BTreeMap<(LaneId, Offset), Option<Pin>>,
    /// The data files, indexed by slot so that a run needs only 4 bytes for its file. `free` has the gaps.
    files: Vec<Option<DataFile>>,
    free: Vec<FileSlot>,
    slots: HashMap<FileId, FileSlot>,
    pub(crate) spilled: BTreeMap<LaneId, SpilledLane>,
    pub(crate) cold: Cold,
    pub(crate) runs: usize,
    pub(crate) live_bytes: u64,
    /// Lanes in `spilled` whose head has moved since maintenance last removed their dead rows.
    pub(crate) lanes_to_trim: BTreeSet<LaneId>,
    /// Every block that was stored so far starts before this position in the WAL.
    pub(crate) log_end: WalPosition,
    /// Increases when a location moves or a file is forgotten, so that readers can detect that.
    pub(crate) change_count: u64,
}

impl Index {
    pub(crate) fn file(&self, slot: FileSlot) -> &DataFile {
        self.files
            .get(slot.0 as usize)
            .and_then(Option::as_ref)
            .expect("a run's place exists")
    }

    pub(crate) fn file_mut(&mut self, slot: FileSlot) -> &mut DataFile {
        self.files
            .get_mut(slot.0 as usize)
            .and_then(Option::as_mut)
            .expect("a run's place exists")
    }

    pub(crate) fn slot(&self, id: FileId) -> Option<FileSlot> {
        self.slots.get(&id).copied()
    }

    /// The slot of a file, which is registered first if it is new.
    pub(crate) fn register(&mut self, id: FileId, size: FileSize) -> FileSlot {
        if let Some(slot) = self.slot(id) {
            return slot;
        }
        let file = DataFile {
            id,
            size,
            live: 0,
            refs: 0,
            spilled: false,
            cold: None,
            held: false,
        };
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                let slot = FileSlot(u32::try_from(self.files.len()).expect("fewer than 2^32 files"));
                self.files.push(None);
                slot
            }
        };
        self.files[slot.0 as usize] = Some(file);
        self.slots.insert(id, slot);
        slot
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (FileSlot, &DataFile)> {
        self.slots.values().map(|&slot| (slot, self.file(slot)))
    }

    /// Removes a file from the index. Nothing may refer to it.
    pub(crate) fn forget(&mut self, slot: FileSlot) {
        let file = self.file(slot);
        assert_eq!(file.refs, 0, "{:?} is still needed", file.id);
        let id = file.id;
        // Segments are forgotten too often for this scan.
        debug_assert!(
            matches!(id, FileId::Segment(_)) || self.runs_and_pins().all(|(file, _)| file != slot),
            "no run or pin refers to a deleted file"
        );
        self.slots.remove(&id);
        self.files[slot.0 as usize] = None;
        self.free.push(slot);
        self.change_count += 1;
    }

    /// The file and the charged bytes of every run and pin in memory.
    fn runs_and_pins(&self) -> impl Iterator<Item = (FileSlot, u32)> {
        let runs = self.lanes.values().flat_map(|runs| runs.from(Offset(0)));
        let pins = self.pins.values().flatten().map(|pin| (pin.run.file, pin.bytes));
        runs.map(|run| (run.file, run.bytes)).chain(pins)
    }

    pub(crate) fn hold(&mut self, slot: FileSlot) {
        self.file_mut(slot).held = true;
    }

    /// Ends a hold, and forgets the file if it is a segment with nothing live.
    pub(crate) fn release_hold(&mut self, slot: FileSlot) {
        self.file_mut(slot).held = false;
        self.forget_if_dead(slot);
    }

    fn forget_if_dead(&mut self, slot: FileSlot) {
        let file = self.file(slot);
        if file.refs == 0 && !file.held && matches!(file.id, FileId::Segment(_)) {
            self.forget(slot);
        }
    }

    /// Counts one reference to a file, and its live bytes.
    pub(crate) fn charge(&mut self, slot: FileSlot, bytes: u32) {
        let file = self.file_mut(slot);
        file.refs += 1;
        file.live += u64::from(bytes);
        self.live_bytes += u64::from(bytes);
    }

    pub(crate) fn uncharge(&mut self, slot: FileSlot, bytes: u32) {
        let file = self.file_mut(slot);
        // Only in debug builds, because `bytes` may come from a row on disk.
        debug_assert!(
            file.refs > 0 && file.live >= u64::from(bytes),
            "only what was charged is uncharged"
        );
        file.refs -= 1;
        file.live -= u64::from(bytes);
        self.live_bytes -= u64::from(bytes);
        self.forget_if_dead(slot);
    }
}

impl Index {
    /// Adds the run of a push that was just applied.
    pub(crate) fn stored(
        &mut self,
        lane: LaneId,
        first: Offset,
        count: u32,
        wall: WallTime,
        block: WalBlock,
    ) {
        assert!(count <= RUN_MESSAGES_MAX, "{count} messages in one block");
        if count == 0 {
            return;
        }
        let at = u32::try_from(block.at).expect("a segment is smaller than 4 GiB");
        self.log_end = self.log_end.max(WalPosition {
            segment: block.segment,
            at: block.at + 1,
        });
        let file = self.register(FileId::Segment(block.segment), FileSize::default());
        let bytes = block.bytes;
        let run = Run::new(first, 0, count, wall, Location { file, at, bytes });
        self.add_uncovered(lane, run);
        self.forget_if_dead(file);
    }

    /// Adds a run that overlaps no existing run.
    pub(crate) fn add(&mut self, lane: LaneId, run: Run) {
        match self.lanes.entry(lane) {
            Entry::Vacant(entry) => {
                entry.insert(LaneRuns::One(run));
            }
            Entry::Occupied(mut entry) if entry.get().last().end() <= run.first() => {
                entry.get_mut().push(run)
            }
            Entry::Occupied(mut entry) => entry.get_mut().insert(run),
        }
        self.runs += 1;
        self.charge(run.file, run.bytes);
    }

    /// Adds a run during recovery. Skips the messages below `head` unless pinned, and those already indexed.
    pub(crate) fn add_recovered(&mut self, lane: LaneId, run: Run, head: Offset) {
        self.locate_pins(lane, &run, head);
        if let Some(run) = run.clipped(head, run.end()) {
            self.add_uncovered(lane, run);
        }
    }

    /// Adds the parts of a run that are not in memory yet. Files can overlap each other and the replayed log.
    fn add_uncovered(&mut self, lane: LaneId, run: Run) {
        let last = self.lanes.get(&lane).map(LaneRuns::last);
        if last.is_none_or(|last| last.end() <= run.first()) {
            return self.add(lane, run);
        }
        let mut at = run.first();
        while at < run.end() {
            let known = self.lanes.get(&lane).and_then(|runs| runs.from(at).next());
            let (gap_end, next) = match known {
                Some(known) => (known.first(), known.end()),
                None => (run.end(), run.end()),
            };
            if let Some(part) = run.clipped(at, gap_end) {
                self.add(lane, part);
            }
            at = next;
        }
    }

    /// Drops the runs below `head`. Pins are located first, so that their files stay referenced.
    pub(crate) fn head_moved(&mut self, lane: LaneId, head: Offset) {
        self.move_cold_head(lane, head);
        if let Some(spilled) = self.spilled.get_mut(&lane).filter(|spilled| spilled.head < head) {
            spilled.head = head;
            self.lanes_to_trim.insert(lane);
        }
        while let Some(runs) = self.lanes.get_mut(&lane) {
            let popped = runs.pop_below(head);
            self.runs -= popped.removed.len();
            if popped.empty {
                self.lanes.remove(&lane);
            }
            for run in popped.removed.iter().chain(&popped.clipped) {
                self.locate_pins(lane, run, head);
            }
            for run in &popped.removed {
                self.uncharge(run.file, run.bytes);
            }
            if !popped.more {
                break;
            }
        }
    }

    /// Gives the pins in `run` below `head` their own locations, before the run is clipped or dropped.
    pub(crate) fn locate_pins(&mut self, lane: LaneId, run: &Run, head: Offset) {
        let end = run.end().min(head);
        if self.pins.is_empty() || end <= run.first() {
            return;
        }
        let mut kept = Vec::new();
        for (&(_, offset), pin) in self.pins.range_mut((lane, run.first())..(lane, end)) {
            if pin.is_none() {
                let bytes = run.message_bytes();
                let run = run
                    .clipped(offset, offset.plus(1))
                    .expect("the offset is within the run");
                *pin = Some(Pin { run, bytes });
                kept.push((run.file, bytes));
            }
        }
        for (file, bytes) in kept {
            self.charge(file, bytes);
        }
    }

    pub(crate) fn pinned(&mut self, lane: LaneId, offset: Offset) {
        self.pins.entry((lane, offset)).or_insert(None);
    }

    pub(crate) fn unpinned(&mut self, lane: LaneId, offset: Offset) {
        let Some(pin) = self.pins.remove(&(lane, offset)) else {
            return;
        };
        if pin.is_none_or(|pin| self.file(pin.run.file).cold.is_some()) {
            self.cold.record_deletion(lane, offset..offset.plus(1));
        }
        if let Some(pin) = pin {
            self.uncharge(pin.run.file, pin.bytes);
        }
    }

    pub(crate) fn lane_dropped(&mut self, lane: LaneId) {
        let pins: Vec<Offset> = self.pins_of(lane).map(|(offset, _)| offset).collect();
        for offset in pins {
            self.unpinned(lane, offset);
        }
        self.head_moved(lane, Offset(u64::MAX));
        self.cold.heads.remove(lane);
    }

    fn pins_of(&self, lane: LaneId) -> impl Iterator<Item = (Offset, Option<&Pin>)> {
        self.pins_within(lane, Offset(0), Offset(u64::MAX))
    }

    pub(crate) fn pins_within(
        &self,
        lane: LaneId,
        from: Offset,
        to: Offset,
    ) -> impl Iterator<Item = (Offset, Option<&Pin>)> {
        self.pins
            .range((
                Bound::Included((lane, from)),
                Bound::Excluded((lane, to.max(from))),
            ))
            .map(|(&(_, offset), pin)| (offset, pin.as_ref()))
    }

    /// `None` if the message is not pinned, and `Some(None)` if a run or row still covers it.
    pub(crate) fn pin(&self, lane: LaneId, offset: Offset) -> Option<Option<&Pin>> {
        self.pins.get(&(lane, offset)).map(Option::as_ref)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopting_overlapping_runs_keeps_each_message_once() {
        let (mut index, lane) = (Index::default(), LaneId(1));
        for (file, (first, count)) in (1..).zip([(2, 5), (6, 6), (14, 2), (0, 20), (3, 2)]) {
            let location = Location {
                file: index.register(FileId::Backlog(file), FileSize::default()),
                at: 0,
                bytes: 10,
            };
            index.add_recovered(
                lane,
                Run::new(Offset(first), 0, count, WallTime(1), location),
                Offset(1),
            );
        }
        let runs = index.lane(lane).unwrap().from(Offset(0));
        let spans: Vec<_> = runs.map(|run| (run.first().0, run.end().0, run.skip())).collect();
        assert_eq!(
            spans,
            [
                (1, 2, 1),
                (2, 7, 0),
                (7, 12, 1),
                (12, 14, 12),
                (14, 16, 0),
                (16, 20, 16)
            ]
        );
    }
}
