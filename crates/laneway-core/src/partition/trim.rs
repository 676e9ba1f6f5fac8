//! Retention: deleting messages from the head.

use super::PartitionMachine;
use crate::command::Trim;
use crate::ids::{LaneId, Offset};
use crate::reply::{Outcome, Reply, StoreChange};
use crate::rows::Lease;

impl PartitionMachine {
    /// Spares what a parked lane needs. The lane may have parked since the leader proposed this.
    pub(super) fn trim(&mut self, trim: &Trim) -> Outcome {
        let spare = |&(id, to): &(LaneId, Offset)| (id, self.kept_from(id).map_or(to, |kept| kept.min(to)));
        let lanes = trim.lanes.iter().map(spare).collect();
        self.delete_prefixes(&Trim { lanes, ..*trim })
    }

    pub(super) fn delete_prefixes(&mut self, trim: &Trim) -> Outcome {
        let mut outcome = Outcome::reply(Reply::Trimmed);
        let mut woken = Vec::new();
        for &(id, to) in &trim.lanes {
            woken.extend(self.wake(id).then_some(id));
            let Some(head) = self.trim_to(trim, id, to) else {
                continue;
            };
            let holds = self.holds(trim.queue);
            let wall = self.wall();
            let lane = self.lane_mut(id);
            lane.head = head;
            holds.prune(lane, wall);
            self.forget_addressees(id, head);
            outcome.changes.push(StoreChange::HeadMoved { lane: id, head });
            self.refresh_all(id, trim.queue, &mut outcome.effects);
        }
        // Otherwise a purge could wake lanes faster than the leader packs them.
        self.pack_lanes(&woken);
        outcome
    }

    /// The head that a trim leads to, if it moves.
    fn trim_to(&self, trim: &Trim, id: LaneId, to: Offset) -> Option<Offset> {
        let lane = self.live_lane(id).filter(|lane| lane.queue == trim.queue)?;
        let mut to = to.min(lane.tail);
        if trim.completed_only {
            to = to.min(lane.groups.iter().map(|state| state.cursor).min()?);
        }
        // What an undecided transaction may have to file must stay.
        let held = lane
            .groups
            .iter()
            .filter(|state| state.lease.as_deref().is_some_and(Lease::is_held));
        if let Some(cursor) = held.map(|state| state.cursor).min() {
            to = to.min(cursor);
        }
        (to > lane.head).then_some(to)
    }
}
