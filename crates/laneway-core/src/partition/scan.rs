//! Walking lanes in bounded steps, so that commands can be applied in between.

use super::{LaneView, PartitionMachine};
use crate::ids::{LaneId, QueueId};
use crate::lane_pack::LanePack;

/// Finding a lane takes tree lookups, while its groups lie in one array.
const LANE_COST: usize = 10;

/// The position of a walk over lanes, ordered by queue id and lane id.
///
/// A lane that exists during the whole walk is visited exactly once, and any other lane at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneScan {
    next: Option<(QueueId, LaneId)>,
    last_queue: QueueId,
    packs: LanePacks,
}

/// The packs of dormant lanes that a scan visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LanePacks {
    All,
    WithUnsettled,
    WithEmpty,
}

/// How a scan continues after a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visit {
    /// With the next lane.
    Next,
    /// With the next queue.
    SkipQueue,
    /// Not at all.
    Stop,
}

impl LaneScan {
    /// The lanes of one queue, or of all queues.
    pub fn new(queue: Option<QueueId>) -> Self {
        Self {
            next: Some((queue.unwrap_or(QueueId(0)), LaneId(0))),
            last_queue: queue.unwrap_or(QueueId(u64::MAX)),
            packs: LanePacks::All,
        }
    }

    /// The lanes of one queue, from `first` on.
    pub fn starting_at(queue: QueueId, first: LaneId) -> Self {
        Self {
            next: Some((queue, first)),
            last_queue: queue,
            packs: LanePacks::All,
        }
    }

    /// Lets the scan skip dormant lanes that every group has settled.
    #[must_use]
    pub fn for_unsettled(self) -> Self {
        Self {
            packs: LanePacks::WithUnsettled,
            ..self
        }
    }

    /// Lets the scan skip dormant lanes that have messages.
    #[must_use]
    pub fn for_awake_or_empty(self) -> Self {
        Self {
            packs: LanePacks::WithEmpty,
            ..self
        }
    }

    /// Whether no lane is left.
    pub fn is_done(&self) -> bool {
        self.next.is_none()
    }

    /// Visits the next lanes until `budget`, which must not be 0, is spent. A lane costs 10, plus 1 per
    /// consumer group.
    pub fn step<'a>(
        &mut self,
        machine: &'a PartitionMachine,
        mut budget: usize,
        mut visit: impl FnMut(LaneId, LaneView<'a>) -> Visit,
    ) {
        let Some((first_queue, first_lane)) = self.next.take() else {
            return;
        };
        let packs = self.packs;
        let is_wanted = |pack: &LanePack| match packs {
            LanePacks::All => true,
            LanePacks::WithUnsettled => pack.may_have_unsettled(),
            LanePacks::WithEmpty => pack.may_have_empty(),
        };
        for (&queue, index) in machine.index.queues.range(first_queue..=self.last_queue) {
            let first = if queue == first_queue {
                first_lane
            } else {
                LaneId(0)
            };
            for (lane, view) in machine.merged_lanes(queue, first, is_wanted) {
                if budget == 0 {
                    self.next = Some((queue, lane));
                    return;
                }
                budget = budget.saturating_sub(LANE_COST + index.groups.len());
                match visit(lane, view) {
                    Visit::Next => {}
                    Visit::SkipQueue => break,
                    Visit::Stop => return,
                }
            }
        }
    }
}
