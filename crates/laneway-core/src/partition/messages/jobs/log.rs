//! Storing a job's log. See `docs/adr/2027-01-03-a-jobs-log.md`.

use crate::ids::QueueId;
use crate::messages::jobs::NewLog;
use crate::messages::{MessageReply, ReceiptError};
use crate::partition::messages::Engine;

impl Engine<'_> {
    pub(crate) fn store_logs(&mut self, queue: QueueId, logs: &[NewLog]) -> MessageReply {
        MessageReply::Settled {
            results: logs.iter().map(|log| self.store_log(queue, log)).collect(),
            dead_letters_due: false,
        }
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
        Ok(())
    }
}
