//! Runs a read over many lanes, such as a listing, without blocking the partition. Each step is one message
//! to the actor, so it handles other requests in between.

use laneway_core::ids::{LaneId, QueueId};
use laneway_core::partition::{LaneScan, LaneView, Visit};

use super::{PartitionHandle, Running};
use crate::error::RequestError;
use crate::position::At;

/// Budget of one [`LaneScan::step`]: 1,000 lanes, or fewer if they have consumer groups.
const STEP_BUDGET: usize = 10_000;

/// Collects the result of a scan. Its methods run in the actor and must not block.
pub trait LaneVisitor: Send + 'static {
    /// Reads one lane.
    fn visit(&mut self, running: &Running, lane: LaneId, view: LaneView<'_>) -> Visit;

    /// Runs at the end of the last step.
    fn finish(&mut self, _running: &Running) {}
}

impl Running {
    /// The stored bytes of some lanes of a lane queue from `first` on, and where to continue. `with_pins`
    /// adds the dead letters that retention has passed.
    pub fn lane_bytes_from(&self, queue: QueueId, first: LaneId, with_pins: bool) -> (u64, Option<LaneId>) {
        self.lane_sizes.lock().step(&self.machine, queue, first, |lane| {
            if with_pins {
                self.payloads().retained_and_pinned_bytes(lane)
            } else {
                self.payloads().retained_bytes(lane)
            }
        })
    }
}

impl PartitionHandle {
    /// Runs a scan to its end. Each lane is read as of its own step, and the position is that of the last
    /// step. Call [`Self::read_index`] first to see all committed writes. Cancel safe.
    pub async fn scan_lanes<V: LaneVisitor>(
        &self,
        mut scan: LaneScan,
        mut visitor: V,
    ) -> Result<At<V>, RequestError> {
        loop {
            let stepped = self.scan_step(&mut scan, visitor).await?;
            if scan.is_done() {
                return Ok(stepped);
            }
            visitor = stepped.answer;
            // This task and the actor wake each other, which would delay the worker's sockets and timers.
            tokio::task::yield_now().await;
        }
    }

    /// One step of [`Self::scan_lanes`], for callers that have blocking work to do between steps.
    pub async fn scan_step<V: LaneVisitor>(
        &self,
        scan: &mut LaneScan,
        mut visitor: V,
    ) -> Result<At<V>, RequestError> {
        let mut moved = *scan;
        let step = move |running: &Running| {
            moved.step(&running.machine, STEP_BUDGET, |lane, view| {
                visitor.visit(running, lane, view)
            });
            if moved.is_done() {
                visitor.finish(running);
            }
            (moved, visitor)
        };
        let stepped = self.look_at(step).await?;
        *scan = stepped.answer.0;
        Ok(stepped.map(|(_, visitor)| visitor))
    }
}
