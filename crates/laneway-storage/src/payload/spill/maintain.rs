//! Maintains the payload locations in the row store. A *run* locates consecutive messages of one lane, and
//! *spilling* a backlog file moves its runs from memory to *rows*. This file spills, removes the rows below a
//! lane's *head* (its lowest retained offset), rebuilds all rows after a failure, and compacts spilled files.
//!
//! It runs under the maintenance lock, but unlocks the index for I/O, so heads can move between its steps.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset};

use super::{ROWS_PER_READ, Row};
use crate::backlog::BacklogEntry;
use crate::failpoint;
use crate::payload::evacuate::{NewFile, run_of};
use crate::payload::index::{FileId, SpilledLane};
use crate::payload::runs::{FileSlot, Location, Run};
use crate::payload::{Maintenance, PayloadError, PayloadStore};
use crate::rows::RowChange;
use crate::sealed;

/// Matches no generation of the row store, so that readers reject the rows while they are incomplete.
const REBUILDING: u64 = u64::MAX;

impl PayloadStore {
    /// Makes the next [`Self::maintain_rows`] rebuild all rows.
    pub(in crate::payload) fn rows_failed(&self, maintenance: &mut Maintenance, error: &PayloadError) {
        maintenance.rows.failed = true;
        if let PayloadError::Rows(_) = error {
            maintenance.rows.error_generation = Some(self.shared.rows.generation());
        }
    }

    /// Updates the index files, rebuilds the rows if they were lost, removes dead rows, and spills the runs
    /// that exceed the memory limit. A failure loses nothing, and the next call retries.
    pub(in crate::payload) fn maintain_rows(&self, maintenance: &mut Maintenance) {
        self.maintain_index_files(&mut maintenance.cold);
        let rows = &*self.shared.rows;
        let lost = rows.generation() != self.rows_generation() && !self.index().spilled.is_empty();
        let failed_before = maintenance.rows.failed;
        let result = if lost || failed_before {
            self.rebuild_rows(maintenance)
        } else {
            self.shared
                .rows_generation
                .store(rows.generation(), Ordering::Release);
            Ok(())
        };
        let result = result
            .and_then(|()| self.remove_dead_rows())
            .and_then(|()| self.spill_excess(maintenance));
        match &result {
            Ok(()) => maintenance.rows.failed = false,
            Err(error) => self.rows_failed(maintenance, error),
        }
        let partition = self.shared.partition;
        match result {
            Ok(()) if lost || failed_before => {
                tracing::warn!(%partition, "payload locations in the row store were lost and are rebuilt");
            }
            Ok(()) => {}
            // Every call retries, and the disk may stay full for long, so warn only once.
            Err(error) if failed_before => tracing::debug!(%partition, %error, "the row store fails still"),
            Err(error) => tracing::warn!(%partition, %error, "the row store failed"),
        }
    }

    /// Removes rows that lie below their lane's head.
    fn remove_dead_rows(&self) -> Result<(), PayloadError> {
        loop {
            let Some(lane) = self.index().lanes_to_trim.first().copied() else {
                return Ok(());
            };
            let Some(head) = self.index().spilled.get(&lane).map(|spilled| spilled.head) else {
                self.index().lanes_to_trim.remove(&lane);
                continue;
            };
            let from = self.row_key(lane, Offset(0));
            let rows = self
                .shared
                .rows
                .range(&from, &self.row_key(lane, head), ROWS_PER_READ)?;
            let full = rows.len() == ROWS_PER_READ;
            let rows = self.decode_rows(lane, rows)?;
            let changes = self.trim_rows(lane, head, &rows);
            self.shared.rows.put_batch(&changes)?;
            let mut index = self.index();
            if !full
                && index
                    .spilled
                    .get(&lane)
                    .is_none_or(|spilled| spilled.head == head)
            {
                index.lanes_to_trim.remove(&lane);
            }
        }
    }

    /// Updates the index for rows that start below `head`. Returns the changes that delete or clip them.
    fn trim_rows(&self, lane: LaneId, head: Offset, rows: &[Row]) -> Vec<RowChange> {
        let mut index = self.index();
        index.change_count += 1;
        let mut changes = Vec::new();
        for row in rows {
            let Some(slot) = index.slot(FileId::Backlog(row.file)) else {
                changes.push((self.row_key(lane, row.run.first()), None));
                continue;
            };
            let location = Location {
                file: slot,
                ..row.run.location()
            };
            let run = Run::new(row.run.first(), 0, row.run.count, row.run.wall_last, location);
            index.locate_pins(lane, &run, head);
            changes.push((self.row_key(lane, run.first()), None));
            match run.clipped(head, run.end()) {
                Some(rest) => changes.push(self.row_change(lane, &rest, row.file)),
                None => {
                    index.uncharge(slot, run.bytes);
                    index.uncount_row(lane, run.bytes);
                }
            }
        }
        changes
    }

    /// Spills the oldest backlog files, or makes them cold, until the runs in memory are within the limit.
    fn spill_excess(&self, maintenance: &mut Maintenance) -> Result<(), PayloadError> {
        let runs_max = u64::try_from(self.shared.options.runs_in_memory_max).unwrap_or(u64::MAX);
        loop {
            let next = match maintenance.rows.unfinished {
                Some(number) => Some(number),
                None => {
                    let index = self.index();
                    let weight = if maintenance.cold.is_enabled {
                        index.backlog_weight()
                    } else {
                        index.files_in_memory().map(|(_, refs)| refs).sum()
                    };
                    if weight <= runs_max {
                        return Ok(());
                    }
                    let numbers: BTreeSet<u64> = index.files_in_memory().map(|(number, _)| number).collect();
                    drop(index);
                    // Without rows, a file stays in memory until an index file covers it.
                    let indexed = self.indexed_files();
                    let can_leave = |number: &u64| self.shared.options.may_spill || indexed.contains(number);
                    numbers.into_iter().find(can_leave)
                }
            };
            let Some(number) = next else { return Ok(()) };
            if maintenance.rows.unfinished.is_none() && self.make_cold(&maintenance.cold, number) {
                continue;
            }
            if !self.shared.options.may_spill {
                // A reader has just found its index file damaged.
                return Ok(());
            }
            maintenance.rows.unfinished = Some(number);
            self.spill_file(number)?;
            maintenance.rows.unfinished = None;
        }
    }

    fn spill_file(&self, number: u64) -> Result<(), PayloadError> {
        let slot = {
            let mut index = self.index();
            let Some(slot) = index.slot(FileId::Backlog(number)) else {
                return Ok(());
            };
            index.file_mut(slot).spilled = true;
            slot
        };
        let file = self.open_file(number)?;
        let mut sections = file.index();
        while let Some(entries) = sections.next_section()? {
            while self.spill_entries(slot, number, &entries)? {}
        }
        Ok(())
    }

    /// Spills the live runs of some blocks. Returns `true` if some changed meanwhile and need another pass.
    fn spill_entries(
        &self,
        slot: FileSlot,
        number: u64,
        entries: &[BacklogEntry],
    ) -> Result<bool, PayloadError> {
        let mut found = Vec::new();
        {
            let mut index = self.index();
            for entry in entries {
                let Some(runs) = index.lane(entry.lane) else {
                    continue;
                };
                let lowest = runs.first().first();
                let lowest = index
                    .cold
                    .heads
                    .get(entry.lane)
                    .map_or(lowest, |head| head.min(lowest));
                // Where files overlap, only parts of the block are in use.
                let within = runs.from(entry.first).take_while(|run| run.first() < entry.end());
                let own = within.filter(|run| run.file == slot && run.at == entry.at);
                for run in own.copied().collect::<Vec<_>>() {
                    found.push((entry.lane, run));
                    let new = SpilledLane {
                        head: lowest,
                        ..SpilledLane::default()
                    };
                    let spilled = index.spilled.entry(entry.lane).or_insert(new);
                    // The log can store messages that had died before a snapshot's files were written.
                    spilled.head = spilled.head.min(lowest);
                }
            }
        }
        let written = self.write_new_rows(&found, number)?;
        let (mut stale, mut has_changed) = (Vec::new(), false);
        {
            let mut index = self.index();
            for ((lane, run), parts) in found.iter().zip(written) {
                // If the head moved into the run meanwhile, its new rows are stale and must be deleted again.
                if index.spill(*lane, run) {
                    index.uncharge(slot, run.bytes);
                    for part in &parts {
                        index.charge_row(*lane, part, run.first());
                    }
                } else {
                    has_changed = true;
                    stale.extend(parts.iter().map(|part| (self.row_key(*lane, part.first()), None)));
                }
            }
            found.iter().for_each(|(lane, _)| index.forget_if_no_rows(*lane));
        }
        self.shared.rows.put_batch(&stale)?;
        Ok(has_changed)
    }

    /// Rebuilds the rows of all spilled files from the files' own indexes.
    fn rebuild_rows(&self, maintenance: &Maintenance) -> Result<(), PayloadError> {
        let rows = &*self.shared.rows;
        self.shared.rows_generation.store(REBUILDING, Ordering::Release);
        // Clearing drops the rows of every partition. So do it only if the store itself failed, and no other
        // partition has cleared it since.
        if maintenance.rows.error_generation == Some(rows.generation()) {
            rows.clear()?;
        }
        let generation = rows.generation();
        rows.remove_prefix(&self.shared.partition.0.to_be_bytes())?;
        let spilled: BTreeSet<(u64, FileSlot)> = {
            let mut index = self.index();
            index.forget_rows();
            let spilled = index.files().filter(|(_, file)| file.spilled);
            spilled
                .filter_map(|(slot, file)| Some((file.id.backlog_number()?, slot)))
                .collect()
        };
        for (number, slot) in spilled {
            let file = self.open_file(number)?;
            let mut sections = file.index();
            while let Some(entries) = sections.next_section()? {
                self.add_rows(number, slot, &entries, |index, lane| {
                    index.spilled.get(&lane).map(|spilled| spilled.head)
                })?;
            }
        }
        self.index().spilled.retain(|_, spilled| spilled.runs > 0);
        self.shared.rows_generation.store(generation, Ordering::Release);
        Ok(())
    }

    /// Compacts one spilled file. The new file is spilled too.
    pub(in crate::payload) fn rewrite_spilled(
        &self,
        maintenance: &mut Maintenance,
        slot: FileSlot,
        number: u64,
    ) -> Result<Option<NewFile>, PayloadError> {
        let file = self.open_file(number)?;
        let mut rows: Vec<(LaneId, Row)> = Vec::new();
        let mut sections = file.index();
        while let Some(entries) = sections.next_section()? {
            for entry in entries {
                let found = self.rows_within(entry.lane, entry.first, entry.end())?;
                let found = found.into_iter().filter(|row| row.file == number);
                rows.extend(found.map(|row| (entry.lane, row)));
            }
        }
        // Blocks of an earlier release can overlap within a file.
        rows.sort_by_key(|(lane, row)| (*lane, row.run.first()));
        rows.dedup_by_key(|(lane, row)| (*lane, row.run.first()));
        let is_source = |run: &Run| run.file == slot;
        let mut extents: Vec<_> = rows.iter().map(|(lane, row)| (*lane, row.extent())).collect();
        extents.extend(self.pinned_extents(is_source));
        let Some(new_file) = self.copy(maintenance, extents, &[number])? else {
            return Ok(None);
        };
        let new_slot = {
            let mut index = self.index();
            let new_slot = index.register(FileId::Backlog(new_file.number), new_file.size);
            index.file_mut(new_slot).spilled = true;
            new_slot
        };
        if let Err(error) = self.replace_rows(&rows, slot, &new_file, new_slot) {
            self.index().forget(new_slot);
            sealed::remove(&*self.shared.vfs, &self.path_of(new_file.number))?;
            failpoint::hit("backlog-moved-removed");
            return Err(error);
        }
        self.relocate_pins(&new_file.entries, new_slot, is_source);
        Ok(Some(new_file))
    }

    /// Replaces the old file's rows. The new rows are written first, so that readers always find a row.
    fn replace_rows(
        &self,
        old: &[(LaneId, Row)],
        old_slot: FileSlot,
        new_file: &NewFile,
        new_slot: FileSlot,
    ) -> Result<(), PayloadError> {
        // Pinned messages at the front of a block get no row.
        let live_part = |entry: &BacklogEntry| {
            let at = old.partition_point(|(lane, row)| (*lane, row.run.end()) <= (entry.lane, entry.first));
            let (lane, row) = old.get(at).filter(|(lane, _)| *lane == entry.lane)?;
            Some((
                *lane,
                run_of(entry, new_slot).clipped(row.run.first(), entry.end())?,
            ))
        };
        let live: Vec<(LaneId, Run)> = new_file.entries.iter().filter_map(live_part).collect();
        let changes: Vec<RowChange> = live
            .iter()
            .map(|(lane, run)| self.row_change(*lane, run, new_file.number))
            .collect();
        self.shared.rows.put_batch(&changes)?;
        let new: BTreeSet<(LaneId, Offset)> = live.iter().map(|(lane, run)| (*lane, run.first())).collect();
        let gone = old
            .iter()
            .filter(|(lane, row)| !new.contains(&(*lane, row.run.first())));
        let changes: Vec<RowChange> = gone
            .map(|(lane, row)| (self.row_key(*lane, row.run.first()), None))
            .collect();
        self.shared.rows.put_batch(&changes)?;
        let mut index = self.index();
        for (lane, run) in &live {
            index.charge_row(*lane, run, run.first());
        }
        for (lane, row) in old {
            index.uncharge(old_slot, row.run.bytes);
            index.uncount_row(*lane, row.run.bytes);
        }
        index.change_count += 1;
        Ok(())
    }
}
