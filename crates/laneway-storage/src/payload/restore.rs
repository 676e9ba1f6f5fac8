//! Rebuilds the payload index at startup. A *run* locates consecutive messages of one lane. Runs come first
//! from the backlog files' own indexes, and then from the checkpoint's *cut*, which lists those in the WAL. A
//! crash can leave a message in both, and then the backlog file wins.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset};

use super::cut::{CutRun, WalPosition};
use super::evacuate::run_of;
use super::index::FileId;
use super::runs::{FileSlot, Location, Run};
use super::{PayloadCut, PayloadError, PayloadStore};

/// Each lane's retention head, its lowest retained offset. Below it, only pinned messages are live.
type Heads = HashMap<LaneId, Offset>;

impl PayloadStore {
    /// Rebuilds the index from the backlog files and a checkpoint's cut, heads and pins. Call it once, before
    /// replaying the log after that checkpoint.
    ///
    /// Lanes that are not in `heads` count as deleted. The cost is proportional to the number of backlog
    /// blocks. Errors: a file is corrupt or cannot be read.
    pub fn restore(
        &self,
        cut: &PayloadCut,
        heads: impl Iterator<Item = (LaneId, Offset)>,
        pins: impl Iterator<Item = (LaneId, Offset)>,
    ) -> Result<(), PayloadError> {
        let mut maintenance = self.maintenance();
        let heads: Heads = heads.collect();
        let pins: Vec<(LaneId, Offset)> = pins.filter(|(lane, _)| heads.contains_key(lane)).collect();
        let rows = &*self.shared.rows;
        let emptied = rows.remove_prefix(&self.shared.partition.0.to_be_bytes());
        self.shared
            .rows_generation
            .store(rows.generation(), Ordering::Release);
        let restored = emptied
            .map_err(PayloadError::from)
            .and_then(|()| self.restore_runs(true, cut, &heads, &pins));
        match restored {
            Err(error @ PayloadError::Rows(_)) => {
                // The disk may be full. Keep all runs in memory for now, so that the node can start.
                tracing::warn!(partition = %self.shared.partition, %error, "all payload locations are kept in memory");
                self.rows_failed(&mut maintenance, &error);
                self.restore_runs(false, cut, &heads, &pins)?;
            }
            other => other?,
        }
        maintenance.restored = true;
        Ok(())
    }

    /// Rebuilds the index from scratch. With `use_rows`, the oldest files may spill to the row store.
    fn restore_runs(
        &self,
        use_rows: bool,
        cut: &PayloadCut,
        heads: &Heads,
        pins: &[(LaneId, Offset)],
    ) -> Result<(), PayloadError> {
        let files: BTreeSet<(u64, FileSlot)> = {
            let mut index = self.index();
            let old = std::mem::take(&mut *index);
            for (_, file) in old.files().filter(|(_, file)| file.id.backlog_number().is_some()) {
                index.register(file.id, file.bytes);
            }
            for (lane, offset) in pins {
                index.pinned(*lane, *offset);
            }
            index
                .files()
                .filter_map(|(slot, file)| Some((file.id.backlog_number()?, slot)))
                .collect()
        };
        let in_memory_from = self.first_file_in_memory(&files)?;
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
                if let Some(&head) = heads.get(&run.lane) {
                    self.restore_from_log(run, head)?;
                }
            }
            Ok(())
        })?;
        let mut index = self.index();
        index.log_end = index.log_end.max(cut.end);
        Ok(())
    }

    /// The lowest file number such that the runs of all files from it on fit in memory.
    fn first_file_in_memory(&self, files: &BTreeSet<(u64, FileSlot)>) -> Result<u64, PayloadError> {
        let mut runs = 0;
        let runs_max = u64::try_from(self.shared.options.runs_in_memory_max).unwrap_or(u64::MAX);
        for (number, _) in files.iter().rev() {
            runs += self.open_file(*number)?.blocks;
            if runs > runs_max {
                return Ok(number + 1);
            }
        }
        Ok(0)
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
                self.add_rows(number, slot, &entries, |_, lane| heads.get(&lane).copied())?;
                continue;
            }
            let mut index = self.index();
            for entry in &entries {
                if let Some(&head) = heads.get(&entry.lane) {
                    index.add_recovered(entry.lane, run_of(entry, slot), head);
                }
            }
        }
        Ok(())
    }

    /// Adds a run from the checkpoint's cut, except for the messages that a backlog file also holds.
    fn restore_from_log(&self, cut: &CutRun, head: Offset) -> Result<(), PayloadError> {
        let file = self.index().register(FileId::Segment(cut.segment), 0);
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
