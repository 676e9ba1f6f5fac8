//! Finding finished records, and deleting them before their `keep` has passed.

use crate::messages::jobs::{DeleteRecords, JobId, JobRecord, RecordFilter, RecordKind};
use crate::messages::workflows::WorkflowId;
use crate::partition::messages::{Engine, MessageTables};
use crate::time::WallTime;

/// Records that one search visits.
const SCAN_MAX: usize = 16_384;

fn is_old_enough(ended: Option<WallTime>, age_seconds: u32, now: WallTime) -> bool {
    ended.is_some_and(|ended| ended.plus_seconds(age_seconds.into()) <= now)
}

/// Takes up to `limit` ids that match, and says at which id the search stopped.
fn first_matches(all: impl Iterator<Item = (u128, bool)>, limit: usize) -> (Vec<u128>, Option<u128>) {
    let mut found = Vec::new();
    for (scanned, (id, matches)) in all.enumerate() {
        if scanned == SCAN_MAX || found.len() == limit {
            return (found, Some(id));
        }
        found.extend(matches.then_some(id));
    }
    (found, None)
}

/// Merges two ascending lists.
fn ascending<T: Ord>(a: impl Iterator<Item = T>, b: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let (mut a, mut b) = (a.peekable(), b.peekable());
    std::iter::from_fn(move || {
        let first = a.next_if(|next| b.peek().is_none_or(|other| next < other));
        first.or_else(|| b.next())
    })
}

impl MessageTables {
    /// The ids of up to `limit` matching records, ascending from `from`, and the first id that was not looked
    /// at.
    pub fn finished_records(
        &self,
        filter: &RecordFilter,
        from: u128,
        limit: usize,
        now: WallTime,
    ) -> (Vec<u128>, Option<u128>) {
        let (project, queue) = (filter.project.as_str(), filter.queue.as_ref());
        match filter.kind {
            RecordKind::Job => {
                let awake = self.records.range(JobId(from)..).map(|(id, _)| *id);
                let jobs = ascending(awake, self.dormant_from(JobId(from))).map(|id| {
                    let matches = self.stored_job(id).is_some_and(|record| {
                        *record.project == *project
                            && queue.is_none_or(|queue| *record.queue_name == **queue)
                            && self.is_deletable(&record, filter.age_seconds, now)
                    });
                    (id.0, matches)
                });
                let packed = self.legacy_jobs_from(JobId(from)).map(|packed| {
                    let matches = *packed.pack.project == *project
                        && queue.is_none_or(|queue| *packed.pack.queue_name == **queue)
                        && is_old_enough(Some(packed.job.ended), filter.age_seconds, now)
                        && packed.is_live(now);
                    (packed.job.id.0, matches)
                });
                first_matches(ascending(jobs, packed), limit)
            }
            RecordKind::Workflow => {
                let workflows = self.workflows.range(WorkflowId(from)..).map(|(id, workflow)| {
                    let matches = workflow.matches(filter, now) && !self.is_partly_packed(*id, workflow);
                    (id.0, matches)
                });
                first_matches(workflows, limit)
            }
        }
    }

    /// A job of a purged or deleted queue has ended, even if no trim has recorded that yet. A job that has
    /// a dead letter stays.
    pub(super) fn is_deletable(&self, record: &JobRecord, age_seconds: u32, now: WallTime) -> bool {
        let is_retired = || {
            record
                .position
                .is_some_and(|at| self.live_lane(at.lane).is_none())
        };
        let ended = record
            .end
            .map(|(at, _)| at)
            .or_else(|| is_retired().then_some(now));
        let may_go = match self.is_kept_for_message(record) {
            true => is_retired(),
            false => record.expires().is_none_or(|expires| now < expires),
        };
        may_go && !record.is_held_by_others() && is_old_enough(ended, age_seconds, now)
    }
}

impl Engine<'_> {
    /// Checks each record again, because a job may have been replayed or replaced since the leader chose it.
    pub(crate) fn delete_records(&mut self, command: &DeleteRecords) {
        for &id in &command.ids {
            match command.kind {
                RecordKind::Job => self.delete_job(JobId(id), command.age_seconds),
                RecordKind::Workflow => self.delete_workflow(WorkflowId(id), command.age_seconds),
            }
        }
    }

    fn delete_job(&mut self, id: JobId, age_seconds: u32) {
        let record = self.tables.stored_job(id);
        if record.is_some_and(|record| self.tables.is_deletable(&record, age_seconds, self.now.wall)) {
            self.remove_record(id);
            self.remove_lists(id);
        } else if let Some(packed) = self.tables.live_legacy_job(id, self.now.wall)
            && is_old_enough(Some(packed.job.ended), age_seconds, self.now.wall)
        {
            self.remove_legacy_job(id);
            self.remove_lists(id);
        }
    }

    /// The workflow expires at once, and rounds remove its rows, of which there may be many.
    fn delete_workflow(&mut self, id: WorkflowId, age_seconds: u32) {
        let ended = self.tables.workflows.get(&id).and_then(|workflow| workflow.ended);
        if is_old_enough(ended, age_seconds, self.now.wall) {
            self.edit_workflow(id, |workflow| workflow.plan.keep_seconds = 0);
        }
    }
}
