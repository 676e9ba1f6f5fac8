//! Reading the state of job controls.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{LaneId, QueueId};
use crate::messages::controls::{ControlState, Controls, Unchanged};
use crate::messages::{MessageState, Position};
use crate::partition::messages::{MessageCounts, MessageTables, MessageView};
use crate::time::WallTime;

impl MessageView<'_> {
    /// When it is due, if it is scheduled.
    pub fn due(&self) -> Option<WallTime> {
        self.record?.due()
    }
}

impl MessageTables {
    /// An unsettled message of the queue.
    pub fn message_at(&self, queue: QueueId, position: Position) -> Option<MessageView<'_>> {
        let lane = self.lane(queue, position.lane)?;
        let message = MessageView {
            position,
            record: self.record(position),
        };
        let is_unread = || (lane.next..lane.tail).contains(&position.offset) && !self.has_hole_at(position);
        ((message.record.is_some() || is_unread()) && message.matches(None)).then_some(message)
    }

    /// A message that is not in flight.
    pub fn idle_message(&self, queue: QueueId, position: Position) -> Result<MessageView<'_>, Unchanged> {
        let message = self.message_at(queue, position).ok_or(Unchanged::Gone)?;
        if message.matches(Some(MessageState::InFlight)) {
            return Err(Unchanged::InFlight);
        }
        Ok(message)
    }

    pub fn controls_at(&self, position: Position) -> Option<&Controls> {
        self.controls.get(&position)
    }

    pub fn control_state(&self, queue: QueueId) -> ControlState {
        self.control_states.get(&queue).copied().unwrap_or_default()
    }

    /// Finds a message by the `id_tag` of its id, if it is scheduled or has a [`Controls`] row.
    pub fn find_tag(&self, queue: QueueId, tag: u64) -> Option<Position> {
        let (found, position) = self
            .index
            .queues
            .get(&queue)?
            .controls
            .ids
            .range((tag, Position::MIN)..)
            .next()?;
        (*found == tag).then_some(*position)
    }

    /// When the next message is due or may expire, over all queues.
    pub fn next_due(&self) -> Option<WallTime> {
        self.index.due.first().map(|(time, _)| *time)
    }

    pub fn next_due_in(&self, queue: QueueId) -> Option<WallTime> {
        self.index.queues.get(&queue)?.controls.next_due()
    }

    /// The queues that have a message to release or expire.
    pub fn queues_due(&self, now: WallTime) -> impl Iterator<Item = QueueId> {
        let due = self.index.due.iter().take_while(move |(time, _)| *time <= now);
        due.map(|(_, queue)| *queue)
    }

    pub fn has_expiries_due(&self, queue: QueueId, now: WallTime) -> bool {
        let first = self
            .index
            .queues
            .get(&queue)
            .and_then(|index| index.controls.checks.first());
        first.is_some_and(|(check, _)| *check <= now)
    }

    /// The first `limit` scheduled messages that are due, by due time and then in the order sent.
    pub fn messages_due(&self, queue: QueueId, now: WallTime, limit: usize) -> Vec<Position> {
        let due = self.messages_due_after(queue, None, now, limit);
        due.into_iter().map(|(_, position)| position).collect()
    }

    /// Like [`Self::messages_due`], with the due times. It also takes time for each message that it skips.
    pub fn messages_due_after(
        &self,
        queue: QueueId,
        after: Option<(WallTime, Position)>,
        now: WallTime,
        limit: usize,
    ) -> BTreeSet<(WallTime, Position)> {
        let mut found = BTreeSet::new();
        let pages = self
            .index
            .queues
            .get(&queue)
            .into_iter()
            .flat_map(|index| &index.controls.due_pages);
        for &(first, page) in pages.take_while(|(first, _)| *first <= now) {
            // Pages are sorted by their earliest due time, so no later page can improve a full result.
            if found.len() == limit && found.last() < Some(&(first, page)) {
                break;
            }
            for record in self.pages[&page].iter() {
                let due = record.due().filter(|due| *due <= now);
                let position = Position {
                    offset: record.offset,
                    ..page
                };
                found.extend(due.map(|due| (due, position)).filter(|key| Some(*key) > after));
                if found.len() > limit {
                    found.pop_last();
                }
            }
        }
        found
    }

    pub fn scheduled(&self, queue: QueueId) -> u64 {
        self.index
            .queues
            .get(&queue)
            .map_or(0, |index| index.controls.scheduled)
    }

    /// The counts of the priorities above 0.
    pub fn priority_counts(&self, queue: QueueId) -> BTreeMap<u8, MessageCounts> {
        let index = self.index.queues.get(&queue);
        index
            .map(|index| index.controls.by_priority.clone())
            .unwrap_or_default()
    }

    /// The priority of the next message that a receive would get.
    pub fn top_priority(&self, queue: QueueId) -> Option<u8> {
        let (_, lane) = self.index.queues.get(&queue)?.ready.first()?;
        self.is_receivable(queue)
            .then(|| self.lanes[lane].name.priority_and_key().0)
    }

    /// Returns `[by rate, by messages in flight]`: whether each per-key limit holds back `lane`, or any lane
    /// if it is `None`.
    pub fn held_by_key(&self, queue: QueueId, lane: Option<LaneId>) -> [bool; 2] {
        let Some(keys) = self
            .index
            .queues
            .get(&queue)
            .and_then(|index| index.keys.as_ref())
        else {
            return [false; 2];
        };
        [&keys.held_by_rate, &keys.held_by_in_flight]
            .map(|held| lane.map_or(!held.is_empty(), |lane| held.contains(&lane)))
    }
}
