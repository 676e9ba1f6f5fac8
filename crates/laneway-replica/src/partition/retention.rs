//! Enforces the retention of lane queues. About once a second the leader scans some lanes. It proposes
//! *trims*, which delete old messages by moving a lane's head, and *reclaims* (deletes) lanes that have long
//! been empty.

use std::collections::BTreeMap;

use laneway_core::command::{Command, ReclaimLanes, Trim};
use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupBound;

use super::running::Running;

/// Budget of one [`LaneScan::step`]: 25,000 lanes, or fewer if they have consumer groups.
const PASS_BUDGET: usize = 250_000;

const LANES_PER_COMMAND_MAX: usize = 1_000;

/// An empty lane keeps its id and counters this long after its last push, unless lanes are running out.
const LANE_IDLE_SECONDS: u64 = 7 * 24 * 3600;

/// What one pass over some lanes found.
#[derive(Default)]
struct Pass {
    /// New heads, by queue and [`Trim::completed_only`].
    trims: BTreeMap<(QueueId, bool), Vec<(LaneId, Offset)>>,
    reclaimable: Vec<LaneId>,
}

impl Running {
    /// Proposes the trims that are due. It visits a bounded number of lanes, and reads only memory.
    pub(super) fn retain(&mut self) {
        if !self.driver.is_serving() || self.driver.has_internal_queued() {
            return;
        }
        if self.stores.dedup.full() == Some(DedupBound::Bytes) {
            // Dedup rows expire only when new entries advance the time, and refused pushes make none.
            self.propose_internal(Command::Tick);
        }
        let (mut pass, mut scan) = (Pass::default(), self.retention_scan);
        scan.step(&self.machine, PASS_BUDGET, |lane, view| {
            self.check_lane(lane, view, &mut pass)
        });
        self.retention_scan = if scan.is_done() { LaneScan::new(None) } else { scan };
        for ((queue, completed_only), heads) in pass.trims {
            for lanes in heads.chunks(LANES_PER_COMMAND_MAX).map(Vec::from) {
                self.propose_internal(Command::Trim(Trim {
                    queue,
                    completed_only,
                    lanes,
                }));
            }
        }
        for lanes in pass.reclaimable.chunks(LANES_PER_COMMAND_MAX).map(Vec::from) {
            self.propose_internal(Command::ReclaimLanes(ReclaimLanes { lanes }));
        }
    }

    /// Whether the next passes will delete messages.
    #[doc(hidden)]
    pub fn has_trims_due(&self) -> bool {
        let mut pass = Pass::default();
        LaneScan::new(None).step(&self.machine, usize::MAX, |lane, view| {
            self.check_lane(lane, view, &mut pass)
        });
        !pass.trims.is_empty()
    }

    /// Adds the lane to `pass` if it is due to be trimmed or reclaimed.
    fn check_lane(&self, lane: LaneId, view: LaneView<'_>, pass: &mut Pass) -> Visit {
        let retains = self
            .machine
            .queue(view.queue)
            .is_some_and(|row| row.settings.retention_enabled);
        let needs_room = self.machine.is_near_lane_limit();
        // Such a queue has empty lanes only if its retention was on earlier.
        if !retains && !needs_room {
            return Visit::SkipQueue;
        }
        let is_candidate = if view.head == view.tail {
            self.machine.is_reclaimable(lane)
        } else if retains && let Some((head, completed_only)) = self.due_trim(lane, view) {
            pass.trims
                .entry((view.queue, completed_only))
                .or_default()
                .push((lane, head));
            head >= view.tail
        } else {
            false
        };
        if is_candidate && (needs_room || view.newest.plus_seconds(LANE_IDLE_SECONDS) <= self.now().wall) {
            pass.reclaimable.push(lane);
        }
        Visit::Next
    }

    /// The lane's new head, and whether it applies to completed messages only.
    fn due_trim(&self, lane: LaneId, view: LaneView<'_>) -> Option<(Offset, bool)> {
        let settings = &self.machine.queue(view.queue)?.settings;
        // The machine keeps what a parked lane needs. Proposing more would repeat the trim in every pass.
        let kept = self.machine.kept_from(lane).unwrap_or(view.tail);
        if kept <= view.head {
            return None;
        }
        let expired =
            |seconds| Some(self.older_than(lane, seconds)?.min(kept)).filter(|head| *head > view.head);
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

    fn older_than(&self, lane: LaneId, seconds: u64) -> Option<Offset> {
        if seconds == 0 {
            return None;
        }
        let before = self
            .now()
            .wall
            .0
            .saturating_sub(seconds.saturating_mul(1_000_000));
        self.stores.payloads.older_than(lane, WallTime(before))
    }
}
