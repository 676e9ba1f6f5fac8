//! The acks and sends of a transaction on message queues.

use serde::{Deserialize, Serialize};

use crate::ids::{QueueId, Slot};
use crate::messages::controls::ControlItem;
use crate::messages::jobs::Keep;
use crate::messages::{Position, Receipt, ReceiptError, Rejection, SendBatch, SendItem};
use crate::time::LeaseTime;

/// What a transaction does to one message queue in one partition: first the acks, then the sends.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MessagePart {
    pub queue: QueueId,
    pub acks: Vec<Receipt>,
    /// Its blocks are ranges of the transaction's frames. An item that is `known` rolls the transaction back.
    pub send: SendBatch,
    /// One for each item of the send.
    pub controls: Vec<ControlItem>,
    /// One for each item of the send.
    pub keeps: Vec<Keep>,
}

impl MessagePart {
    pub fn items(&self) -> impl Iterator<Item = &SendItem> {
        self.send.lanes.iter().flat_map(|lane| &lane.items)
    }

    pub fn dedup_keys(&self) -> impl Iterator<Item = u128> {
        self.items().filter_map(|item| item.dedup_key)
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        let acked = self.acks.iter().map(|receipt| receipt.position.lane.slot());
        acked.chain(self.send.lanes.iter().map(|lane| lane.slot))
    }

    /// Moves its blocks, because its frames now follow this many other bytes.
    pub fn shift(&mut self, bytes: u32) {
        for lane in &mut self.send.lanes {
            lane.block.at += bytes;
        }
        for block in self.keeps.iter_mut().filter_map(Keep::block_mut) {
            block.at += bytes;
        }
    }

    /// Whether a part from a disk or a peer can be applied, with frames of this size.
    pub fn is_sound(&self, frames_bytes: u32) -> bool {
        let arguments = self
            .keeps
            .iter()
            .filter_map(|keep| Some(keep.options()?.arguments));
        let blocks = self.send.lanes.iter().map(|lane| lane.block).chain(arguments);
        let mut ends = blocks.map(|block| block.at.checked_add(block.bytes));
        self.items().count() == self.controls.len()
            && self.keeps.len() == self.controls.len()
            && ends.all(|end| end.is_some_and(|end| end <= frames_bytes))
    }
}

/// Why a [`MessagePart`] cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MessageFailure {
    /// `KeyPending` means that another transaction holds one of its messages.
    Queue(Rejection),
    /// The ack with this index has no live receipt.
    Receipt(u32, ReceiptError),
    /// The dedup id of the item with this index is already stored.
    Duplicate(u32),
}

/// The message queues' share of a prepared transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreparedMessages {
    /// Their blocks are ranges of the prepared payload.
    pub(crate) parts: Vec<MessagePart>,
    /// The deadlines that the acknowledged messages get back if the transaction aborts.
    pub(crate) deadlines: Vec<(QueueId, Position, LeaseTime)>,
}
