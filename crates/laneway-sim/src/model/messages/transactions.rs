//! The acks and sends of transactions.

use laneway_core::ids::{BundleId, LaneId, QueueId};
use laneway_core::messages::DeliveryState::{self, InFlight};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::jobs::JobEnd;
use laneway_core::messages::settlement::Settlement;
use laneway_core::messages::{Operation, Position, Rejection, Settle, SettleAction};
use laneway_core::reply::{Pushed, PushedItem};
use laneway_core::state::{MessageFailure, MessagePart};
use laneway_core::time::LeaseTime;

use super::MessageModel;

/// A message that a prepared transaction acknowledges stays in flight for ever.
const HELD: DeliveryState = InFlight(LeaseTime(u64::MAX));

#[derive(Clone, Debug)]
pub(super) struct Prepared {
    parts: Vec<MessagePart>,
    /// The held messages, each with its state before.
    held: Vec<(Position, DeliveryState)>,
}

impl MessageModel {
    pub(super) fn check_part(&self, part: &MessagePart) -> Result<(), MessageFailure> {
        let gone = MessageFailure::Queue(Rejection::QueueGone);
        let queue = self.queues.get(&part.queue).ok_or(gone)?;
        for (at, receipt) in (0..).zip(&part.acks) {
            if self
                .find(queue, receipt.position)
                .is_some_and(|at| self.messages[at].state == HELD)
            {
                return Err(MessageFailure::Queue(Rejection::KeyPending));
            }
            let checked = self.check_receipt(queue, *receipt);
            checked.map_err(|error| MessageFailure::Receipt(at, error))?;
        }
        if part.send.version < queue.version && !part.send.lanes.is_empty() {
            return Err(MessageFailure::Queue(Rejection::Outdated));
        }
        let stored = (0..).zip(part.items()).find(|(_, item)| item.known.is_some());
        stored.map_or(Ok(()), |(at, _)| Err(MessageFailure::Duplicate(at)))
    }

    pub(super) fn prepare(&mut self, id: BundleId, parts: Vec<MessagePart>) {
        let mut held = Vec::new();
        for message in &mut self.messages {
            let mut acks = parts.iter().flat_map(|part| &part.acks);
            if acks.any(|receipt| receipt.position == message.position) {
                held.push((message.position, std::mem::replace(&mut message.state, HELD)));
            }
        }
        self.prepared.insert(id, Prepared { parts, held });
    }

    pub(super) fn finish(&mut self, id: BundleId, commit: bool) -> Vec<Option<Pushed>> {
        let Some(Prepared { parts, held }) = self.prepared.remove(&id) else {
            return Vec::new();
        };
        if commit {
            return self.commit(parts);
        }
        for (position, state) in held {
            if let Some(message) = self.messages.iter_mut().find(|it| it.position == position) {
                message.state = state;
            }
        }
        Vec::new()
    }

    pub(super) fn commit(&mut self, parts: Vec<MessagePart>) -> Vec<Option<Pushed>> {
        let sent = parts.into_iter().map(|part| self.commit_part(part)).collect();
        self.advance_workflows();
        sent
    }

    fn commit_part(&mut self, mut part: MessagePart) -> Option<Pushed> {
        let queue = self.queues.get(&part.queue).cloned()?;
        let receipts = part.acks.iter().map(|receipt| (*receipt, SettleAction::Ack));
        let acks = Settle {
            receipts: receipts.collect(),
            lenient: false,
        };
        self.settle(&queue, &acks, JobEnd::Succeeded);
        self.release_successors();
        // The queue may have changed since the check.
        part.send.version = queue.version;
        let sent = self.send(&queue, part.send, &part.controls, &part.keeps).ok()?;
        self.release_successors();
        let items = sent.into_iter().map(|sent| PushedItem {
            offset: sent.offset,
            wall: sent.wall,
            duplicate: sent.duplicate,
        });
        Some(Pushed {
            lane: LaneId(0),
            items: items.collect(),
        })
    }

    /// Whether the operation names a held message.
    pub(super) fn must_wait(&self, queue: QueueId, operation: &Operation) -> bool {
        let named: Vec<Position> = match operation {
            _ if self.prepared.is_empty() => return false,
            Operation::Settle(settle)
            | Operation::Control(
                ControlOp::Report(settle, _)
                | ControlOp::SettleExpired(settle)
                | ControlOp::GiveBack(settle, _)
                | ControlOp::SettleWith(Settlement { settle, .. }),
            ) => settle.receipts.iter().map(|it| it.0.position).collect(),
            Operation::Transfer(transfers) | Operation::Control(ControlOp::Transfer(transfers, _)) => {
                transfers.iter().map(|it| it.receipt.position).collect()
            }
            Operation::Control(ControlOp::ReplayEdited(edit)) => vec![edit.position()],
            Operation::Intervene(actions) => actions.iter().map(|it| it.0).collect(),
            _ => return false,
        };
        let mut messages = self.messages.iter();
        messages.any(|it| it.queue == queue && it.state == HELD && named.contains(&it.position))
    }
}
