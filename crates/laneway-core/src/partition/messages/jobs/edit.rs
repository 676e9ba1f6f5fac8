//! Replaying a dead job with new arguments.

use std::slice;

use crate::ids::QueueId;
use crate::messages::jobs::{EditedReplay, JobId};
use crate::messages::{MessageReply, Rejection};
use crate::partition::messages::Engine;

impl Engine<'_> {
    pub(crate) fn replay_edited(
        &mut self,
        queue: QueueId,
        edit: &EditedReplay,
    ) -> Result<MessageReply, Rejection> {
        let is_open = |engine: &Self, id| engine.tables.stored_job(id).is_some_and(|job| job.end.is_none());
        let dead_job = self
            .tables
            .job_id(edit.position())
            .filter(|id| !is_open(self, *id));
        let reply = self.transfer(queue, slice::from_ref(&edit.transfer), edit.key.as_slice())?;
        if let Some(id) = dead_job.filter(|id| is_open(self, *id)) {
            self.replace_arguments(id, edit);
            self.clear_memos(id);
            self.remove_lists(id);
        }
        Ok(reply)
    }

    fn replace_arguments(&mut self, id: JobId, edit: &EditedReplay) {
        let has_details = self.tables.records[&id].details.is_some();
        let frame = has_details.then(|| self.values().store(id.slot(), edit.arguments));
        let mut unused = Vec::new();
        self.edit_record(id, |job| {
            unused.extend(job.progress.take());
            job.value_bytes[0] = 0;
            if let Some((details, frame)) = job.details.as_mut().zip(frame) {
                unused.push(std::mem::replace(&mut details.arguments, frame));
                details.argument_bytes = edit.arguments.bytes;
                details.spec.is_truncated = edit.is_truncated;
            }
        });
        for frame in unused {
            self.values().release(id.slot(), frame);
        }
    }
}
