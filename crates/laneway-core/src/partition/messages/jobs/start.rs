//! Giving back an attempt that did not start: its lease ended unconfirmed, or its worker declined it.

use crate::ids::QueueId;
use crate::messages::jobs::{AttemptEnd, JobId, JobStart, START_RETURNS_MAX};
use crate::messages::settlement::NackReason;
use crate::messages::{DeliveryState, MessageKey, MessageReply, Position, Receipt, SettleAction};
use crate::partition::messages::edit::search;
use crate::partition::messages::{Engine, plus_seconds};

/// The longest of the libraries' default delays.
const DOUBLED_SECONDS_MAX: u32 = 300;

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

    /// Turns a nack into a release with a delay, if its reason says so. Changes nothing if it returns `None`.
    pub(crate) fn release_nacked(
        &mut self,
        queue: QueueId,
        receipt: Receipt,
        action: &SettleAction,
        reason: NackReason,
    ) -> Option<()> {
        let SettleAction::Nack { delay_seconds, error } = action else {
            return None;
        };
        self.check_receipt(queue, receipt).ok()?;
        let seconds = match reason {
            NackReason::Release | NackReason::Interrupted => delay_seconds.unwrap_or(0),
            NackReason::UnknownJob => {
                self.count_unknown(queue, receipt.position, error.as_deref(), *delay_seconds)?
            }
            NackReason::Error | NackReason::DeadLetter => return None,
        };
        let now = self.now.lease;
        self.edit_messages(&[receipt.position], |_, message| {
            message.release();
            if seconds > 0 {
                message.state = DeliveryState::Delayed(plus_seconds(now, seconds));
            }
        });
        if reason == NackReason::Interrupted {
            self.interrupt_attempt(queue, receipt.position, AttemptEnd::Released);
        } else {
            self.undo_attempt(queue, receipt.position);
        }
        Some(())
    }

    /// Returns the backoff of an unknown job, or `None` if its attempt must fail.
    fn count_unknown(
        &mut self,
        queue: QueueId,
        position: Position,
        error: Option<&str>,
        delay: Option<u32>,
    ) -> Option<u32> {
        let (id, job) = self.tables.open_job_at(queue, position)?;
        let (settings, returns) = (&self.tables.queue(queue)?.settings, job.start.unknown_returns());
        if returns >= job.retry().unknown_returns_max(settings) {
            return None;
        }
        let deliveries = self
            .tables
            .record(position)?
            .receive_count
            .saturating_add(returns);
        let backoff = match delay {
            // The worker cannot back off, because it sees the same attempt each time.
            Some(delay) => delay
                .saturating_mul(1 << returns)
                .min(delay.max(DOUBLED_SECONDS_MAX)),
            None => job.retry().delay_after(settings, deliveries),
        };
        self.edit_record(id, |job| {
            job.start.count_unknown_return();
            job.error = error.map(Into::into).or_else(|| job.error.take());
        });
        Some(backoff)
    }

    /// Releases the jobs of a page whose leases have expired unconfirmed. The caller refreshes the lane.
    pub(crate) fn return_unstarted(&mut self, queue: QueueId, page: Position) {
        if !self.tables.has_jobs_in(page.lane) {
            return;
        }
        let mut unstarted = Vec::new();
        for record in self.tables.pages[&page].iter() {
            let position = Position {
                offset: record.offset,
                ..page
            };
            if matches!(record.state, DeliveryState::InFlight(deadline) if deadline <= self.now.lease)
                && let Some(id) = self.tables.job_id_at(queue, position)
                && let Some(start) = self.tables.stored_job(id).map(|job| job.start)
                && start.is_pending
                && start.lost_returns() < START_RETURNS_MAX
            {
                unstarted.push((position, id));
            }
        }
        if unstarted.is_empty() {
            return;
        }
        self.edit_page(page, |records| {
            for (position, _) in &unstarted {
                let at = search(records, position.offset).expect("it was found above");
                records[at].release();
            }
        });
        for (position, id) in unstarted {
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
