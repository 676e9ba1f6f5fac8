//! Creating, changing, purging and deleting a queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Engine;
use super::index::rekey;
use super::queue_pool::initial_state;
use crate::ids::QueueId;
use crate::messages::controls::PurgeWaiting;
use crate::messages::{
    DeliveryState, MessageKey, MessageReply, Position, Queue, RedriveCounts, RedriveProgress,
};

impl Engine<'_> {
    pub(super) fn put_queue(&mut self, queue: Arc<Queue>) {
        let id = queue.queue_id();
        self.touch(MessageKey::Queue(id));
        let total = self.tables.counts(id).total();
        let state = self.tables.queues.get(&id).cloned();
        let mut state = state.unwrap_or_else(|| initial_state(Arc::clone(&queue)));
        let old = std::mem::replace(&mut state.queue, Arc::clone(&queue));
        let redrive_id = |queue: &Queue| queue.redrive.map(|redrive| redrive.id);
        if state.redrive.is_none() || redrive_id(&old) != redrive_id(&queue) {
            state.redrive = queue.redrive.map(|_| RedriveProgress {
                counts: RedriveCounts::starting(total),
                cursor: Position::MIN,
                batch: 0,
                held: Vec::new(),
                imports: BTreeMap::new(),
            });
        }
        self.tables.queues.insert(state);
        self.switch_key_limits(&old, &queue);
        self.switch_rate(&old, &queue);
        if old.parks() != queue.parks() {
            self.switch_parking(&queue);
        }
        if old.settings.dead_letter_policy() != queue.settings.dead_letter_policy() {
            self.revive_exhausted(&queue);
        }
        self.notify(id);
    }

    /// Makes exhausted messages visible again if the new policy allows more receives.
    fn revive_exhausted(&mut self, queue: &Queue) {
        for page in self.tables.index.queues[&queue.queue_id()]
            .exhausted_pages
            .clone()
        {
            self.edit_page(page, |records| {
                for record in records {
                    if record.state == DeliveryState::Exhausted
                        && !queue.settings.is_exhausted(record.receive_count)
                    {
                        record.state = DeliveryState::Visible;
                    }
                }
            });
            self.refresh(page.lane);
        }
    }

    pub(super) fn purge(&mut self, queue: QueueId) -> u64 {
        let purged = self.tables.counts(queue).total();
        self.retire_lanes(queue);
        self.queue_mut(queue).generation += 1;
        purged
    }

    pub(super) fn purge_waiting(
        &mut self,
        queue: QueueId,
        step: PurgeWaiting,
        group: Option<&str>,
    ) -> MessageReply {
        let mut positions = Vec::new();
        let mut next = None;
        for (seen, message) in self
            .tables
            .group_messages_from(queue, group, step.from)
            .enumerate()
        {
            if seen == usize::from(step.messages_max) {
                next = Some(message.position);
                break;
            }
            if message.state() == DeliveryState::Visible
                || message.due().is_some_and(|due| due <= self.now.wall)
                || step.includes_delayed && matches!(message.state(), DeliveryState::Delayed(_))
            {
                positions.push(message.position);
            }
        }
        self.edit_messages(&positions, |_, record| record.state = DeliveryState::Done);
        MessageReply::PurgedWaiting(positions.len() as u64, next)
    }

    pub(super) fn delete_queue(&mut self, queue: QueueId) {
        if self.tables.queues.contains_key(&queue) {
            self.retire_lanes(queue);
            self.delete_control_rows(queue);
            self.remove_row(MessageKey::Queue(queue));
        }
    }

    /// Leaves the lanes to later trims, so that a large queue does not stall the partition.
    fn retire_lanes(&mut self, queue: QueueId) {
        self.notify(queue);
        self.touch(MessageKey::Queue(queue));
        let index = &mut self.tables.index;
        let Some(retired) = index.queues.remove(&queue) else {
            return;
        };
        rekey(&mut index.deadlines, queue, retired.next_deadline(), None);
        rekey(&mut index.due, queue, retired.controls.next_due(), None);
        let generation = self.tables.queues[&queue].generation;
        index.dead.insert((queue, generation), retired.lanes);
    }
}
