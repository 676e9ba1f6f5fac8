//! Updates the payload index when evacuation or compaction has copied messages, or runs spill to the row
//! store. A *run* locates consecutive messages of one lane. Each run, row and pin is *charged* to its file as
//! one reference, and a file without references is deleted. So new locations are charged first.

use laneway_core::ids::{LaneId, Offset};

use super::{Index, Pin, SpilledLane};
use crate::payload::runs::{FileSlot, Run};

impl Index {
    /// Replaces the runs of `[from, to)` that `old` selects with `new`, which must cover that range.
    pub(crate) fn relocate(
        &mut self,
        lane: LaneId,
        from: Offset,
        to: Offset,
        old: impl Fn(&Run) -> bool,
        new: &[Run],
    ) {
        self.change_count += 1;
        let Some(runs) = self.lanes.get_mut(&lane) else {
            return;
        };
        debug_assert!(
            new.is_sorted_by(|run, next| run.end() == next.first()),
            "the new runs leave no gap"
        );
        let before = runs.len();
        let replaced = runs.replace(from..to, old, new);
        self.runs = self.runs + runs.len() - before;
        for run in &replaced.added {
            self.charge(run.file, run.bytes);
        }
        for run in &replaced.removed {
            self.uncharge(run.file, run.bytes);
        }
    }

    /// Points a pin to a new location, unless the message was unpinned meanwhile.
    pub(crate) fn relocate_pin(&mut self, lane: LaneId, run: Run, bytes: u32) {
        self.change_count += 1;
        let Some(Some(pin)) = self.pins.get_mut(&(lane, run.first())) else {
            return;
        };
        assert_eq!(run.count, 1, "a pin locates one message");
        let old = std::mem::replace(pin, Pin { run, bytes });
        self.charge(run.file, bytes);
        self.uncharge(old.run.file, old.bytes);
    }

    /// Removes a run from memory once it has a row; the caller moves its charge. Returns `false` if the run
    /// has changed or is gone.
    pub(crate) fn spill(&mut self, lane: LaneId, run: &Run) -> bool {
        let Some(runs) = self.lanes.get_mut(&lane) else {
            return false;
        };
        if runs.find(run.first()) != Some(run) {
            return false;
        }
        let (_, was_last_run) = runs.take(run.first());
        if was_last_run {
            self.lanes.remove(&lane);
        }
        self.runs -= 1;
        self.change_count += 1;
        true
    }
}

/// Accounting for the runs in the row store.
impl Index {
    /// Adds a new row to its file's references and live bytes, and to its lane's totals.
    /// `head` is used only if the lane has no row yet.
    pub(crate) fn charge_row(&mut self, lane: LaneId, run: &Run, head: Offset) {
        self.charge(run.file, run.bytes);
        let spilled = self.spilled.entry(lane).or_insert_with(|| SpilledLane {
            head,
            ..SpilledLane::default()
        });
        spilled.runs += 1;
        spilled.bytes += u64::from(run.bytes);
        spilled.end = spilled.end.max(run.end());
    }

    /// Subtracts a removed row from its lane. The caller uncharges its file.
    pub(crate) fn uncount_row(&mut self, lane: LaneId, bytes: u32) {
        if let Some(spilled) = self.spilled.get_mut(&lane) {
            spilled.runs = spilled.runs.saturating_sub(1);
            spilled.bytes = spilled.bytes.saturating_sub(u64::from(bytes));
        }
        self.forget_if_no_rows(lane);
    }

    pub(crate) fn forget_if_no_rows(&mut self, lane: LaneId) {
        if self.spilled.get(&lane).is_some_and(|spilled| spilled.runs == 0) {
            self.spilled.remove(&lane);
            self.lanes_to_trim.remove(&lane);
        }
    }

    /// Removes the charges of all rows before a rebuild. The lanes' heads stay, because it needs them.
    pub(crate) fn forget_rows(&mut self) {
        self.change_count += 1;
        for spilled in self.spilled.values_mut() {
            spilled.runs = 0;
            spilled.bytes = 0;
        }
        let mut freed = 0;
        for file in self.files.iter_mut().flatten().filter(|file| file.spilled) {
            freed += file.live;
            file.live = 0;
            file.refs = 0;
        }
        self.live_bytes -= freed;
        // Runs and pins in memory may also refer to the spilled files, so count them again.
        let is_spilled = |(file, _): &(FileSlot, u32)| self.file(*file).spilled;
        let kept: Vec<_> = self.runs_and_pins().filter(is_spilled).collect();
        for (file, bytes) in kept {
            self.charge(file, bytes);
        }
    }
}
