//! Read-only queries of the payload index, for readers and maintenance. A *run* locates consecutive messages
//! of one lane, a *pin* locates one message that outlived its run, and an *extent* is either of them with its
//! file's id.

use laneway_core::ids::{LaneId, Offset};

use super::{Extent, Index, LaneRun, ScanCursor};
use crate::payload::runs::{LaneRuns, Run};

impl Index {
    pub(crate) fn lane(&self, lane: LaneId) -> Option<&LaneRuns> {
        self.lanes.get(&lane)
    }

    pub(crate) fn lanes(&self) -> usize {
        self.lanes.len()
    }

    /// The backlog files that may hold live messages. A spilled one counts always, because its references are
    /// unknown while its rows are rebuilt.
    pub(crate) fn backlog_files_in_use(&self) -> Vec<u64> {
        let live = self.files().filter(|(_, file)| file.refs > 0 || file.spilled);
        live.filter_map(|(_, file)| file.id.backlog_number()).collect()
    }

    /// The number and the references of each backlog file that has its runs in memory.
    pub(crate) fn files_in_memory(&self) -> impl Iterator<Item = (u64, u64)> {
        let files = self
            .files()
            .filter(|(_, file)| !file.spilled && file.cold.is_none() && file.refs > 0);
        files.filter_map(|(_, file)| Some((file.id.backlog_number()?, file.refs)))
    }

    /// The extent of a whole run.
    pub(crate) fn extent(&self, run: Run) -> Extent {
        Extent {
            run,
            file: self.file(run.file).id,
            part_bytes: u64::from(run.bytes),
        }
    }

    /// The extents of the runs and pins within `[from, to)`, in order, and the offset where the search
    /// stopped. Returns about `bytes_max` bytes and at most `extents_max` extents, but at least one if there
    /// is any.
    pub(crate) fn extents(
        &self,
        lane: LaneId,
        from: Offset,
        to: Offset,
        bytes_max: u64,
        extents_max: usize,
    ) -> (Vec<Extent>, Offset) {
        let mut extents: Vec<Extent> = Vec::new();
        let mut bytes = 0u64;
        let mut pins = self
            .pins_within(lane, from, to)
            .filter_map(|(_, pin)| pin)
            .peekable();
        let mut runs = self
            .lanes
            .get(&lane)
            .map(|runs| runs.from(from))
            .into_iter()
            .flatten()
            .peekable();
        loop {
            // Merge the two sorted sequences, taking whichever of the next pin and run starts first.
            let run = runs
                .peek()
                .and_then(|run| Some((run.clipped(from, to)?, run.bytes_within(from, to))));
            let pin = pins.peek().map(|pin| (pin.run, u64::from(pin.bytes)));
            let (next, next_bytes) = match (pin, run) {
                (Some(pin), Some(run)) if run.0.first() < pin.0.first() => run,
                (Some(pin), _) => pin,
                (None, Some(run)) => run,
                (None, None) => return (extents, to),
            };
            if !extents.is_empty() && (bytes >= bytes_max || extents.len() >= extents_max) {
                return (extents, next.first());
            }
            if pins.next_if(|pin| pin.run == next).is_none() {
                runs.next();
            }
            bytes = bytes.saturating_add(next_bytes);
            extents.push(Extent {
                part_bytes: next_bytes,
                ..self.extent(next)
            });
        }
    }

    /// The first offset from `from` on that has no location in memory. The search stops once it reaches `to`.
    pub(crate) fn located_until(&self, lane: LaneId, from: Offset, to: Offset) -> Offset {
        let mut at = from;
        while at < to && matches!(self.pin(lane, at), Some(Some(_))) {
            at = at.plus(1);
        }
        for run in self.lane(lane).map(|runs| runs.from(at)).into_iter().flatten() {
            if run.first() > at || at >= to {
                break;
            }
            at = run.end();
        }
        at
    }

    /// Whether an extent from an earlier lookup still has the same location.
    pub(crate) fn is_unmoved(&self, lane: LaneId, extent: &Extent) -> bool {
        let offset = extent.run.first();
        let now = match self.pin(lane, offset) {
            Some(Some(pin)) => Some(pin.run),
            _ => self.lanes.get(&lane).and_then(|runs| runs.find(offset)).copied(),
        };
        now.is_some_and(|run| {
            run.at == extent.run.at && run.bytes == extent.run.bytes && self.file(run.file).id == extent.file
        })
    }

    /// Visits about `runs_max` runs from `cursor` on, and adds the `wanted` ones to `out`. Pins are not
    /// included. Returns where to resume, or `None` at the end.
    pub(crate) fn scan(
        &self,
        cursor: ScanCursor,
        runs_max: usize,
        wanted: impl Fn(&Run) -> bool,
        out: &mut Vec<LaneRun>,
    ) -> Option<ScanCursor> {
        let mut seen = 0;
        for (&lane, runs) in self.lanes.range(cursor.lane..) {
            let offset = if lane == cursor.lane {
                cursor.offset
            } else {
                Offset(0)
            };
            seen += 1;
            for run in runs.from(offset) {
                if seen >= runs_max {
                    return Some(ScanCursor {
                        lane,
                        offset: run.first(),
                    });
                }
                seen += 1;
                if wanted(run) {
                    out.push(LaneRun { lane, run: *run });
                }
            }
        }
        None
    }

    /// The `wanted` pins among those that have their own location.
    pub(crate) fn pins_in(&self, wanted: impl Fn(&Run) -> bool) -> Vec<LaneRun> {
        self.pins
            .iter()
            .filter_map(|(&(lane, _), pin)| pin.as_ref().map(|pin| LaneRun { lane, run: pin.run }))
            .filter(|found| wanted(&found.run))
            .collect()
    }
}
