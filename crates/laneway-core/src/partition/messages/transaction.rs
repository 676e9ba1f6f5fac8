//! The acks and sends of transactions.
//!
//! A prepared part holds the messages that it acknowledges: they stay in flight without a deadline, and other
//! commands on them must be retried. Its sends are stored only at the commit, and limits are not checked
//! again then.
//!
//! A purge, retention or the deletion of the queue does not wait. It deletes a held message, as the ack would
//! have.

use std::sync::Arc;

use super::{Engine, MessageTables, ROUND_JOBS_MAX};
use crate::command::FinishBundle;
use crate::ids::{BundleId, LaneId, QueueId};
use crate::messages::controls::ControlOp;
use crate::messages::forms::settle_op;
use crate::messages::jobs::JobEnd;
use crate::messages::{
    DeliveryState, MessageCommand, Operation, Position, Receipt, ReceiptError, Rejection, Sent, Settle,
    SettleAction,
};
use crate::partition::PartitionMachine;
use crate::reply::{Effect, Pushed, PushedItem, StoreChange};
use crate::rows::RowKey;
use crate::state::{self, MessageFailure, MessagePart, PreparedMessages, StateKey, StateRow};

impl PartitionMachine {
    pub(in crate::partition) fn check_messages(
        &mut self,
        parts: &[MessagePart],
    ) -> Result<(), state::Rejection> {
        let engine = self.message_engine();
        for (at, part) in (0..).zip(parts) {
            engine
                .check_part(part)
                .map_err(|failure| state::Rejection::Messages(at, failure))?;
        }
        Ok(())
    }

    /// Keeps checked parts until the decision, and holds the messages that they acknowledge.
    pub(in crate::partition) fn prepare_messages(&mut self, id: BundleId, parts: Vec<MessagePart>) {
        if parts.is_empty() {
            return;
        }
        let (mut engine, mut deadlines) = (self.message_engine(), Vec::new());
        for part in &parts {
            for receipt in &part.acks {
                engine.edit_messages(&[receipt.position], |position, record| {
                    // A part may name a receipt twice.
                    if let DeliveryState::InFlight(deadline) = record.state
                        && record.state != DeliveryState::PREPARED
                    {
                        deadlines.push((part.queue, position, deadline));
                        record.state = DeliveryState::PREPARED;
                    }
                });
            }
        }
        engine.update_parking();
        let prepared = Arc::new(PreparedMessages { parts, deadlines });
        self.put_state_row(
            StateKey::PreparedMessages(id),
            StateRow::PreparedMessages(prepared),
        );
    }

    /// Returns the parts to commit. An abort returns none, and gives the held messages their deadlines back.
    pub(in crate::partition) fn finish_messages(
        &mut self,
        finish: &FinishBundle,
        effects: &mut Vec<Effect>,
    ) -> Vec<MessagePart> {
        let Some(prepared) = self.tables.state.messages.get(&finish.id).cloned() else {
            return Vec::new();
        };
        self.remove_row(RowKey::State(StateKey::PreparedMessages(finish.id)));
        let PreparedMessages { mut parts, deadlines } = Arc::unwrap_or_clone(prepared);
        if finish.commit {
            parts.iter_mut().for_each(|part| part.shift(finish.block.at));
            return parts;
        }
        let mut engine = self.message_engine();
        for (queue, position, deadline) in deadlines {
            if engine.tables.is_prepared(queue, position) {
                engine.edit_messages(&[position], |_, record| {
                    record.state = DeliveryState::InFlight(deadline)
                });
            }
        }
        engine.update_parking();
        effects.append(&mut engine.effects);
        Vec::new()
    }

    /// Applies checked parts, and returns the sends of each. `None`: its queue was deleted since the check.
    pub(in crate::partition) fn commit_messages(
        &mut self,
        parts: Vec<MessagePart>,
        changes: &mut Vec<StoreChange>,
        effects: &mut Vec<Effect>,
    ) -> Vec<Option<Pushed>> {
        let mut engine = self.message_engine();
        let results = parts.into_iter().map(|part| engine.commit_part(part)).collect();
        engine.run_round(ROUND_JOBS_MAX);
        engine.update_parking();
        changes.append(&mut engine.changes);
        effects.append(&mut engine.effects);
        results
    }

    /// Whether the command would settle, move or delete a message that a prepared transaction holds.
    pub(super) fn waits_for_transaction(&self, command: &MessageCommand) -> bool {
        let MessageCommand::Queue { queue, operation, .. } = command else {
            return false;
        };
        let is_held = |position| self.messages().is_prepared(*queue, position);
        match operation {
            _ if self.tables.state.messages.is_empty() => false,
            Operation::Settle(settle) | Operation::Control(settle_op!(settle)) => settle
                .receipts
                .iter()
                .any(|(receipt, _)| is_held(receipt.position)),
            Operation::Transfer(transfers) | Operation::Control(ControlOp::Transfer(transfers, _)) => {
                transfers
                    .iter()
                    .any(|transfer| is_held(transfer.receipt.position))
            }
            Operation::Control(ControlOp::ReplayEdited(edit)) => is_held(edit.position()),
            Operation::Intervene(actions) => actions.iter().any(|(position, _)| is_held(*position)),
            Operation::Send(_)
            | Operation::Receive(_)
            | Operation::Purge
            | Operation::Expire(_)
            | Operation::DeadLetter { .. }
            | Operation::Hold { .. }
            | Operation::HoldV2 { .. }
            | Operation::HoldDeadLetters { .. }
            | Operation::Import(_)
            | Operation::ImportUnexpired(_)
            | Operation::FinishBatch(_)
            | Operation::Control(_) => false,
        }
    }

    /// The FIFO groups that a part sends to.
    pub fn fifo_groups<'a>(
        &self,
        part: &'a MessagePart,
    ) -> impl Iterator<Item = (QueueId, &'a str)> + use<'a> {
        let is_fifo = self
            .messages()
            .queue(part.queue)
            .is_some_and(|queue| queue.is_fifo());
        let lanes = part.send.lanes.iter().filter(move |_| is_fifo);
        lanes.map(|lane| (part.queue, lane.group.as_str()))
    }

    /// The lanes and FIFO groups that a prepared transaction appends to.
    pub fn prepared_lanes(&self, id: BundleId) -> impl Iterator<Item = (QueueId, &str)> {
        let pushes = self
            .prepared(id)
            .into_iter()
            .flat_map(|prepared| &prepared.bundle.pushes);
        let parts = self
            .tables
            .state
            .messages
            .get(&id)
            .into_iter()
            .flat_map(|prepared| &prepared.parts);
        pushes
            .map(|push| (push.queue, push.lane.as_str()))
            .chain(parts.flat_map(move |part| self.fifo_groups(part)))
    }
}

impl MessageTables {
    fn is_prepared(&self, queue: QueueId, position: Position) -> bool {
        self.state_at(queue, position) == Some(DeliveryState::PREPARED)
    }
}

impl Engine<'_> {
    fn check_part(&self, part: &MessagePart) -> Result<(), MessageFailure> {
        if self.tables.queue(part.queue).is_none() {
            return Err(MessageFailure::Queue(Rejection::QueueGone));
        }
        for (at, receipt) in (0..).zip(&part.acks) {
            if self.tables.is_prepared(part.queue, receipt.position) {
                return Err(MessageFailure::Queue(Rejection::KeyPending));
            }
            self.check_receipt(part.queue, *receipt)
                .map_err(|error| MessageFailure::Receipt(at, error))?;
        }
        self.check_send(part.queue, &part.send)
            .map_err(MessageFailure::Queue)?;
        if let Some((at, _)) = (0..).zip(part.items()).find(|(_, item)| item.known.is_some()) {
            return Err(MessageFailure::Duplicate(at));
        }
        let mut controls = part.controls.iter();
        if controls.any(|item| item.due.is_some() || item.unique.is_some() || item.ttl_ms.is_some()) {
            self.check_control_room(part.queue)
                .map_err(MessageFailure::Queue)?;
        }
        self.check_record_room(part.keeps.iter().filter(|keep| keep.is_job()).count())
            .map_err(MessageFailure::Queue)
    }

    /// Unlike a plain ack, a repeated one fails. Otherwise the rest of its transaction would be applied
    /// twice.
    pub(super) fn check_receipt(&self, queue: QueueId, receipt: Receipt) -> Result<(), ReceiptError> {
        self.tables.check_receipt(queue, receipt, self.now.lease)
    }

    fn commit_part(
        &mut self,
        MessagePart {
            queue,
            acks,
            send,
            controls,
            keeps,
        }: MessagePart,
    ) -> Option<Pushed> {
        self.tables.queue(queue)?;
        let receipts = acks.into_iter().map(|receipt| (receipt, SettleAction::Ack));
        let settle = Settle {
            receipts: receipts.collect(),
            lenient: false,
        };
        self.job_end = JobEnd::Succeeded;
        self.settle(queue, &settle);
        self.job_end = JobEnd::Cancelled;
        // A send may take the unique key of a message that was just acknowledged.
        self.release_successors();
        let sent = self.store_controlled(queue, send, &controls, &keeps).into_iter();
        self.release_successors();
        let items = sent.map(
            |Sent {
                 offset,
                 wall,
                 duplicate,
             }| PushedItem {
                offset,
                wall,
                duplicate,
            },
        );
        Some(Pushed {
            lane: LaneId(0),
            items: items.collect(),
        })
    }
}
