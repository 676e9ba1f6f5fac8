//! Putting a job to sleep, and waking it with a signal. See `docs/adr/2027-01-01-sleeping-jobs.md`.
//!
//! **Invariant.** The message of a job that is asleep is scheduled, and the record's `attempts` include its
//! saved receives.

use crate::command::Block;
use crate::ids::QueueId;
use crate::messages::controls::{Due, Requeue, RequeueTo, Unchanged};
use crate::messages::jobs::{AttemptEnd, JobId, NewWait, Signal, Sleep, SleepError, SleepState};
use crate::messages::{DeliveryState, MessageKey, MessageReply, NONCE_INDEX_MASK, Position};
use crate::partition::messages::expiring::Unpadded;
use crate::partition::messages::{Engine, MessageTables};
use crate::reply::Effect;

const FEW_PAGES: usize = 16;

impl MessageTables {
    pub fn has_few_retries_due(&self, queue: QueueId) -> bool {
        let index = self.index.queues.get(&queue);
        index.is_none_or(|index| index.order.retry_pages() < FEW_PAGES)
    }

    /// `None` unless the message is that of a sleeping job.
    pub fn saved_receives(&self, position: Position) -> Option<u32> {
        self.stored_job(self.job_id(position)?)?
            .sleep_state()
            .saved_receives
    }
}

impl Engine<'_> {
    /// Like an ack, a sleep is remembered so that its repeat succeeds. One from below feature level 10 has no
    /// list of waits, and leaves no run in the timeline.
    pub(crate) fn sleep_jobs<'a>(
        &mut self,
        queue: QueueId,
        sleeps: impl Iterator<Item = (&'a Sleep, Option<&'a [NewWait]>)>,
    ) -> MessageReply {
        let results = sleeps.map(|(sleep, waits)| {
            let nonce = sleep.receipt.nonce;
            let key = u128::from(queue.0) << 64 | u128::from(nonce & !NONCE_INDEX_MASK) | 1;
            let bit = 1_u128 << (nonce & NONCE_INDEX_MASK);
            let slept = self.tables.acks.get(key).map_or(0, |(_, bits)| bits.0);
            if slept & bit == 0 || self.tables.message_at(queue, sleep.receipt.position).is_some() {
                self.sleep_job(queue, sleep, waits)?;
                self.touch(MessageKey::Acks(key));
                self.tables
                    .acks
                    .insert(key, self.replay_deadline(), Unpadded(slept | bit));
            }
            Ok(())
        });
        MessageReply::Slept(results.collect())
    }

    fn sleep_job(
        &mut self,
        queue: QueueId,
        sleep: &Sleep,
        waits: Option<&[NewWait]>,
    ) -> Result<(), SleepError> {
        self.check_receipt(queue, sleep.receipt)
            .map_err(SleepError::Receipt)?;
        let from = sleep.receipt.position;
        let can_move = !self.tables.queues[&queue].queue.is_fifo()
            && self.tables.lanes[&from.lane].name.source.is_none()
            && !self.tables.waits_for_step(from);
        let id = self.tables.job_id_at(queue, from).filter(|_| can_move);
        let id = id.ok_or(SleepError::Unsupported)?;
        let is_held = self.tables.state_at(queue, from) == Some(DeliveryState::PREPARED);
        let copy = sleep.copy.filter(|_| !is_held).ok_or(SleepError::Retry)?;
        let first_outcome = self.await_keys(id, waits.unwrap_or_default())?;

        let mut receives = 0;
        self.edit_messages(&[from], |_, message| {
            message.release();
            receives = message.receive_count;
        });
        match waits {
            Some(_) => self.interrupt_attempt(queue, from, AttemptEnd::Slept),
            None => self.undo_attempt(queue, from),
        }
        let now = self.now.wall;
        let latest = now.plus_seconds(sleep.seconds.into());
        let mut due = first_outcome.map_or(latest, |first| first.min(latest));
        self.edit_sleep(id, |state| {
            if state.unseen.is_some() {
                due = now;
            }
            state.sleeps = state.sleeps.saturating_add(1);
            state.saved_receives = Some(receives);
            state.signal.take()
        });
        let requeue = Requeue {
            from,
            tag: copy.tag,
            sent: copy.sent,
            to: RequeueTo::Later(Due::At(due)),
            block: copy.block,
        };
        self.requeue(queue, requeue)
            .expect("the message was checked and released");
        self.effects.push(Effect::JobChanged(id.0));
        Ok(())
    }

    /// Follows the move of a sleeping job's message: the job sleeps on, or gets its receives back. With its
    /// delivery record, it is then delivered like a retry.
    pub(crate) fn carry_sleep(&mut self, id: JobId, position: Position, receives: u32) {
        if self.tables.lanes[&position.lane].name.is_scheduled() {
            self.edit_record(id, |record| {
                record.sleep.get_or_insert_default().saved_receives = Some(receives)
            });
        } else {
            let now = self.now.wall;
            self.edit_record(id, |record| record.attempts -= receives);
            self.edit_messages(&[position], |_, message| {
                message.receive_count = receives;
                message.first_received = now;
            });
        }
    }

    pub(crate) fn signal_job(&mut self, queue: QueueId, id: JobId, block: Block) -> MessageReply {
        let now = self.now.wall;
        let Some(position) = self.tables.open_position(queue, id, now) else {
            return MessageReply::Changed(vec![Err(Unchanged::Gone)]);
        };
        let signal = Signal {
            frame: self.values().store(id.slot(), block),
            bytes: block.bytes,
        };
        self.edit_sleep(id, |state| state.unseen.replace(signal));
        self.end_sleep_now(id, position);
        MessageReply::Changed(vec![Ok(now)])
    }

    /// Makes the job due, if it is asleep.
    pub(crate) fn end_sleep_now(&mut self, id: JobId, position: Position) {
        let now = self.now.wall;
        if self.tables.stored_job(id).is_some_and(|job| job.is_asleep()) {
            self.edit_messages(&[position], |_, message| {
                message.first_received = message.due().expect("a sleeping job is scheduled").min(now);
            });
        }
    }

    /// Gives the latest wake to the attempt that has just started.
    pub(super) fn deliver_signal(&mut self, id: JobId) {
        if self.tables.records[&id].sleep_state().unseen.is_some() {
            self.edit_sleep(id, |state| {
                std::mem::replace(&mut state.signal, state.unseen.take())
            });
        }
    }

    /// Frees the signal that `edit` returns.
    fn edit_sleep(&mut self, id: JobId, edit: impl FnOnce(&mut SleepState) -> Option<Signal>) {
        let mut dropped = None;
        self.edit_record(id, |record| {
            let mut state = record.sleep_state();
            dropped = edit(&mut state);
            record.sleep = Some(Box::new(state));
        });
        if let Some(signal) = dropped {
            self.values().release(id.slot(), signal.frame);
        }
    }
}
