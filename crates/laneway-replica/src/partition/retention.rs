//! What retention asks of the log: which messages are too old, by the leader's clock; and that time passes in it.

use laneway_core::command::{Command, Trim};
use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupBound;

use super::running::Running;

/// Lanes looked at in one pass; the next pass goes on after them.
const LANES_PER_PASS_MAX: usize = 20_000;

/// Lanes in one command.
const LANES_PER_TRIM_MAX: usize = 1_000;

/// One pass over the lanes of queues with retention.
struct Pass {
    /// Lanes that it may still look at.
    left: usize,
    trims: Vec<Trim>,
}

impl Running {
    /// Proposes the trims that are due. Cheap: looks only at locations in memory, at a bounded number of lanes.
    pub(super) fn retain(&mut self) {
        if self.office.is_none() || self.has_own_queued() {
            return;
        }
        if self.stores.dedup.full() == Some(DedupBound::Bytes) {
            // Rows expire by the log's time, with a checkpoint: both stand still while pushes are refused.
            self.propose_own(Command::Tick);
        }
        let mut pass = Pass {
            left: LANES_PER_PASS_MAX,
            trims: Vec::new(),
        };
        let (from, first) = self.retention_from;
        let queues = self.machine.queue_ids().filter(|queue| *queue >= from);
        let stopped = queues.into_iter().find_map(|queue| {
            let first = if queue == from { first } else { LaneId(0) };
            let lane = self.look_at_queue(queue, first, &mut pass)?;
            Some((queue, lane))
        });
        self.retention_from = stopped.unwrap_or((QueueId(0), LaneId(0)));
        for trim in pass.trims {
            self.propose_own(Command::Trim(trim));
        }
    }

    /// Looks at the lanes of a queue from `first` on; gives the one to go on with, when the pass has no room for it.
    fn look_at_queue(&self, queue: QueueId, first: LaneId, pass: &mut Pass) -> Option<LaneId> {
        let row = self.machine.queue(queue)?;
        if !row.settings.retention_enabled {
            return None;
        }
        let (any, done) = (
            row.settings.retention_seconds,
            row.settings.completed_retention_seconds,
        );
        let groups: Vec<&str> = self
            .machine
            .groups_of(queue)
            .map(|group| group.name.as_str())
            .collect();
        let mut of_age = Vec::new();
        let mut completed = Vec::new();
        let mut next = None;
        for (lane, view) in self.machine.lanes_from(queue, first) {
            if pass.left == 0 {
                next = Some(lane);
                break;
            }
            pass.left -= 1;
            if view.head == view.tail {
                continue;
            }
            if let Some(head) = self.older_than(lane, any).filter(|head| *head > view.head) {
                of_age.push((lane, head));
            } else if let Some(head) = self.older_than(lane, done)
                && self.completed_up_to(lane, &groups).min(head) > view.head
            {
                completed.push((lane, head));
            }
        }
        push_trims(&mut pass.trims, queue, false, &of_age);
        push_trims(&mut pass.trims, queue, true, &completed);
        next
    }

    /// What every group has settled; nothing when there is no group.
    fn completed_up_to(&self, lane: LaneId, groups: &[&str]) -> Offset {
        let cursors = groups
            .iter()
            .filter_map(|group| self.machine.group(lane, group))
            .map(|group| group.cursor);
        cursors.min().unwrap_or_default()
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

fn push_trims(trims: &mut Vec<Trim>, queue: QueueId, completed_only: bool, lanes: &[(LaneId, Offset)]) {
    for lanes in lanes.chunks(LANES_PER_TRIM_MAX) {
        trims.push(Trim {
            queue,
            completed_only,
            lanes: lanes.to_vec(),
        });
    }
}
