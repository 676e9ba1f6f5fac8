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
    /// The messages that become dead letters. One that is in flight may finish, so it is left out.
    to_move: Vec<Position>,
    to_delete: Vec<Position>,
}

impl MessageTables {
    /// Whether the queue has jobs that retention must not delete. A queue that the broker has made for dead
    /// jobs gets no such queue of its own, or a chain of them would pass the quota.
    fn protects_jobs(&self, queue: QueueId) -> bool {
        self.keeps_jobs && self.has_open_jobs(queue) && !self.queues[&queue].queue.has(Flag::KeepsDeadJobs)
    }

    pub(super) fn is_protected_job(&self, queue: QueueId, position: Position) -> bool {
        self.protects_jobs(queue) && self.job_id_at(queue, position).is_some()
    }

    /// Whether retention may delete whole prefixes, without looking at their messages.
    fn deletes_all_expired(&self, queue: QueueId) -> bool {
        !self.dead_letters_expired(queue) && !self.protects_jobs(queue)
    }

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
    pub fn is_expiry_blocked(&self, queue: QueueId, prefixes: &[ExpiredPrefix], cutoff: WallTime) -> bool {
        if self
            .queue(queue)
            .is_none_or(|row| self.needs_dead_letter_queue(row))
            || self.deletes_all_expired(queue)
            || self.has_dead_letters_due(queue)
        {
            return false;
        }
        let old = self.old_messages(queue, prefixes, cutoff);
        old.empty.is_empty() && old.to_move.is_empty() && old.to_delete.is_empty()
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
        let moves_all = self.dead_letters_expired(queue);
        let (mut to_move, mut to_delete): (Vec<_>, Vec<_>) = positions
            .into_iter()
            .partition(|at| moves_all || self.is_protected_job(queue, *at));
        // A queue that parks has no dead letters, so its jobs wait.
        let parks = self.queues[&queue].queue.parks();
        to_move.retain(|at| !parks && self.idle_message(queue, *at).is_ok());
        to_delete.retain(|at| self.message_at(queue, *at).is_some());
        OldMessages {
            empty,
            to_move,
            to_delete,
        }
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
        if !self.tables.deletes_all_expired(queue) {
            return self.expire_one_by_one(queue, prefixes);
        }
        let before = self.tables.counts(queue).total();
        self.expire(queue, prefixes);
        self.count_expired(queue, before - self.tables.counts(queue).total());
    }

    /// Deletes each message that is past retention, or marks it for its move. A prefix counts as expired once
    /// they have all left it.
    fn expire_one_by_one(&mut self, queue: QueueId, prefixes: &[ExpiredPrefix]) {
        let tables = &*self.tables;
        let cutoff: WallTime = tables.queues[&queue]
            .queue
            .settings
            .retention_cutoff(self.now.wall);
        let old = tables.old_messages(queue, prefixes, cutoff);
        self.expire_prefixes(queue, &old.empty, cutoff);
        self.expire_messages(queue, old.to_move, true);
        self.edit_messages(&old.to_delete, |_, record| record.state = DeliveryState::Done);
        self.count_expired(queue, old.to_delete.len() as u64);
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
