//! The leader's two scans over the lanes of lane queues. One proposes the trims that retention calls for
//! (`retention.rs`). The other makes idle lanes dormant, and *reclaims* (deletes) empty ones.
//!
//! A round starts once a second and takes short steps, between which the partition serves requests.

use std::time::Duration;

use laneway_core::command::{Command, ReclaimLanes};
use laneway_core::partition::{LaneScan, Visit};
use laneway_core::time::WallTime;

use super::{PartitionMsg, Running};
use crate::driver::Msg;

/// Budget of one [`LaneScan::step`]: 2,000 lanes, or fewer if they have consumer groups.
pub(super) const STEP_BUDGET: usize = 20_000;
const STEP_PAUSE: Duration = Duration::from_millis(5);

/// A round ends after this many steps that propose nothing. The next one continues there.
const EMPTY_STEPS_MAX: u32 = 12;

/// A lane becomes dormant this long after its last push.
const IDLE_SECONDS: u64 = 60;

/// Above this many awake lanes it does so sooner, because a new group or a seek changes each of them.
const CROWDED_LANES: usize = 4_000;
const CROWDED_IDLE_SECONDS: u64 = 2;

/// An empty lane keeps its id and counters this long after its last push, unless room is short.
const EMPTY_SECONDS: u64 = 7 * 24 * 3600;

/// The time between two searches for idle lanes, while there is room.
const SEARCH_SECONDS: u64 = 10;

/// Spreads a round's steps over its second, in a simulation that packs lanes constantly.
const EAGER_PAUSE: Duration = Duration::from_millis(80);

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// The scans in progress.
    retention: Option<LaneScan>,
    idle: Option<LaneScan>,
    next_search: WallTime,
    /// The most dormant lanes since the last round started.
    dormant_peak: usize,
    /// While it is above 0, a timer for the next step is set.
    empty_steps_left: u32,
}

impl Running {
    /// Starts a round early if many lanes have woken. Nothing limits the lanes that claims wake, and the
    /// regular rounds pause while maintenance writes a large file.
    pub(super) fn repack_woken_lanes(&mut self) {
        let dormant = self.machine.dormant_lanes();
        self.upkeep.dormant_peak = self.upkeep.dormant_peak.max(dormant);
        if self.upkeep.dormant_peak - dormant > CROWDED_LANES {
            self.start_upkeep();
        }
    }

    pub(super) fn start_upkeep(&mut self) {
        self.upkeep.dormant_peak = self.machine.dormant_lanes();
        if !self.driver.is_serving() {
            return;
        }
        self.upkeep.retention.get_or_insert_with(|| LaneScan::new(None));
        let now = self.now().wall;
        if now >= self.upkeep.next_search || self.needs_room() || self.idle_seconds() < IDLE_SECONDS {
            self.upkeep.next_search = now.plus_seconds(SEARCH_SECONDS);
            self.upkeep.idle.get_or_insert_with(idle_scan);
        }
        if std::mem::replace(&mut self.upkeep.empty_steps_left, EMPTY_STEPS_MAX) == 0 {
            self.step_upkeep();
        }
        self.expire_dedup_rows();
    }

    pub(super) fn step_upkeep(&mut self) {
        if self.driver.is_serving() && !self.driver.has_internal_queued() {
            if let Some(mut scan) = self.upkeep.retention {
                self.propose_trims(&mut scan);
                self.upkeep.retention = (!scan.is_done()).then_some(scan);
            }
            if let Some(mut scan) = self.upkeep.idle.or_else(|| self.packs_eagerly().then(idle_scan)) {
                self.propose_for_idle(&mut scan);
                self.upkeep.idle = (!scan.is_done()).then_some(scan);
            }
            self.upkeep.empty_steps_left -= u32::from(!self.driver.has_internal_queued());
        }
        let has_more = self.upkeep.retention.is_some() || self.upkeep.idle.is_some() || self.packs_eagerly();
        if has_more && self.driver.is_serving() && self.upkeep.empty_steps_left > 0 {
            let pause = if self.packs_eagerly() {
                EAGER_PAUSE
            } else {
                STEP_PAUSE
            };
            self.driver
                .myself()
                .send_after(pause, || Msg::Custom(PartitionMsg::Upkeep));
        } else {
            self.upkeep.empty_steps_left = 0;
        }
    }

    fn propose_for_idle(&mut self, scan: &mut LaneScan) {
        let (machine, now) = (&self.machine, self.now().wall);
        let (idle_seconds, empty_seconds) = (self.idle_seconds(), self.empty_seconds());
        let (mut idle, mut empty) = (Vec::new(), Vec::new());
        scan.step(machine, STEP_BUDGET, |lane, view| {
            let is_older = |seconds| seconds == 0 || view.newest.plus_seconds(seconds) <= now;
            let is_worth_it = || self.packs_eagerly() || machine.is_worth_packing(view.queue, lane.slot());
            if view.head == view.tail && is_older(empty_seconds) && machine.is_reclaimable(lane) {
                empty.push(lane);
            } else if is_older(idle_seconds) && is_worth_it() && machine.can_pack(lane) {
                idle.push(lane);
            }
            Visit::Next
        });
        if !idle.is_empty() {
            self.propose_internal(Command::MakeLanesDormant(idle));
        }
        if !empty.is_empty() {
            self.propose_internal(Command::ReclaimLanes(ReclaimLanes { lanes: empty }));
        }
    }

    fn idle_seconds(&self) -> u64 {
        if self.driver.fullness().is_short() || self.packs_eagerly() {
            0
        } else if self.machine.awake_lanes() > CROWDED_LANES {
            CROWDED_IDLE_SECONDS
        } else {
            IDLE_SECONDS
        }
    }

    pub(super) fn empty_seconds(&self) -> u64 {
        if self.needs_room() { 0 } else { EMPTY_SECONDS }
    }

    fn needs_room(&self) -> bool {
        self.machine.is_near_lane_limit() || self.driver.fullness().is_short()
    }

    fn packs_eagerly(&self) -> bool {
        self.context
            .settings
            .pipeline_faults
            .as_ref()
            .is_some_and(|faults| faults.packs_lanes_eagerly())
    }
}

fn idle_scan() -> LaneScan {
    LaneScan::new(None).for_awake_or_empty()
}
