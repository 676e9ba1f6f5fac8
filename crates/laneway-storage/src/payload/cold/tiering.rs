//! Decides which backlog files are cold, and moves their runs out of memory and back.
//!
//! Deleting a cold message only moves its lane's head. Maintenance later *counts* what is live in the
//! affected files. A count is only a hint: a file is loaded before it is rewritten or deleted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset};

use super::index_file::Entry;
use super::{Cold, ColdState, Heads};
use crate::backlog::BacklogEntry;
use crate::payload::evacuate::run_of;
use crate::payload::index::{FileId, Index, LaneRun, SCAN_RUNS, ScanCursor};
use crate::payload::runs::FileSlot;
use crate::payload::{Maintenance, PayloadError, PayloadStore};

/// A lane's first run takes as much memory as this many runs.
const LANE_WEIGHT: u64 = 3;

/// The most runs of backlog files that a start loads. A store with fewer needs no index file.
const RUNS_AT_START_MAX: u64 = 1024;

/// The most rows that indexed files may have. Full blocks make that 1 GiB of messages.
const ROWS_MAX: u64 = 1 << 14;

/// When this many lanes have deletions, all cold files are counted.
const DELETED_LANES_MAX: usize = 4096;

/// The average number of blocks that one compaction counts, at most.
const COUNTED_BLOCKS_MAX: u64 = 1 << 15;

/// Once in this many compactions a file is counted anyway. That finds second copies of deleted messages.
const SWEEP_ROUNDS: u64 = 300;

/// How much of a cold file is live.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Live {
    pub(crate) runs: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Counting {
    /// The files to count, each with whether a deletion is the reason.
    due: BTreeMap<u64, bool>,
    /// The file that was counted last. Files take turns, from the newest to the oldest.
    last: u64,
    /// Blocks counted and not yet paid for by [`COUNTED_BLOCKS_MAX`].
    debt: u64,
    rounds: u64,
    /// The file that the sweep chose last.
    swept: u64,
}

impl Cold {
    pub(in crate::payload) fn record_deletion(&mut self, lane: LaneId, range: Range<Offset>) {
        if self.deleted.len() < DELETED_LANES_MAX && self.heads.get(lane).is_some() {
            let known = self.deleted.entry(lane).or_insert_with(|| range.clone());
            *known = known.start.min(range.start)..known.end.max(range.end);
        }
    }
}

impl Index {
    /// Call it before the runs below `head` are dropped.
    pub(in crate::payload) fn move_cold_head(&mut self, lane: LaneId, head: Offset) {
        let Some(old) = self.cold.heads.get(lane).filter(|old| *old < head) else {
            return;
        };
        if self.located_until(lane, old, head) < head {
            self.cold.record_deletion(lane, old..head);
        }
        self.cold.heads.set(lane, head);
    }

    /// The memory that the runs of backlog files take, in runs.
    pub(in crate::payload) fn backlog_weight(&self) -> u64 {
        let runs: u64 = self.files_in_memory().map(|(_, refs)| refs).sum();
        runs + (LANE_WEIGHT - 1) * runs.min(self.lanes() as u64)
    }

    /// Whether a file belongs in the row store, which unlike an index file can follow deletions.
    fn suits_rows(&self, live_runs: u64, blocks: u64) -> bool {
        let spilled = self.files().filter(|(_, file)| file.spilled);
        live_runs < blocks && live_runs + spilled.map(|(_, file)| file.refs).sum::<u64>() <= ROWS_MAX
    }

    /// Makes a file cold, or warm with `None`. Being cold counts as one reference.
    fn set_cold(&mut self, slot: FileSlot, live: Option<Live>) {
        let bytes = |live: Option<Live>| live.map_or(0, |live| live.bytes);
        let file = self.file_mut(slot);
        let number = file.id.backlog_number().expect("only backlog files are cold");
        let old = std::mem::replace(&mut file.cold, live);
        file.refs = file.refs + u64::from(live.is_some()) - u64::from(old.is_some());
        file.live = file.live + bytes(live) - bytes(old);
        self.live_bytes = self.live_bytes + bytes(live) - bytes(old);
        self.change_count += 1;
        let files = &mut Arc::make_mut(&mut self.cold.view).cold_files;
        if live.is_some() {
            files.insert(number);
        } else if files.remove(&number) && files.is_empty() {
            self.cold.heads = Heads::default();
        }
    }

    fn evict(&mut self, LaneRun { lane, run }: LaneRun) {
        let heads = [
            self.cold.heads.get(lane),
            self.spilled.get(&lane).map(|spilled| spilled.head),
            self.lane(lane).map(|runs| runs.first().first()),
        ];
        self.cold
            .heads
            .set(lane, heads.into_iter().flatten().fold(run.first(), Offset::min));
        let was_in_memory = self.spill(lane, &run);
        assert!(was_in_memory, "the index was locked since the run was found");
        self.uncharge(run.file, run.bytes);
    }
}

impl PayloadStore {
    pub(in crate::payload) fn runs_at_start_max(&self) -> u64 {
        (self.shared.options.runs_in_memory_max as u64 / LANE_WEIGHT).min(RUNS_AT_START_MAX)
    }

    /// Opens an indexed file without reading it. It counts as fully live for now.
    pub(in crate::payload) fn restore_cold(&self, state: &mut ColdState, number: u64, slot: FileSlot) {
        let mut index = self.index();
        let live = Live {
            runs: state.files[&number].blocks,
            bytes: index.file(slot).size.plain_bytes,
        };
        index.set_cold(slot, Some(live));
        state.counting.due.insert(number, false);
    }

    /// Drops a file's runs from memory. Returns false, and does nothing, if they should spill to rows.
    pub(in crate::payload) fn make_cold(&self, state: &ColdState, number: u64) -> bool {
        if !self.indexed_files().contains(&number) {
            return false;
        }
        let mut live = Live::default();
        let slot = {
            let mut index = self.index();
            let slot = index
                .slot(FileId::Backlog(number))
                .expect("only maintenance deletes files");
            let blocks = state.files[&number].blocks;
            if self.shared.options.may_spill && index.suits_rows(index.file(slot).refs, blocks) {
                return false;
            }
            // First, so that readers always find each message.
            index.set_cold(slot, Some(live));
            slot
        };
        let mut cursor = Some(ScanCursor::START);
        while let Some(at) = cursor {
            let mut index = self.index();
            let mut runs = Vec::new();
            cursor = index.scan(at, SCAN_RUNS, |run| run.file == slot, &mut runs);
            for found in runs {
                live.runs += 1;
                live.bytes += u64::from(found.run.bytes);
                index.evict(found);
            }
            index.set_cold(slot, Some(live));
        }
        true
    }

    /// Loads a cold file's live runs and pins into memory.
    pub(in crate::payload) fn make_warm(&self, number: u64, slot: FileSlot) -> Result<(), PayloadError> {
        if self.index().file(slot).cold.is_some() {
            self.each_block(number, |index, block, head| {
                index.add_recovered(block.lane, run_of(block, slot), head)
            })?;
            self.index().set_cold(slot, None);
        }
        Ok(())
    }

    /// Counts some of the cold files that are due, and loads those that fit in memory or suit the row store.
    pub(in crate::payload) fn count_cold_files(&self, maintenance: &mut Maintenance) {
        let counting = &mut maintenance.cold.counting;
        self.schedule_counts(counting);
        counting.debt = counting.debt.saturating_sub(COUNTED_BLOCKS_MAX);
        while counting.debt < COUNTED_BLOCKS_MAX {
            let older = counting.due.range(..counting.last).next_back();
            let Some((&number, &has_deletions)) = older.or_else(|| counting.due.last_key_value()) else {
                return;
            };
            counting.due.remove(&number);
            counting.last = number;
            let blocks = maintenance.cold.files.get(&number).map_or(0, |file| file.blocks);
            counting.debt += blocks;
            let may_spill = self.shared.options.may_spill && has_deletions && !maintenance.rows.failed;
            if let Err(error) = self.count(number, blocks, may_spill) {
                let error = self.note_damage(error);
                tracing::debug!(partition = %self.shared.partition, %error, "cannot count a backlog file");
            }
        }
    }

    fn schedule_counts(&self, counting: &mut Counting) {
        let deleted = std::mem::take(&mut self.index().cold.deleted);
        let view = Arc::clone(&self.index().cold.view);
        let mut counts_all = deleted.len() >= DELETED_LANES_MAX;
        for (lane, range) in deleted {
            for index in &view.indexes {
                let schedule = |entry: &Entry| {
                    if view.cold_files.contains(&entry.file) {
                        counting.due.insert(entry.file, true);
                    }
                    true
                };
                counts_all = counts_all || index.visit(lane, range.clone(), schedule).is_err();
            }
        }
        if counts_all {
            counting
                .due
                .extend(view.cold_files.iter().map(|number| (*number, false)));
        }
        counting.rounds += 1;
        let next = view.cold_files.range(counting.swept + 1..).next();
        if counting.rounds.is_multiple_of(SWEEP_ROUNDS)
            && let Some(&number) = next.or_else(|| view.cold_files.first())
        {
            counting.swept = number;
            counting.due.entry(number).or_insert(false);
        }
    }

    fn count(&self, number: u64, blocks: u64, may_spill: bool) -> Result<(), PayloadError> {
        let slot = self.index().slot(FileId::Backlog(number));
        let Some(slot) = slot.filter(|slot| self.index().file(*slot).cold.is_some()) else {
            return Ok(());
        };
        let mut live = Live::default();
        self.each_block(number, |index, block, head| {
            index.locate_pins(block.lane, &run_of(block, slot), head);
            if block.end() > head {
                live.runs += 1;
                live.bytes += u64::from(block.bytes);
            }
        })?;
        let should_load = {
            let mut index = self.index();
            index.set_cold(slot, Some(live));
            let room = (self.shared.options.runs_in_memory_max as u64).saturating_sub(index.backlog_weight());
            live.runs * LANE_WEIGHT <= room || may_spill && index.suits_rows(live.runs, blocks)
        };
        if should_load {
            self.make_warm(number, slot)
        } else {
            Ok(())
        }
    }

    /// Visits the blocks of a cold file whose lanes still exist, with the locked index and the lane's head.
    fn each_block(
        &self,
        number: u64,
        mut visit: impl FnMut(&mut Index, &BacklogEntry, Offset),
    ) -> Result<(), PayloadError> {
        let file = self.open_uncached(number)?;
        let mut sections = file.index();
        while let Some(blocks) = sections.next_section()? {
            let mut index = self.index();
            for block in &blocks {
                if let Some(head) = index.cold.heads.get(block.lane) {
                    visit(&mut index, block, head);
                }
            }
        }
        Ok(())
    }
}
