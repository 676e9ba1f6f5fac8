//! Giving back a last attempt whose lease ends before its worker has confirmed the start.

use crate::ids::QueueId;
use crate::messages::jobs::{JobId, JobStart, START_RETURNS_MAX};
use crate::messages::{DeliveryState, MessageKey, MessageReply, Position, Receipt};
use crate::partition::messages::Engine;

impl Engine<'_> {
    /// Succeeds for every live receipt, so a repeat succeeds too.
    pub(crate) fn confirm_starts(&mut self, queue: QueueId, receipts: &[Receipt]) -> MessageReply {
        let results = receipts.iter().map(|receipt| {
            self.check_receipt(queue, *receipt)?;
            if let Some(id) = self.tables.job_id_at(queue, receipt.position) {
                self.edit_start(id, |start| start.is_pending = false);
            }
            Ok(())
        });
        MessageReply::Settled {
            results: results.collect(),
            dead_letters_due: false,
        }
    }

    /// Releases the jobs of a page whose leases have expired unconfirmed. The caller refreshes the lane.
    pub(crate) fn return_unstarted(&mut self, queue: QueueId, page: Position) {
        if !self.tables.has_jobs_in(page.lane) {
            return;
        }
        let mut unstarted = Vec::new();
        for (at, record) in self.tables.pages[&page].iter().enumerate() {
            let position = Position {
                offset: record.offset,
                ..page
            };
            if matches!(record.state, DeliveryState::InFlight(deadline) if deadline <= self.now.lease)
                && let Some(id) = self.tables.job_id_at(queue, position)
                && let Some(start) = self.tables.stored_job(id).map(|job| job.start)
                && start.is_pending
                && start.returns < START_RETURNS_MAX
            {
                unstarted.push((at, position, id));
            }
        }
        if unstarted.is_empty() {
            return;
        }
        self.edit_page(page, |records| {
            for (at, ..) in &unstarted {
                records[*at].release();
            }
        });
        for (_, position, id) in unstarted {
            self.undo_attempt(queue, position);
            self.edit_start(id, |start| start.returns += 1);
        }
    }

    /// No index sees a start.
    pub(super) fn edit_start(&mut self, id: JobId, edit: impl FnOnce(&mut JobStart)) {
        self.wake_job(id);
        let old = self.tables.records[&id].start;
        let mut start = old;
        edit(&mut start);
        if start != old {
            self.touch(MessageKey::JobRecord(id));
            let record = self.tables.records.get_mut(&id);
            record.expect("the caller checked the record").start = start;
        }
    }
}
