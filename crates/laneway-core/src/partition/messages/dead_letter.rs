//! Moving exhausted messages to the dead-letter queue.
//!
//! The leader reads the payloads and proposes copies. A copy stays in its source's slot, so one command
//! removes and appends it.

use super::index::pages_of;
use super::{Engine, MessageTables, MessageView};
use crate::ids::QueueId;
use crate::messages::jobs::JobEnd;
use crate::messages::{
    DeadLetterCopy, DeliveryState, LaneName, Position, Queue, Rejection, TRACKED_MESSAGES_MAX,
};

impl MessageTables {
    /// The queue's dead-letter queue, if it exists and has room.
    pub fn dead_letter_target(&self, queue: QueueId) -> Option<QueueId> {
        let target = self.queue(queue)?.settings.dead_letter.as_ref()?.queue.queue_id();
        (self.queues.contains_key(&target) && self.limited_records(target) < TRACKED_MESSAGES_MAX)
            .then_some(target)
    }

    /// Whether jobs have failed at their own limit, and the queue has no dead-letter queue to keep them.
    pub fn needs_dead_letter_queue(&self, queue: &Queue) -> bool {
        let target = queue.settings.dead_letter.as_ref();
        !self.index.queues[&queue.queue_id()].movable.is_empty()
            && target
                .is_none_or(|policy| policy.is_implicit() && self.queue(policy.queue.queue_id()).is_none())
    }

    /// Whether an exhausted message has attempts left, so that its worker or its expiry has ended it.
    pub fn has_attempts_left(&self, queue: &Queue, message: MessageView<'_>) -> bool {
        let own = self.own_retry(queue.queue_id(), message.position);
        !own.is_exhausted(&queue.settings, message.receive_count())
    }

    pub fn has_dead_letters_due(&self, queue: QueueId) -> bool {
        self.dead_letter_target(queue).is_some()
            && !self.index.queues[&queue].movable.is_empty()
            && !self.queues[&queue].queue.parks()
    }

    /// Exhausted messages that can move now. In a FIFO group only the leading ones can, which keeps their
    /// order.
    pub fn dead_letters_due(&self, queue: QueueId, messages_max: usize) -> Vec<MessageView<'_>> {
        if !self.has_dead_letters_due(queue) {
            return Vec::new();
        }
        let index = &self.index.queues[&queue];
        let lanes = index.movable.iter().copied();
        if self.queues[&queue].queue.is_fifo() {
            let leading = |lane| {
                self.messages_from(Position::start_of(lane))
                    .take_while(|message| message.state() == DeliveryState::Exhausted)
            };
            return lanes.flat_map(leading).take(messages_max).collect();
        }
        let pages = lanes.flat_map(|lane| pages_of(&index.exhausted_pages, lane));
        self.in_state(pages, DeliveryState::Exhausted)
            .take(messages_max)
            .collect()
    }
}

impl Engine<'_> {
    pub(super) fn dead_letter(
        &mut self,
        queue: QueueId,
        target: QueueId,
        copies: &[DeadLetterCopy],
    ) -> Result<(), Rejection> {
        if self.tables.dead_letter_target(queue) != Some(target) || self.tables.queues[&queue].queue.parks() {
            return Err(Rejection::Outdated);
        }
        let is_fifo = self.tables.queues[&queue].queue.is_fifo();
        for copy in copies {
            // An earlier message of the group may have been revived since the leader made the copies.
            let first = self
                .tables
                .messages_from(Position::start_of(copy.from.lane))
                .next();
            let overtakes = is_fifo && first.is_some_and(|first| first.position < copy.from);
            if overtakes || self.tables.state_at(queue, copy.from) != Some(DeliveryState::Exhausted) {
                continue;
            }
            self.move_to_dead_letters(queue, target, *copy);
        }
        Ok(())
    }

    pub(super) fn move_to_dead_letters(&mut self, queue: QueueId, target: QueueId, copy: DeadLetterCopy) {
        let name = LaneName {
            source: Some(queue),
            ..self.tables.lanes[&copy.from.lane].name.clone()
        };
        let job = self.tables.job_id(copy.from);
        let job_end = std::mem::replace(&mut self.job_end, JobEnd::DeadLettered);
        self.edit_messages(&[copy.from], |_, record| record.state = DeliveryState::Done);
        self.job_end = job_end;
        let position = self.append_moved(target, name, copy.age, copy.block);
        self.link_dead_letter(job, position);
        self.queue_mut(queue).dead_lettered += 1;
    }
}
