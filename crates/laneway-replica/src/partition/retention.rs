//! Enforces the retention of lane queues, in the steps of `upkeep.rs`. The leader proposes *trims*, which
//! delete old messages by moving a lane's head.

use std::collections::BTreeMap;

use laneway_core::command::{Command, ReclaimLanes, Trim};
use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupBound;

use super::running::Running;
use super::upkeep::STEP_BUDGET;

/// New heads, by queue and [`Trim::completed_only`].
type Trims = BTreeMap<(QueueId, bool), Vec<(LaneId, Offset)>>;

impl Running {
    /// Dedup rows expire only when new entries advance the time, and refused pushes make none.
    pub(super) fn expire_dedup_rows(&mut self) {
        if !self.driver.has_internal_queued() && self.stores.dedup.full() == Some(DedupBound::Bytes) {
            self.propose_internal(Command::Tick);
        }
    }

    /// Takes one step of `scan`. It also reclaims the long-idle lanes that its trims leave empty.
    pub(super) fn propose_trims(&mut self, scan: &mut LaneScan) {
        let (now, empty_seconds) = (self.now().wall, self.empty_seconds());
        let mut emptied = Vec::new();
        for ((queue, completed_only), lanes) in self.due_trims(scan) {
            emptied.extend(lanes.iter().filter_map(|&(lane, head)| {
                let view = self.machine.lane(lane)?;
                (head >= view.tail && view.newest.plus_seconds(empty_seconds) <= now).then_some(lane)
            }));
            self.propose_internal(Command::Trim(Trim {
                queue,
                completed_only,
                lanes,
            }));
        }
        if !emptied.is_empty() {
            self.propose_internal(Command::ReclaimLanes(ReclaimLanes { lanes: emptied }));
        }
    }

    /// Whether the next passes will delete messages.
    pub fn has_trims_due(&self) -> bool {
        let mut scan = LaneScan::new(None);
        while !scan.is_done() {
            if !self.due_trims(&mut scan).is_empty() {
                return true;
            }
        }
        false
    }

    fn due_trims(&self, scan: &mut LaneScan) -> Trims {
        let (mut trims, now) = (Trims::new(), self.now().wall);
        scan.step(&self.machine, STEP_BUDGET, |lane, view| {
            if !self
                .machine
                .queue(view.queue)
                .is_some_and(|row| row.settings.retention_enabled)
            {
                return Visit::SkipQueue;
            }
            if let Some((head, completed_only)) = self.due_trim(lane, view, now) {
                trims
                    .entry((view.queue, completed_only))
                    .or_default()
                    .push((lane, head));
            }
            Visit::Next
        });
        trims
    }

    /// The lane's new head, and whether it applies to completed messages only.
    fn due_trim(&self, lane: LaneId, view: LaneView<'_>, now: WallTime) -> Option<(Offset, bool)> {
        let settings = &self.machine.queue(view.queue)?.settings;
        // The machine keeps what a parked lane needs. Proposing more would repeat the trim in every pass.
        let kept = self.machine.kept_from(lane).unwrap_or(view.tail);
        if kept <= view.head {
            return None;
        }
        let expired = |seconds| {
            Some(self.older_than(lane, view, now, seconds)?.min(kept)).filter(|head| *head > view.head)
        };
        if let Some(head) = expired(settings.retention_seconds) {
            return Some((head, false));
        }
        let head = expired(settings.completed_retention_seconds)?;
        let completed = self
            .machine
            .groups_on(lane)
            .map(|(_, group)| group.cursor)
            .min()?;
        (completed > view.head).then_some((head, true))
    }

    fn older_than(&self, lane: LaneId, view: LaneView<'_>, now: WallTime, seconds: u64) -> Option<Offset> {
        if seconds == 0 {
            return None;
        }
        let before = WallTime(now.0.saturating_sub(seconds.saturating_mul(1_000_000)));
        // The payload store may have to read the disk, so it is asked last.
        if view.newest < before {
            Some(view.tail)
        } else if view.head.plus(1) == view.tail {
            None
        } else {
            self.stores.payloads.older_than(lane, before)
        }
    }
}
