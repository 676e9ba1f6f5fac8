//! Rebuilds the payload index at startup. A *run* locates consecutive messages of one lane. Runs come first
//! from the backlog files' own indexes, and then from the checkpoint's *cut*, which lists those in the WAL. A
//! crash can leave a message in both, and then the backlog file wins. Files that an index file covers are not
//! read, except for the newest: they start *cold*.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset};

use super::cold::{ColdState, Heads};
use super::cut::{CutRun, WalPosition};
use super::evacuate::run_of;
use super::index::FileId;
use super::runs::{FileSlot, Location, Run};
use super::{PayloadCut, PayloadError, PayloadStore};
use crate::backlog::FileSize;

impl PayloadStore {
    /// Rebuilds the index from the backlog files and a checkpoint's cut, heads and pins. Call it once, before
    /// replaying the log after that checkpoint.
    ///
    /// Lanes that are not in `heads` count as deleted. The cost is proportional to the number of backlog
    /// blocks that no index file covers. Errors: a file is corrupt or cannot be read.
    pub fn restore(
        &self,
        cut: &PayloadCut,
        heads: impl Iterator<Item = (LaneId, Offset)>,
        pins: impl Iterator<Item = (LaneId, Offset)>,
    ) -> Result<(), PayloadError> {
        let mut maintenance = self.maintenance();
        let heads: Heads = heads.collect();
        let pins: Vec<(LaneId, Offset)> = pins.filter(|(lane, _)| heads.get(*lane).is_some()).collect();
        self.index_at_start(&mut maintenance.cold);
        let rows = &*self.shared.rows;
        let emptied = rows.remove_prefix(&self.shared.partition.0.to_be_bytes());
        self.shared
            .rows_generation
            .store(rows.generation(), Ordering::Release);
        let restored = emptied
            .map_err(PayloadError::from)
            .and_then(|()| self.restore_runs(&mut maintenance.cold, true, cut, &heads, &pins));
        match restored {
            Err(error @ PayloadError::Rows(_)) => {
                // The disk may be full. Keep all runs in memory for now, so that the node can start.
                tracing::warn!(partition = %self.shared.partition, %error, "all payload locations are kept in memory");
                self.rows_failed(&mut maintenance, &error);
                self.restore_runs(&mut maintenance.cold, false, cut, &heads, &pins)?;
            }
            other => other?,
        }
        let mut index = self.index();
        if index.files().any(|(_, file)| file.cold.is_some()) {
            index.cold.heads = heads;
        }
        maintenance.restored = true;
        Ok(())
    }

    /// Rebuilds the index from scratch. With `use_rows`, the oldest files may spill to the row store.
    fn restore_runs(
        &self,
        state: &mut ColdState,
        use_rows: bool,
        cut: &PayloadCut,
        heads: &Heads,
        pins: &[(LaneId, Offset)],
    ) -> Result<(), PayloadError> {
        let mut files: BTreeSet<(u64, FileSlot)> = {
            let mut index = self.index();
            let old = std::mem::take(&mut *index);
            for (_, file) in old.files().filter(|(_, file)| file.id.backlog_number().is_some()) {
                index.register(file.id, file.size);
            }
            index.cold = old.cold;
            for (lane, offset) in pins {
                index.pinned(*lane, *offset);
            }
            index
                .files()
                .filter_map(|(slot, file)| Some((file.id.backlog_number()?, slot)))
                .collect()
        };
        let indexed = self.indexed_files();
        let warm_from = first_file_within(&files, state, self.runs_at_start_max());
        files.retain(|&(number, slot)| {
            let is_cold = number < warm_from && indexed.contains(&number);
            if is_cold {
                self.restore_cold(state, number, slot);
            }
            !is_cold
        });
        let in_memory_from = first_file_within(&files, state, self.shared.options.runs_in_memory_max as u64);
        for (number, slot) in files {
            let to_rows = use_rows && number < in_memory_from;
            self.restore_file(number, slot, to_rows, heads)?;
        }
        let segments: HashSet<u64> = self
            .shared
            .wal
            .segments()
            .iter()
            .map(|segment| segment.id)
            .collect();
        cut.each::<PayloadError>(WalPosition::default(), &mut |runs| {
            for run in runs.iter().filter(|run| segments.contains(&run.segment)) {
                if let Some(head) = heads.get(run.lane) {
                    self.restore_from_log(run, head)?;
                }
            }
            Ok(())
        })?;
        let mut index = self.index();
        index.log_end = index.log_end.max(cut.end);
        Ok(())
    }

    fn restore_file(
        &self,
        number: u64,
        slot: FileSlot,
        to_rows: bool,
        heads: &Heads,
    ) -> Result<(), PayloadError> {
        let file = self.open_file(number)?;
        self.index().file_mut(slot).spilled = to_rows;
        let mut sections = file.index();
        while let Some(entries) = sections.next_section()? {
            if to_rows {
                self.add_rows(number, slot, &entries, |_, lane| heads.get(lane))?;
                continue;
            }
            let mut index = self.index();
            for entry in &entries {
                if let Some(head) = heads.get(entry.lane) {
                    index.add_recovered(entry.lane, run_of(entry, slot), head);
                }
            }
        }
        Ok(())
    }

    /// Adds a run from the checkpoint's cut, except for the messages that a backlog file also holds.
    fn restore_from_log(&self, cut: &CutRun, head: Offset) -> Result<(), PayloadError> {
        let file = self
            .index()
            .register(FileId::Segment(cut.segment), FileSize::default());
        let location = Location {
            file,
            at: cut.at,
            bytes: cut.bytes,
        };
        let run = Run::new(cut.first, cut.skip, cut.count, cut.wall, location);
        let parts = self.parts_without_rows(cut.lane, run)?;
        let mut index = self.index();
        index.locate_pins(cut.lane, &run, head);
        for part in parts {
            index.add_recovered(cut.lane, part, head);
        }
        // This forgets the segment if nothing in it is live.
        index.release_hold(file);
        Ok(())
    }
}

/// The lowest file number such that all files from it on have at most `runs_max` runs together.
fn first_file_within(files: &BTreeSet<(u64, FileSlot)>, state: &ColdState, runs_max: u64) -> u64 {
    let mut runs = 0;
    for (number, _) in files.iter().rev() {
        runs += state.files.get(number).map_or(0, |file| file.blocks);
        if runs > runs_max {
            return number + 1;
        }
    }
    0
}
