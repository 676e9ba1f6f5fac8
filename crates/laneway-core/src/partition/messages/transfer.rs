//! Removing chosen messages and appending their replacements to another queue, in one step.

use super::Engine;
use crate::ids::QueueId;
use crate::messages::controls::MovedKey;
use crate::messages::{
    DeliveryState, LaneName, MessageReply, ReceiptError, Rejection, TRACKED_MESSAGES_MAX, Transfer,
};

impl Engine<'_> {
    pub(super) fn transfer(
        &mut self,
        queue: QueueId,
        transfers: &[Transfer],
        keys: &[MovedKey],
    ) -> Result<MessageReply, Rejection> {
        for (target, _) in transfers.iter().filter_map(|transfer| transfer.to) {
            self.tables.queue(target).ok_or(Rejection::QueueGone)?;
            if self.tables.limited_records(target) >= TRACKED_MESSAGES_MAX {
                return Err(Rejection::TrackedFull);
            }
        }
        Ok(MessageReply::Settled {
            results: transfers
                .iter()
                .map(|transfer| self.transfer_one(queue, transfer, keys))
                .collect(),
            dead_letters_due: false,
        })
    }

    fn transfer_one(
        &mut self,
        queue: QueueId,
        transfer: &Transfer,
        keys: &[MovedKey],
    ) -> Result<(), ReceiptError> {
        let position = transfer.receipt.position;
        let lane = self.tables.lane(queue, position.lane).ok_or(ReceiptError::Gone)?;
        let name = LaneName {
            source: None,
            ..lane.name.clone()
        };
        let message = self.tables.messages_from(position).next();
        let message = message.filter(|message| {
            message.position == position && message.state() != DeliveryState::Held && message.due().is_none()
        });
        if message.ok_or(ReceiptError::Gone)?.receipt() != transfer.receipt {
            return Err(ReceiptError::Superseded);
        }
        let key = transfer
            .to
            .map_or(Ok(None), |(target, _)| self.moved_key(target, keys, position));
        let key = key.map_err(|()| ReceiptError::Superseded)?;
        let job = transfer
            .to
            .and_then(|(target, _)| self.detach_job(position, target));
        self.edit_messages(&[position], |_, record| record.state = DeliveryState::Done);
        if let Some((target, block)) = transfer.to {
            let moved = self.append_moved(target, name, None, block);
            self.hold_key(moved, key);
            self.resume_job(job, moved);
        }
        Ok(())
    }
}
