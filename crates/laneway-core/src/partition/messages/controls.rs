//! Job controls in a partition: due times, unique keys, expiry and per-key limits.
//!
//! **Invariants.** Every message of a scheduled lane has a record in the state `SCHEDULED`, and no other
//! message has. A [`Controls`] row exists only as long as its message. At most two messages have one unique
//! key, and then exactly one `follows`.

pub(super) mod costs;
mod expiry;
pub(super) mod groups;
pub(super) mod index;
pub(super) mod keys;
pub(super) mod query;
mod requeue;
mod retention;
mod send;
mod supersede;

use std::ops::{Range, RangeInclusive};

use super::{Engine, MessageTables};
use crate::ids::{Offset, QueueId, Slot};
use crate::messages::controls::{ControlOp, ControlState, Controls, Grant, NOT_DUE, SCHEDULED, SlotKey};
use crate::messages::forms::{receive_op, settle_op};
use crate::messages::settlement::Settlement;
use crate::messages::{MessageKey, MessageReply, Operation, Position, Queue, Rejection};

impl Engine<'_> {
    pub(super) fn run_control(
        &mut self,
        queue: QueueId,
        operation: ControlOp,
    ) -> Result<MessageReply, Rejection> {
        match operation {
            ControlOp::Send(send, items) => {
                return self
                    .send_controlled(queue, send, &items, &[])
                    .map(MessageReply::Sent);
            }
            ControlOp::SendKept(send, items, keeps) => {
                return self
                    .send_controlled(queue, send, &items, &keeps)
                    .map(MessageReply::Sent);
            }
            stored @ settle_op!(_) => {
                let settlement = Settlement::from_stored(stored).expect("it is a settle");
                return Ok(self.apply_settlement(queue, settlement));
            }
            stored @ receive_op!() => return self.receive(queue, Operation::Control(stored)),
            ControlOp::Start(receipts) => return Ok(self.confirm_starts(queue, &receipts)),
            ControlOp::Requeue(copies) => {
                let results = copies.into_iter().map(|copy| self.requeue(queue, copy));
                return Ok(MessageReply::Changed(results.collect()));
            }
            ControlOp::Cancel(position) => {
                return Ok(MessageReply::Changed(vec![self.cancel(queue, position)]));
            }
            ControlOp::Import(import, reject_expired, keys) => {
                return self
                    .import(queue, import, reject_expired, &keys)
                    .map(MessageReply::Imported);
            }
            ControlOp::Transfer(transfers, keys) => return self.transfer(queue, &transfers, &keys),
            ControlOp::ReplayEdited(edit) => return self.replay_edited(queue, &edit),
            ControlOp::Sleep(sleeps) => return Ok(self.sleep_jobs(queue, sleeps.iter().map(|it| (it, None)))),
            ControlOp::Wait(sleeps) => {
                return Ok(self.sleep_jobs(queue, sleeps.iter().map(|(it, waits)| (it, Some(&waits[..])))));
            }
            ControlOp::WakeNamed(wake) => return Ok(MessageReply::Woken(self.wake_named(queue, wake))),
            ControlOp::Wake(id, signal) => return Ok(self.signal_job(queue, id, signal)),
            ControlOp::Append(appends) => return Ok(self.append_entries(queue, &appends)),
            ControlOp::ForgetMemos(id) => return Ok(self.forget(id, false)),
            ControlOp::ForgetLists(id) => return Ok(self.forget(id, true)),
            ControlOp::StoreLogs(logs) => return Ok(self.store_logs(queue, &logs)),
            ControlOp::PurgeWaiting(step) => return Ok(self.purge_waiting(queue, step, None)),
            ControlOp::PurgeGroup(step, group) => return Ok(self.purge_waiting(queue, step, Some(&group))),
            ControlOp::RestoreJobs(jobs) => jobs.iter().for_each(|job| self.restore_job(queue, job)),
            ControlOp::Fence(token) => {
                let state = self.control_state_mut(queue);
                state.fence = state.fence.max(token);
            }
            ControlOp::Debt(grant) => self.record_debt(queue, grant)?,
            ControlOp::Expire => self.expire_by_ttl(queue),
            ControlOp::Supersede => self.supersede(queue),
            ControlOp::Retention(prefixes) => self.expire_counted(queue, &prefixes),
            ControlOp::ForgetSource(source) => {
                let hash = send::source_hash(source);
                self.remove_sources(keys_of(queue, hash..=hash));
            }
        }
        Ok(MessageReply::Done)
    }

    pub(super) fn control_state_mut(&mut self, queue: QueueId) -> &mut ControlState {
        self.touch(MessageKey::ControlState(queue));
        self.tables.control_states.entry(queue).or_default()
    }

    /// Gives the messages from `first` on their job controls. `is_moved`: their ids cannot lead to them.
    pub(super) fn add_controls(&mut self, first: Position, rows: &[Controls], is_moved: bool) {
        let lane = &self.tables.lanes[&first.lane];
        let (queue, is_scheduled) = (lane.queue, lane.name.is_scheduled());
        let positions: Vec<_> = std::iter::successors(Some(first), |at| Some(at.successor()))
            .take(rows.len())
            .collect();
        if is_scheduled {
            let mut each = rows.iter();
            self.edit_messages(&positions, |_, record| {
                let row = each.next().expect("one per position");
                (record.state, record.nonce) = (SCHEDULED, row.tag);
                record.first_received = if row.follows { NOT_DUE } else { row.due };
            });
        }
        for (position, row) in positions.into_iter().zip(rows) {
            if row.unique.is_some() || row.ttl_ms.is_some() || is_moved && !is_scheduled {
                let check = row.expires().filter(|_| !is_scheduled);
                self.put_controls(position, Controls { check, ..*row });
            } else if is_scheduled {
                self.tables
                    .index
                    .queue_mut(queue)
                    .controls
                    .ids
                    .insert((row.tag, position));
            }
        }
    }

    fn put_controls(&mut self, position: Position, row: Controls) {
        self.touch(MessageKey::Controls(position));
        let queue = self.tables.lanes[&position.lane].queue;
        if let Some(old) = self.tables.controls.insert(position, row) {
            self.tables.index.set_controls(queue, position, &old, false);
        }
        self.tables.index.set_controls(queue, position, &row, true);
        if let Some(key) = row.unique {
            self.tables.classify_successor(queue, key);
        }
    }

    /// Removes a row without freeing its unique key, which the caller passes on.
    fn take_controls(&mut self, position: Position) -> Option<Controls> {
        let row = *self.tables.controls.get(&position)?;
        let queue = self.tables.lanes[&position.lane].queue;
        self.tables.index.set_controls(queue, position, &row, false);
        self.remove_row(MessageKey::Controls(position));
        if let Some(key) = row.unique {
            self.tables.classify_successor(queue, key);
        }
        Some(row)
    }

    /// Removes the rows of messages that are gone, and ends their jobs.
    pub(super) fn forget_messages(&mut self, first: Position, end: Offset) {
        let range: Range<Position> = first..Position { offset: end, ..first };
        while let Some((_, id)) = self.tables.any_job_in(range.clone()) {
            self.end_job(id, self.job_end, None);
        }
        while let Some((&position, _)) = self.tables.controls.range(range.clone()).next() {
            let key = self.take_controls(position).and_then(|row| row.unique);
            let queue = self.tables.lanes[&position.lane].queue;
            self.freed_keys.extend(key.map(|key| (queue, key)));
        }
    }

    /// Lets the successors of the messages that this command removed become due.
    pub(super) fn release_successors(&mut self) {
        for (queue, key) in std::mem::take(&mut self.freed_keys) {
            if let [(position, row)] = self.tables.holders(queue, key)[..]
                && row.follows
            {
                let due = row.due.max(self.now.wall);
                self.put_controls(
                    position,
                    Controls {
                        due,
                        follows: false,
                        ..row
                    },
                );
                self.edit_messages(&[position], |_, record| record.first_received = due);
            }
        }
    }

    /// Removes the rows of a deleted queue that belong to no lane.
    pub(super) fn delete_control_rows(&mut self, queue: QueueId) {
        self.clear_key_rates(queue);
        self.remove_sources(keys_of(queue, 0..=u64::MAX));
        if self.tables.control_states.contains_key(&queue) {
            self.remove_row(MessageKey::ControlState(queue));
        }
    }

    fn remove_sources(&mut self, keys: RangeInclusive<SlotKey>) {
        while let Some((&key, _)) = self.tables.sources.range(keys.clone()).next() {
            self.remove_row(MessageKey::Source(key));
        }
    }
}

impl MessageTables {
    /// Rejects a receive that the queue's current limits and dispatcher did not allow.
    pub(super) fn check_grant(&self, queue: &Queue, grant: Option<Grant>) -> Result<(), Rejection> {
        let is_valid = grant.map_or_else(
            || !queue.needs_grants(),
            |grant| {
                let fence = self.control_state(queue.queue_id()).fence;
                grant.version >= queue.version && grant.token.is_none_or(|token| token >= fence)
            },
        );
        is_valid.then_some(()).ok_or(Rejection::Outdated)
    }

    /// The messages that have a unique key.
    pub(super) fn holders(&self, queue: QueueId, key: u128) -> Vec<(Position, Controls)> {
        let unique = self.index.queues[&queue]
            .controls
            .unique
            .range((key, Position::MIN)..);
        let holders = unique.take_while(|(other, _)| *other == key);
        holders.map(|(_, at)| (*at, self.controls[at])).collect()
    }
}

fn keys_of(queue: QueueId, hashes: RangeInclusive<u64>) -> RangeInclusive<SlotKey> {
    let key = |hash, slot| SlotKey {
        queue,
        hash,
        slot: Slot(slot),
    };
    key(*hashes.start(), 0)..=key(*hashes.end(), u16::MAX)
}
