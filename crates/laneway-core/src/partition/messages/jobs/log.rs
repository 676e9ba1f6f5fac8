//! Storing a job's log. See `docs/adr/2027-01-03-a-jobs-log.md`.

use crate::command::Block;
use crate::ids::{Offset, QueueId};
use crate::messages::jobs::{JobId, LogGap, NewLog};
use crate::messages::{MessageReply, Receipt, ReceiptError};
use crate::partition::messages::Engine;
use crate::reply::Effect;

impl Engine<'_> {
    pub(crate) fn store_logs(&mut self, queue: QueueId, logs: &[NewLog]) -> MessageReply {
        MessageReply::Settled {
            results: logs.iter().map(|log| self.store_log(queue, log)).collect(),
            dead_letters_due: false,
        }
    }

    /// Stores a log that travels in a settle. A failure marks the log, because it must not fail the job.
    pub(crate) fn write_log(
        &mut self,
        queue: QueueId,
        receipt: Receipt,
        replaces: Option<Offset>,
        block: Block,
    ) {
        let Some((id, frame, gap)) = self.log_of(queue, receipt) else {
            return;
        };
        let replaces = replaces.unwrap_or(frame);
        if self
            .store_log(
                queue,
                &NewLog {
                    receipt,
                    replaces,
                    block,
                },
            )
            .is_err()
        {
            self.mark_log_gap(queue, receipt);
        } else if gap == Some(LogGap::of(receipt)) {
            // Each log has all of its delivery's lines.
            self.set_log_gap(id, None);
        }
    }

    pub(crate) fn mark_log_gap(&mut self, queue: QueueId, receipt: Receipt) {
        if let Some((id, _, None)) = self.log_of(queue, receipt) {
            self.set_log_gap(id, Some(LogGap::of(receipt)));
        }
    }

    /// The running job of a receipt, the frame of its log, and its gap.
    fn log_of(&self, queue: QueueId, receipt: Receipt) -> Option<(JobId, Offset, Option<LogGap>)> {
        self.check_receipt(queue, receipt).ok()?;
        let (id, job) = self.tables.open_job_at(queue, receipt.position)?;
        let details = job.details.as_ref()?;
        Some((id, details.arguments, details.spec.log_gap))
    }

    fn set_log_gap(&mut self, id: JobId, gap: Option<LogGap>) {
        self.edit_record(id, |job| {
            job.details
                .as_mut()
                .expect("a job with a log has details")
                .spec
                .log_gap = gap;
        });
    }

    fn store_log(&mut self, queue: QueueId, log: &NewLog) -> Result<(), ReceiptError> {
        self.check_receipt(queue, log.receipt)?;
        let job = self.tables.open_job_at(queue, log.receipt.position);
        let current = job.and_then(|(id, job)| Some((id, job.details.as_ref()?.arguments)));
        let (id, _) = current
            .filter(|(_, frame)| *frame == log.replaces)
            .ok_or(ReceiptError::Superseded)?;
        let frame = self.values().store(id.slot(), log.block);
        self.edit_record(id, |job| {
            let details = job.details.as_mut().expect("the job has a frame of arguments");
            (details.arguments, details.argument_bytes) = (frame, log.block.bytes);
        });
        self.values().release(id.slot(), log.replaces);
        self.effects.push(Effect::JobChanged(id.0));
        Ok(())
    }
}
