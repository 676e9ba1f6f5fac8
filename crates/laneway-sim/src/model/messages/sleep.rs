//! Sleeping jobs. A sleep uses no attempt, and every wake reaches a later receive unless another replaces it.

use laneway_core::command::Block;
use laneway_core::messages::controls::{Due, Requeue, RequeueTo, Unchanged};
use laneway_core::messages::jobs::{JobId, NewWait, Sleep, SleepError};
use laneway_core::messages::workflows::Phase;
use laneway_core::messages::{DeliveryState, MessageReply, Position, Queue};

use super::delivery::NONCE_STEP;
use super::{MessageModel, REMEMBER_SECONDS, after};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Sleeper {
    pub(super) sleeps: u32,
    /// While it sleeps, the receives that have failed.
    pub(super) receives: Option<u32>,
    pub(super) signal: Option<Block>,
    pub(super) unseen: Option<Block>,
}

impl MessageModel {
    pub(super) fn sleep_without_waits(&mut self, queue: &Queue, sleeps: &[Sleep]) -> MessageReply {
        self.sleep_all(queue, sleeps.iter().map(|it| (*it, Vec::new())).collect())
    }

    pub(super) fn sleep_all(&mut self, queue: &Queue, sleeps: Vec<(Sleep, Vec<NewWait>)>) -> MessageReply {
        MessageReply::Slept(
            sleeps
                .iter()
                .map(|(sleep, waits)| self.sleep(queue, *sleep, waits))
                .collect(),
        )
    }

    fn sleep(
        &mut self,
        queue: &Queue,
        Sleep {
            receipt,
            seconds,
            copy,
        }: Sleep,
        waits: &[NewWait],
    ) -> Result<(), SleepError> {
        let is_repeat = self
            .sleeps
            .iter()
            .any(|it| (it.0, it.1.nonce) == (queue.queue_id(), receipt.nonce));
        if is_repeat && self.find(queue, receipt.position).is_none() {
            return Ok(());
        }
        self.check_receipt(queue, receipt).map_err(SleepError::Receipt)?;
        let id = self.open_job(receipt.position).ok_or(SleepError::Unsupported)?;
        let at = self.index_of(receipt.position).expect("the receipt is live");
        let awaits_step = matches!(self.records[&id].phase(), Some(Phase::Held(_)));
        let message = &self.messages[at];
        if queue.is_fifo() || message.group.source.is_some() || awaits_step {
            return Err(SleepError::Unsupported);
        }
        let copy = copy.filter(|_| message.state != DeliveryState::PREPARED);
        let copy = copy.ok_or(SleepError::Retry)?;
        let (ends, now) = (self.await_keys(id, waits)?, self.now.wall);
        let due = ends.into_iter().fold(now.plus_seconds(seconds.into()), Ord::min);
        let message = &mut self.messages[at];
        message.state = DeliveryState::Visible;
        message.receives -= 1;
        let receives = Some(message.receives);
        let sleeper = &mut self.record_mut(id).sleep;
        *sleeper = Sleeper {
            sleeps: sleeper.sleeps + 1,
            receives,
            signal: None,
            unseen: sleeper.unseen,
        };
        let requeue = Requeue {
            from: receipt.position,
            tag: copy.tag,
            sent: copy.sent,
            to: RequeueTo::Later(Due::At(sleeper.unseen.map_or(due, |_| now))),
            block: copy.block,
        };
        self.requeue(queue, requeue).expect("the message is visible");
        self.sleeps.push((queue.queue_id(), receipt, self.now.lease));
        for (id, slept, until) in &mut self.sleeps {
            if *id == queue.queue_id() && slept.nonce / NONCE_STEP == receipt.nonce / NONCE_STEP {
                *until = after(self.now.lease, REMEMBER_SECONDS);
            }
        }
        Ok(())
    }

    /// Any other message starts again without receives when it moves.
    pub(super) fn keep_receives(&mut self, position: Position, receives: u32) {
        let Some((id, at)) = self.open_job(position).zip(self.index_of(position)) else {
            return;
        };
        if self.messages[at].is_scheduled() {
            self.record_mut(id).sleep.receives = Some(receives);
        } else {
            self.record_mut(id).row.attempts -= receives;
            self.messages[at].receives = receives;
            self.messages[at].first_received = self.now.wall;
        }
    }

    pub(super) fn wake(&mut self, queue: &Queue, id: JobId, signal: Block) -> MessageReply {
        let now = self.now.wall;
        let open = self.job(id).filter(|job| job.row.end.is_none());
        let Some(at) = open.and_then(|job| self.find(queue, job.row.position?)) else {
            return MessageReply::Changed(vec![Err(Unchanged::Gone)]);
        };
        let sleeper = &mut self.record_mut(id).sleep;
        sleeper.unseen = Some(signal);
        if sleeper.receives.is_some() && self.messages[at].release_time() > Some(now) {
            self.messages[at].set_due(now);
        }
        MessageReply::Changed(vec![Ok(now)])
    }

    pub(super) fn deliver_signal(&mut self, position: Position) {
        if let Some(id) = self.open_job(position) {
            let sleeper = &mut self.record_mut(id).sleep;
            sleeper.signal = sleeper.unseen.take().or(sleeper.signal);
            self.time_out_waits(id);
        }
    }
}
