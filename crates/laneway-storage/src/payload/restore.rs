//! What of the files is alive, after a start.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset};

use super::cut::{CutRun, WalPosition};
use super::evacuate::run_of;
use super::index::PlaceKind;
use super::runs::{PlaceSlot, Run, Stored};
use super::{PayloadCut, PayloadError, PayloadStore};

/// The heads of all lanes.
type Heads = HashMap<LaneId, Offset>;

impl PayloadStore {
    /// Finds out what is alive, from the newest checkpoint: its cut, and the heads and pins of its machine. To be called
    /// once, before the log behind the checkpoint is replayed.
    ///
    /// Lanes that `heads` does not name are dead. Takes time in proportion to the backlog's blocks.
    /// Errors: a file failed or is damaged.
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
                // Say, the disk is full: memory must do for now, or the node could not start.
                tracing::warn!(partition = %self.shared.partition, %error, "all payload locations are kept in memory");
                self.rows_failed(&mut maintenance, &error);
                self.restore_runs(false, cut, &heads, &pins)?;
            }
            other => other?,
        }
        maintenance.restored = true;
        Ok(())
    }

    /// Fills the index anew, with the runs of the oldest files in the row store if it may be used.
    fn restore_runs(
        &self,
        use_rows: bool,
        cut: &PayloadCut,
        heads: &Heads,
        pins: &[(LaneId, Offset)],
    ) -> Result<(), PayloadError> {
        let files: BTreeSet<(u64, PlaceSlot)> = {
            let mut index = self.index();
            let old = std::mem::take(&mut *index);
            for (_, place) in old.places().filter(|(_, place)| place.kind.file().is_some()) {
                index.slot_of(place.kind, place.bytes);
            }
            for (lane, offset) in pins {
                index.pinned(*lane, *offset);
            }
            index
                .places()
                .filter_map(|(slot, place)| Some((place.kind.file()?, slot)))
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

    /// The newest files whose runs fit into memory stay there.
    fn first_file_in_memory(&self, files: &BTreeSet<(u64, PlaceSlot)>) -> Result<u64, PayloadError> {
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
        slot: PlaceSlot,
        to_rows: bool,
        heads: &Heads,
    ) -> Result<(), PayloadError> {
        let file = self.open_file(number)?;
        self.index().place_mut(slot).spilled = to_rows;
        let mut sections = file.index();
        while let Some(entries) = sections.next_section()? {
            if to_rows {
                self.add_rows(number, slot, &entries, |_, lane| heads.get(&lane).copied())?;
                continue;
            }
            let mut index = self.index();
            for entry in &entries {
                if let Some(&head) = heads.get(&entry.lane) {
                    index.adopt(entry.lane, run_of(entry, slot), head);
                }
            }
        }
        Ok(())
    }

    /// Adds a run that is in the log, except for what a file holds too.
    fn restore_from_log(&self, cut: &CutRun, head: Offset) -> Result<(), PayloadError> {
        let place = self.index().slot_of(PlaceKind::Segment(cut.segment), 0);
        let stored = Stored {
            place,
            at: cut.at,
            bytes: cut.bytes,
        };
        let run = Run::new(cut.first, cut.skip, cut.count, cut.wall, stored);
        let parts = self.parts_without_rows(cut.lane, run)?;
        let mut index = self.index();
        index.keep_pinned(cut.lane, &run, head);
        for part in parts {
            index.adopt(cut.lane, part, head);
        }
        // This forgets the segment if nothing in it is alive.
        index.let_go(place);
        Ok(())
    }
}
