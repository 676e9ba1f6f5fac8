//! Writes *rows*, the payload locations that are kept in the row store to save memory, so that no two hold
//! the same message.
//!
//! Files can overlap: a snapshot includes messages that were stored after its checkpoint, and the receiver's
//! log stores them again. Each row is *charged* to its file as a reference. A row that overwrote another
//! would leak that reference, and the file would never be deleted.

use laneway_core::ids::{LaneId, Offset};

use super::Row;
use crate::backlog::BacklogEntry;
use crate::payload::evacuate::run_of;
use crate::payload::index::Index;
use crate::payload::runs::{FileSlot, Run};
use crate::payload::{PayloadError, PayloadStore};
use crate::rows::RowChange;

impl PayloadStore {
    /// Writes and charges the rows for the live parts of a file's blocks. `head_of` gives a lane's lowest
    /// retained offset, or `None` if the lane is deleted.
    pub(in crate::payload) fn add_rows(
        &self,
        number: u64,
        slot: FileSlot,
        entries: &[BacklogEntry],
        head_of: impl Fn(&Index, LaneId) -> Option<Offset>,
    ) -> Result<(), PayloadError> {
        let (mut live, mut heads) = (Vec::new(), Vec::new());
        {
            let mut index = self.index();
            for entry in entries {
                let Some(head) = head_of(&index, entry.lane) else {
                    continue;
                };
                let run = run_of(entry, slot);
                index.locate_pins(entry.lane, &run, head);
                if let Some(run) = run.clipped(head, run.end()) {
                    live.push((entry.lane, run));
                    heads.push((entry.lane, head));
                }
            }
        }
        let written = self.write_new_rows(&live, number)?;
        let mut index = self.index();
        for ((lane, head), parts) in heads.into_iter().zip(written) {
            for part in &parts {
                index.charge_row(lane, part, head);
            }
        }
        Ok(())
    }

    /// Writes rows for the parts of `runs` that have none, and returns those parts. `runs` must be sorted.
    pub(super) fn write_new_rows(
        &self,
        runs: &[(LaneId, Run)],
        number: u64,
    ) -> Result<Vec<Vec<Run>>, PayloadError> {
        let mut changes: Vec<RowChange> = Vec::new();
        let mut written = Vec::with_capacity(runs.len());
        // A file of an earlier release can hold a pinned message twice.
        let mut done = (LaneId(0), Offset(0));
        for &(lane, run) in runs {
            let from = if done.0 == lane { done.1 } else { Offset(0) };
            done = (lane, from.max(run.end()));
            let parts = match run.clipped(from, run.end()) {
                Some(run) => self.parts_without_rows(lane, run)?,
                None => Vec::new(),
            };
            changes.extend(parts.iter().map(|part| self.row_change(lane, part, number)));
            written.push(parts);
        }
        self.shared.rows.put_batch(&changes)?;
        Ok(written)
    }

    /// The parts of a run that no row holds. The caller holds the maintenance lock.
    pub(in crate::payload) fn parts_without_rows(
        &self,
        lane: LaneId,
        run: Run,
    ) -> Result<Vec<Run>, PayloadError> {
        let rows_end = self.index().spilled.get(&lane).map(|spilled| spilled.end);
        if rows_end.is_none_or(|end| end <= run.first()) {
            return Ok(vec![run]);
        }
        let (rows, key) = (&*self.shared.rows, |offset| self.row_key(lane, offset));
        let before = rows.last_at_or_before(&key(Offset(0)), &key(run.first()))?;
        let within = rows.range(&key(run.first().plus(1)), &key(run.end()), usize::MAX)?;
        let (mut parts, mut at) = (Vec::new(), run.first());
        for (key, value) in before.into_iter().chain(within) {
            let row =
                Row::decode(&key, &value).map_err(|_| PayloadError::RowsMissing { lane, offset: at })?;
            parts.extend(run.clipped(at, row.run.first()));
            at = at.max(row.run.end());
        }
        parts.extend(run.clipped(at, run.end()));
        Ok(parts)
    }
}
