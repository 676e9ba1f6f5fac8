//! Finds the messages that can be delivered without a new record, which mostly are retries.

use super::MessageTables;
use super::receive::Choice;
use crate::ids::{LaneId, QueueId};
use crate::messages::Position;

impl MessageTables {
    /// How many of the lane's next `limit` deliveries come before the first that needs a new record.
    pub(in crate::partition) fn due_retries(&self, queue: QueueId, lane: LaneId, limit: usize) -> usize {
        if !self.is_receivable(queue) || self.lane(queue, lane).is_none_or(|lane| lane.turn.is_none()) {
            return 0;
        }
        let next = self.deliverable(&self.queues[&queue].queue, lane, limit, Choice::IN_TURN);
        next.into_iter()
            .map_while(|position| self.record(position))
            .count()
    }

    /// The lanes from `first` on that have a visible message with a record.
    pub(in crate::partition) fn retry_candidates(
        &self,
        queue: QueueId,
        first: LaneId,
    ) -> impl Iterator<Item = LaneId> {
        let from = move |position: Position| {
            let pages = &self.index.queues.get(&queue)?.visible_pages;
            pages.range(position..).next().map(|page| page.lane)
        };
        std::iter::successors(from(Position::start_of(first)), move |lane| {
            from(Position::end_of(*lane))
        })
    }
}
