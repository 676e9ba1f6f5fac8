//! Reading the records of jobs. An expired one counts as missing, whether or not a round has removed it.

use crate::ids::{Offset, QueueId, Slot};
use crate::messages::Position;
use crate::messages::jobs::{JobEnd, JobId, JobRecord, JobState, JobView};
use crate::messages::workflows::Phase;
use crate::partition::messages::MessageTables;
use crate::partition::messages::workflows::started::Activity;
use crate::time::WallTime;

#[doc(hidden)]
impl MessageTables {
    /// The job of a message in this queue. A dead letter is none.
    pub fn job_id_at(&self, queue: QueueId, position: Position) -> Option<JobId> {
        let is_running_here = |record: &JobRecord| record.queue == queue && record.end.is_none();
        self.job_id(position)
            .filter(|id| is_running_here(&self.records[id]))
    }

    pub fn job_view(&self, id: JobId, now: WallTime) -> Option<JobView> {
        let mut record = self.live_record(id, now)?.clone();
        let state = self.job_state(&record, now);
        if let Some(position) = record.position.filter(|_| record.end.is_none()) {
            record.add_attempts(self.record(position));
            if self.live_lane(position.lane).is_none() {
                record.end = Some((now, self.retired_end(position)));
            }
        }
        let step = record.member.map(|member| {
            let plan = &self.workflows[&member.workflow].plan;
            plan.steps[usize::from(member.step)].name.clone()
        });
        Some(JobView {
            id,
            state,
            record,
            step,
        })
    }

    /// The size of the results and progress of all jobs.
    pub fn job_value_bytes(&self) -> u64 {
        self.index.jobs.value_bytes
    }

    /// What a project's jobs and workflows count towards its quota, with their results and progress.
    pub fn record_bytes(&self, project: &str) -> u64 {
        self.index.jobs.stored_bytes.get(project).copied().unwrap_or(0)
    }

    pub fn record_count(&self) -> usize {
        self.records.len() + self.workflows.len()
    }

    pub fn has_records(&self) -> bool {
        self.record_count() > 0
    }
}

impl MessageTables {
    /// The results and progress in the value lanes.
    pub(crate) fn values(&self) -> impl Iterator<Item = (Slot, Offset)> {
        self.records.iter().flat_map(|(id, record)| {
            let offsets = [record.progress, record.result].into_iter().flatten();
            offsets.map(|offset| (id.slot(), offset))
        })
    }

    /// The job of a message, also of a dead letter.
    pub(crate) fn job_id(&self, position: Position) -> Option<JobId> {
        self.index.jobs.by_position.get(&position).copied()
    }

    /// Whether the message waits for the start of its step.
    pub(crate) fn waits_for_step(&self, position: Position) -> bool {
        let member = self.job_id(position).and_then(|id| self.records[&id].member);
        member.is_some_and(|member| matches!(member.phase, Phase::Held(_)))
    }

    pub(crate) fn live_record(&self, id: JobId, now: WallTime) -> Option<&JobRecord> {
        let record = self.records.get(&id)?;
        let is_live = match record.member {
            Some(member) => self.workflow(member.workflow, now).is_some(),
            None => record.expires().is_none_or(|expires| now < expires),
        };
        is_live.then_some(&**record)
    }

    /// How the job of a message in a lane that awaits its sweep has ended.
    pub(super) fn retired_end(&self, position: Position) -> JobEnd {
        if self.queues.contains_key(&self.lanes[&position.lane].queue) {
            JobEnd::Purged
        } else {
            JobEnd::QueueDeleted
        }
    }

    fn job_state(&self, record: &JobRecord, now: WallTime) -> JobState {
        if let Some((_, end)) = record.end {
            return end.state();
        }
        let Some(message) = record.position.and_then(|at| self.message_at(record.queue, at)) else {
            return JobState::Failed;
        };
        Activity::of(message.record).state(now)
    }
}
