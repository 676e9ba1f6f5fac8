//! An operator's actions on single messages. Each names its message, so a repeat never reaches the next one.

use bytes::Bytes;

use super::Engine;
use crate::ids::QueueId;
use crate::messages::{BATCH_MESSAGES_MAX, DeadLetterCopy, DeliveryState, Position, Rejection};
use crate::parking::{CORRECTIONS_BYTES_MAX, Correction, Intervened, MessageAction};

impl Engine<'_> {
    pub(super) fn intervene(
        &mut self,
        queue: QueueId,
        actions: Vec<(Position, MessageAction)>,
    ) -> Result<Vec<Intervened>, Rejection> {
        for (_, action) in &actions {
            if let MessageAction::DeadLetter { target, .. } = action
                && self.tables.dead_letter_target(queue) != Some(*target)
            {
                return Err(Rejection::Outdated);
            }
        }
        let mut results = Vec::with_capacity(actions.len());
        for (position, action) in actions {
            results.push(self.intervene_at(queue, position, action));
            self.update_parking();
        }
        Ok(results)
    }

    pub(super) fn intervene_at(
        &mut self,
        queue: QueueId,
        position: Position,
        action: MessageAction,
    ) -> Intervened {
        let tables = &*self.tables;
        // A scheduled message is in no group yet, so it can only be deleted.
        let message = tables.message_at(queue, position).filter(|message| {
            message.state() != DeliveryState::Held
                && (message.due().is_none() || action == MessageAction::Delete)
        });
        let Some(state) = message.map(|message| message.state()) else {
            return Intervened::HeadMoved;
        };
        let is_fifo = tables.queues[&queue].queue.is_fifo();
        let first = tables.messages_from(Position::start_of(position.lane)).next();
        let is_head = is_fifo && first.is_some_and(|first| first.position == position);
        let is_parked = is_head && tables.parked_head(position.lane).is_some();
        match action {
            MessageAction::Retry if is_parked => return Intervened::Parked,
            MessageAction::Retry if matches!(state, DeliveryState::InFlight(_)) => return Intervened::Leased,
            MessageAction::Retry => return self.end_backoff(position, is_fifo),
            MessageAction::Resume(body) if is_parked => return self.resume(position, body),
            MessageAction::Resume(_) => return Intervened::Unneeded,
            MessageAction::DeadLetter { .. } if is_fifo && !is_head => return Intervened::HeadMoved,
            MessageAction::DeadLetter { target, block } => {
                // Retention restarts, because a parked message may be older than the dead-letter queue
                // allows.
                let copy = DeadLetterCopy {
                    from: position,
                    age: None,
                    block,
                };
                self.move_to_dead_letters(queue, target, copy);
            }
            MessageAction::Delete => {
                self.edit_messages(&[position], |_, record| record.state = DeliveryState::Done);
            }
        }
        if is_head {
            self.reset_receives(position.lane);
        }
        Intervened::Done
    }

    /// A delay that the sender asked for is no backoff, so it stays.
    fn end_backoff(&mut self, from: Position, is_fifo: bool) -> Intervened {
        let batch = if is_fifo { BATCH_MESSAGES_MAX as usize } else { 1 };
        let waiting = self.tables.messages_from(from).take(batch).filter(|message| {
            message.receive_count() > 0 && matches!(message.state(), DeliveryState::Delayed(_))
        });
        let positions: Vec<_> = waiting.map(|message| message.position).collect();
        self.edit_messages(&positions, |_, record| record.state = DeliveryState::Visible);
        if positions.is_empty() {
            Intervened::Unneeded
        } else {
            Intervened::Done
        }
    }

    fn resume(&mut self, Position { lane, offset }: Position, body: Option<Bytes>) -> Intervened {
        if let Some(payload) = body {
            let correction = Correction { offset, payload };
            if self.tables.correction_bytes + correction.weight() > CORRECTIONS_BYTES_MAX {
                return Intervened::CorrectionsFull;
            }
            let mut parking = self.tables.parking[&lane].clone();
            parking.correction = Some(correction);
            self.set_parking(lane, Some(parking));
        }
        self.reset_receives(lane);
        Intervened::Done
    }
}
