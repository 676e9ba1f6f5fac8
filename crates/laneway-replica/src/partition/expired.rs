//! Counts the unsettled messages that a command of retention deletes, on the leader.

use std::sync::atomic::Ordering;

use laneway_core::command::Command;
use laneway_core::ids::{LaneId, Offset};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{MessageCommand, Operation};
use laneway_core::partition::LaneView;
use laneway_core::reply::Outcome;
use laneway_core::time::WallTime;

use super::Running;

impl Running {
    #[inline]
    pub(super) fn apply_counting_expired(&mut self, command: Command, now: WallTime) -> Outcome {
        match &command {
            Command::Trim(trim) if !trim.completed_only && self.driver.is_serving() => {
                let (queue, lanes) = (trim.queue, trim.lanes.clone());
                let before = self.unsettled_in(&lanes);
                let outcome = self.machine.apply(command);
                let deleted = before.saturating_sub(self.unsettled_in(&lanes));
                self.context.retention_notes.add_deleted(queue, deleted, now);
                outcome
            }
            &Command::Messages(MessageCommand::Queue {
                queue,
                operation: Operation::Expire(_) | Operation::Control(ControlOp::Retention(_)),
                ..
            }) if self.driver.is_serving() && self.machine.messages().retention_deletes(queue) => {
                let before = self.machine.messages().count_within_ttl(queue, now);
                let outcome = self.machine.apply(command);
                let deleted = before.saturating_sub(self.machine.messages().count_within_ttl(queue, now));
                self.handle.last_expired.store(deleted, Ordering::Release);
                outcome
            }
            _ => self.machine.apply(command),
        }
    }

    /// The lane's first message that some group has not settled. Without groups, none is settled.
    pub fn first_unsettled(&self, lane: LaneId, view: LaneView<'_>) -> Offset {
        let cursors = self.machine.groups_on(lane).map(|(_, group)| group.cursor);
        cursors.min().unwrap_or(view.head).max(view.head)
    }

    fn unsettled_in(&self, lanes: &[(LaneId, Offset)]) -> u64 {
        let count = |&(lane, _): &(LaneId, Offset)| {
            let view = self.machine.lane(lane)?;
            view.tail.0.checked_sub(self.first_unsettled(lane, view).0)
        };
        lanes.iter().filter_map(count).sum()
    }
}
