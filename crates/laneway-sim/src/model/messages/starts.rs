//! What feature level 6 adds to jobs: a last attempt counts only once its worker has confirmed the start.

use laneway_core::internal::jobs::{JobStart, LEASE_EXPIRED, NEVER_STARTED};
use laneway_core::messages::{Leased, MessageReply, Position, Queue, Receipt};

use super::MessageModel;

const RETURNS_MAX: u8 = 5;

impl MessageModel {
    pub(super) fn start_mut(&mut self, position: Position) -> Option<&mut JobStart> {
        let id = self.open_job(position)?;
        Some(&mut self.record_mut(id).row.start)
    }

    pub(super) fn set_pending(&mut self, position: Position, is_pending: bool) {
        if let Some(start) = self.start_mut(position) {
            start.is_pending = is_pending;
        }
    }

    pub(super) fn await_starts(&mut self, queue: &Queue, batch: &[Leased]) {
        let by_queue = queue.settings.dead_letter.as_ref().map(|it| it.receives_max);
        for leased in batch {
            let position = leased.receipt.position;
            let limit = self.own_retry(position).attempts_max.or(by_queue);
            self.set_pending(position, limit == Some(leased.receive_count));
        }
    }

    pub(super) fn confirm_starts(&mut self, queue: &Queue, receipts: &[Receipt]) -> MessageReply {
        let results = receipts.iter().map(|receipt| {
            self.check_receipt(queue, *receipt)?;
            self.set_pending(receipt.position, false);
            Ok(())
        });
        MessageReply::Settled {
            results: results.collect(),
            dead_letters_due: false,
        }
    }

    /// The error of an attempt whose lease has expired, or `None` if the attempt is given back.
    pub(super) fn expire_start(&mut self, position: Position) -> Option<&'static str> {
        let Some(start) = self.start_mut(position) else {
            return Some(LEASE_EXPIRED);
        };
        let old = std::mem::take(start);
        match old.is_pending {
            false => Some(LEASE_EXPIRED),
            true if old.returns == RETURNS_MAX => Some(NEVER_STARTED),
            true => {
                start.returns = old.returns + 1;
                None
            }
        }
    }
}
