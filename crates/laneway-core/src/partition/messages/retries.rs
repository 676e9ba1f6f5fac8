//! Finds the messages that can be delivered without a new record, which mostly are retries.

use super::MessageTables;
use super::order::Order;
use super::receive::Choice;
use crate::ids::{LaneId, QueueId};
use crate::messages::{Delivery, Position};

impl Delivery {
    /// False for a message that was only delayed. It is new work, whose failure would take more memory.
    pub(super) fn is_retry(&self) -> bool {
        // Only the end of a sleep sets this time without a receipt.
        let has_slept = self.nonce == 0 && self.first_received.0 > 0;
        self.receive_count > 0 || self.age.is_some() || has_slept
    }

    /// Also true after a release, which undoes the count.
    pub(super) fn was_delivered(&self) -> bool {
        self.is_retry() || self.first_received.0 > 0
    }
}

impl MessageTables {
    pub(in crate::partition) fn has_retry_due(&self, queue: QueueId, lane: LaneId) -> bool {
        self.due_retries(queue, lane, 1, Choice::Retries(&[], Order::Fair)) > 0
    }

    /// Whether `LaneChoice::AllRetries` would find a message in the lane.
    pub fn has_any_retry_due(&self, queue: QueueId, lane: LaneId) -> bool {
        self.due_retries(queue, lane, 1, Choice::AllRetries(&[])) > 0
    }

    /// Whether a message that was delivered before is ready again. It looks at the first `lanes` candidates.
    pub fn has_redelivery_due(&self, queue: QueueId, lanes: usize) -> bool {
        let mut candidates = self.retry_candidates(queue, LaneId(0)).take(lanes);
        candidates.any(|lane| self.has_any_retry_due(queue, lane))
    }

    /// How many of the lane's next `limit` deliveries come before its first new message.
    pub(super) fn due_retries(
        &self,
        queue: QueueId,
        lane: LaneId,
        limit: usize,
        choice: Choice<'_>,
    ) -> usize {
        if !self.is_receivable(queue) || self.lane(queue, lane).is_none_or(|lane| lane.turn.is_none()) {
            return 0;
        }
        let next = self.deliverable(&self.queues[&queue].queue, lane, limit, choice);
        next.into_iter()
            .map_while(|position| self.record(position))
            .take_while(|record| match choice {
                Choice::AllRetries(_) => record.was_delivered(),
                Choice::Retries(_, order) | Choice::Oldest(_, order) => {
                    order == Order::RecordsFirst || record.is_retry()
                }
            })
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
