//! Letting the replacement of a unique message run while that message waits for a retry.

use crate::ids::QueueId;
use crate::messages::{DeliveryState, Position};
use crate::partition::messages::index::set_member;
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// Messages that one command deletes.
const MESSAGES_MAX: usize = 4_096;

impl MessageTables {
    /// Whether a replacement is due whose predecessor is delayed.
    pub fn has_superseded(&self, queue: QueueId, now: WallTime) -> bool {
        let index = self.index.queues.get(&queue);
        let first = index.and_then(|index| index.controls.behind_delayed.first());
        first.is_some_and(|(due, _)| *due <= now)
    }

    /// Updates whether the successor with this key, if there is one, waits for a delayed message.
    pub(super) fn classify_successor(&mut self, queue: QueueId, key: u128) {
        if self.index.queues[&queue].controls.successors == 0 {
            return;
        }
        let holders = self.holders(queue, key);
        let Some((_, successor)) = holders.iter().find(|(_, row)| row.follows) else {
            return;
        };
        let is_delayed = holders.iter().any(|(at, row)| {
            !row.follows && matches!(self.state_at(queue, *at), Some(DeliveryState::Delayed(_)))
        });
        let waiting = &mut self.index.queue_mut(queue).controls.behind_delayed;
        set_member(waiting, (successor.due, key), is_delayed);
    }

    /// [`Self::classify_successor`] for each unique message of a page that was edited.
    pub(in crate::partition::messages) fn classify_successors_of(&mut self, queue: QueueId, page: Position) {
        if self.index.queues[&queue].controls.successors == 0 {
            return;
        }
        let rows = self
            .controls
            .range(page..)
            .take_while(|(at, _)| at.page() == page);
        let keys: Vec<_> = rows.filter_map(|(_, row)| row.unique).collect();
        for key in keys {
            self.classify_successor(queue, key);
        }
    }
}

impl Engine<'_> {
    pub(super) fn supersede(&mut self, queue: QueueId) {
        let waiting = self.tables.index.queues[&queue].controls.behind_delayed.iter();
        let due = waiting.take_while(|(due, _)| *due <= self.now.wall);
        let holders = due
            .take(MESSAGES_MAX)
            .flat_map(|(_, key)| self.tables.holders(queue, *key));
        let mut positions: Vec<_> = holders
            .filter(|(_, row)| !row.follows)
            .map(|(at, _)| at)
            .collect();
        positions.sort_unstable();
        self.edit_messages(&positions, |_, record| record.state = DeliveryState::Done);
    }
}
