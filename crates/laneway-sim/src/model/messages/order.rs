//! The rule of a fair receive: a message that came back three times lets the rest of its lane go first before
//! it is delivered again, and such messages take turns.

use laneway_core::messages::controls::{ControlOp, Grant, LaneChoice};
use laneway_core::messages::jobs::Recipient;
use laneway_core::messages::{DeliveryState, MessageReply, Queue, Receive, Rejection};

use super::{Message, MessageModel};

impl Message {
    fn is_repeater(&self) -> bool {
        self.redeliveries >= 2
    }
}

impl MessageModel {
    pub(super) fn receive_fairly(
        &mut self,
        queue: &Queue,
        receive: Receive,
        grant: Option<Grant>,
        worker: Recipient,
        lanes: LaneChoice,
    ) -> Result<MessageReply, Rejection> {
        self.choices.is_fair = !queue.is_fifo();
        let operation = match lanes {
            LaneChoice::Oldest(_) => {
                self.objections.extend(self.starvation(queue));
                ControlOp::ReceiveFor(receive, grant, worker)
            }
            LaneChoice::Retries(lanes) | LaneChoice::AllRetries(lanes) => {
                ControlOp::ReceiveRetries(receive, grant, worker, lanes)
            }
        };
        let reply = match self.run_job(queue, operation) {
            reply @ (Ok(_) | Err(Rejection::NeedsTokens(_))) => reply,
            Err(rejection) => return Err(rejection),
        };
        for message in &mut self.messages {
            message.was_passed_over |=
                message.queue == queue.queue_id() && message.state == DeliveryState::Visible;
        }
        reply
    }

    /// Says which message the first of the batch must not have overtaken.
    fn starvation(&self, queue: &Queue) -> Option<String> {
        let first = &self.messages[self.find(queue, *self.choices.received.first()?)?];
        // A skipped message may have been the real first.
        if !first.is_repeater() || !self.choices.skipped.is_empty() {
            return None;
        }
        let starved = self
            .of(queue)
            .filter(|other| other.position.lane == first.position.lane && self.may_deliver(queue, other, &[]))
            .find(|other| match other.is_repeater() {
                true => other.last_received < first.last_received,
                false => !first.was_passed_over,
            })?;
        Some(format!("{:?} starves {:?}", first.position, starved.position))
    }
}
