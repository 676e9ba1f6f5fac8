//! Gives a dead letter its job's record again, so that the replay that follows continues the job.

use crate::ids::QueueId;
use crate::messages::jobs::{JobEnd, JobRecord, RestoredJob};
use crate::partition::messages::Engine;

impl Engine<'_> {
    /// Does nothing if the dead letter has a record, or if a later job has taken its id.
    pub(crate) fn restore_job(&mut self, holder: QueueId, job: &RestoredJob) {
        let (tables, now) = (&*self.tables, self.now.wall);
        let old_ids = [Some(job.id), tables.job_id(job.dead_letter)]
            .into_iter()
            .flatten();
        if tables.message_at(holder, job.dead_letter).is_none()
            || tables.lanes[&job.dead_letter.lane].name.source.is_none()
            || tables.queue(job.queue).is_none()
            || job.id.slot() != job.dead_letter.lane.slot()
            || old_ids.clone().any(|id| tables.locate_job(id, now).is_some())
            || self.check_record_room(1).is_err()
        {
            return;
        }
        // These have expired, but a round may not have removed them yet.
        for id in old_ids {
            let Some(member) = self.tables.stored_job(id).map(|old| old.member) else {
                self.remove_legacy_job(id);
                continue;
            };
            self.remove_record(id);
            if let Some(member) = member {
                self.tables.classify_step(member.workflow, member.step);
            }
        }
        let record = JobRecord {
            keep_seconds: job.keep_seconds,
            position: Some(job.dead_letter),
            end: Some((now, JobEnd::DeadLettered)),
            details: Some(self.new_details(job.id.slot(), &job.options, now)),
            ..self.new_record(job.queue, job.sent, job.seed)
        };
        self.remove_lists(job.id);
        self.insert_record(job.id, record);
    }
}
