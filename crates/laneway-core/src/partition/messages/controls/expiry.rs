//! Expiring messages by their time to live, and moving expired messages to the dead-letter queue.

use crate::ids::QueueId;
use crate::messages::controls::{Controls, REASON_EXPIRED};
use crate::messages::metadata::Flag;
use crate::messages::{DeliveryState, ExpiredPrefix, Position};
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// Messages that one command looks at.
const MESSAGES_MAX: usize = 4_096;

/// What one command finds past a queue's retention.
struct OldMessages {
    /// The prefixes that all messages have left.
    empty: Vec<ExpiredPrefix>,
    positions: Vec<Position>,
}

impl MessageTables {
    /// Whether messages that pass the retention move to the dead-letter queue.
    pub(in crate::partition::messages) fn dead_letters_expired(&self, queue: QueueId) -> bool {
        let row = &self.queues[&queue].queue;
        let target = row.settings.dead_letter_policy();
        target.is_some_and(|policy| self.queues.contains_key(&policy.queue.queue_id()))
            && (row.has(Flag::DeadLetterOnExpiry) || row.has(Flag::DeadLetterOnRetention))
            && !row.parks()
    }

    fn dead_letters_past_ttl(&self, queue: QueueId) -> bool {
        self.queues[&queue].queue.has(Flag::DeadLetterOnExpiry) && self.dead_letters_expired(queue)
    }

    /// Whether retention can do nothing more until a message in flight is settled or comes back.
    #[doc(hidden)]
    pub fn is_expiry_blocked(&self, queue: QueueId, prefixes: &[ExpiredPrefix], cutoff: WallTime) -> bool {
        if self.queue(queue).is_none()
            || !self.dead_letters_expired(queue)
            || self.has_dead_letters_due(queue)
        {
            return false;
        }
        let old = self.old_messages(queue, prefixes, cutoff);
        let is_idle = |at: &Position| self.idle_message(queue, *at).is_ok();
        old.empty.is_empty() && !old.positions.iter().any(is_idle)
    }

    fn old_messages(&self, queue: QueueId, prefixes: &[ExpiredPrefix], cutoff: WallTime) -> OldMessages {
        let messages = |prefix: ExpiredPrefix| {
            let all = self.messages_from(Position::start_of(prefix.lane));
            all.map(|message| message.position)
                .take_while(move |at| at.offset < prefix.end)
        };
        let (empty, old): (Vec<ExpiredPrefix>, Vec<_>) = prefixes
            .iter()
            .filter(|prefix| self.may_expire(queue, prefix, cutoff))
            .partition(|prefix| messages(**prefix).next().is_none());
        let pages = self.index.queues[&queue].expiring_pages.iter();
        let moved = pages
            .take_while(|(age, _)| age.since < cutoff)
            .flat_map(|(_, page)| {
                let records = self.pages[page].iter();
                let old = records.filter(|record| record.age.is_some_and(|age| age.since < cutoff));
                old.map(|record| Position {
                    offset: record.offset,
                    ..*page
                })
            });
        let mut positions: Vec<_> = old
            .into_iter()
            .flat_map(messages)
            .chain(moved)
            .take(MESSAGES_MAX)
            .collect();
        positions.sort_unstable();
        positions.dedup();
        OldMessages { empty, positions }
    }
}

impl Engine<'_> {
    pub(super) fn expire_by_ttl(&mut self, queue: QueueId) {
        let now = self.now.wall;
        let checks = self.tables.index.queues[&queue].controls.checks.iter();
        let due = checks.take_while(|(check, _)| *check <= now).take(MESSAGES_MAX);
        let mut positions: Vec<_> = due.map(|(_, position)| *position).collect();
        positions.sort_unstable();
        self.expire_messages(queue, positions.clone(), self.tables.dead_letters_past_ttl(queue));
        // A message in flight may finish. It expires if it comes back.
        for position in positions {
            if let Some(&row) = self.tables.controls.get(&position) {
                let check = Some(now.plus_seconds(1));
                self.put_controls(position, Controls { check, ..row });
            }
        }
    }

    /// Expires those of the messages whose time to live has ended, and returns whether there were any.
    pub(in crate::partition::messages) fn expire_overdue(
        &mut self,
        queue: QueueId,
        positions: &[Position],
    ) -> bool {
        let is_overdue = |at: &&Position| {
            let expires = self.tables.controls.get(at).and_then(Controls::expires);
            expires.is_some_and(|expires| expires <= self.now.wall)
        };
        let overdue: Vec<_> = positions.iter().filter(is_overdue).copied().collect();
        if overdue.is_empty() {
            return false;
        }
        self.expire_messages(queue, overdue, self.tables.dead_letters_past_ttl(queue));
        true
    }

    pub(super) fn expire_counted(&mut self, queue: QueueId, prefixes: &[ExpiredPrefix]) {
        if self.tables.dead_letters_expired(queue) {
            return self.dead_letter_old(queue, prefixes);
        }
        let before = self.tables.counts(queue).total();
        self.expire(queue, prefixes);
        self.count_expired(queue, before - self.tables.counts(queue).total());
    }

    /// Marks messages that are past retention for their move. A prefix counts as expired once they have all
    /// left it.
    fn dead_letter_old(&mut self, queue: QueueId, prefixes: &[ExpiredPrefix]) {
        let tables = &*self.tables;
        let cutoff: WallTime = tables.queues[&queue]
            .queue
            .settings
            .retention_cutoff(self.now.wall);
        let OldMessages { empty, positions } = tables.old_messages(queue, prefixes, cutoff);
        self.expire_prefixes(queue, &empty, cutoff);
        self.expire_messages(queue, positions, true);
    }

    /// Drops the messages that are not in flight, or marks them for the dead-letter queue.
    fn expire_messages(&mut self, queue: QueueId, mut positions: Vec<Position>, moves: bool) {
        positions.retain(|position| self.tables.idle_message(queue, *position).is_ok());
        if positions.is_empty() {
            return;
        }
        self.edit_messages(&positions, |_, record| {
            if moves {
                (record.state, record.last_error) = (DeliveryState::Exhausted, Some(REASON_EXPIRED.into()));
            } else {
                record.state = DeliveryState::Done;
            }
        });
        self.count_expired(queue, positions.len() as u64);
    }

    fn count_expired(&mut self, queue: QueueId, count: u64) {
        if count > 0 {
            self.control_state_mut(queue).expired += count;
        }
    }
}
