//! Reading the records of jobs. An expired one counts as missing, whether or not a round has removed it.

use std::borrow::Cow;

use crate::ids::{Offset, QueueId, SLOTS, Slot};
use crate::messages::controls::NOT_DUE;
use crate::messages::jobs::{JobEnd, JobId, JobRecord, JobState, JobView, JobWait, Located};
use crate::messages::workflows::Phase;
use crate::messages::{DeliveryState, Position};
use crate::partition::messages::MessageTables;
use crate::partition::messages::workflows::started::Activity;
use crate::time::{Stamps, WallTime};

impl MessageTables {
    /// The job of a message in this queue. A dead letter is none.
    pub fn job_id_at(&self, queue: QueueId, position: Position) -> Option<JobId> {
        self.open_job_at(queue, position).map(|(id, _)| id)
    }

    /// The job that holds a unique key. If a replacement waits behind it, that one.
    pub fn unique_job(&self, queue: QueueId, key: u128) -> Option<JobId> {
        self.queue(queue)?;
        let holders = self.holders(queue, key).into_iter();
        let (position, _) = holders.max_by_key(|(_, row)| row.follows)?;
        self.job_id_at(queue, position)
    }

    pub fn job_view(&self, id: JobId, now: WallTime) -> Option<JobView> {
        let mut record = self.live_record(id, now)?.into_owned();
        let state = self.job_state(&record, now);
        record.trim_waits();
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
            wait: None,
        })
    }

    /// The record, if it has a row of its own.
    pub fn job_record(&self, id: JobId) -> Option<&JobRecord> {
        self.records.get(&id).map(|record| &**record)
    }

    /// It does not look into record packs.
    pub fn locate_job(&self, id: JobId, now: WallTime) -> Option<Located> {
        let packed = || Some(Located::Legacy(id, self.live_legacy_job(id, now)?.pack.frame));
        let view = self.job_view(id, now);
        view.map(|view| Located::Record(Box::new(view))).or_else(packed)
    }

    /// A job whose id differs from `like` at most in its slot.
    pub fn job_in_any_slot(&self, like: JobId, now: WallTime) -> Option<JobId> {
        let ids = like.in_slot(Slot(0))..=like.in_slot(Slot(SLOTS - 1));
        let packed = self
            .legacy_jobs_like(like)
            .map(|packed| packed.job.id)
            .chain(self.dormant_like(like));
        let mut all = self.records.range(ids.clone()).map(|(id, _)| *id).chain(packed);
        all.find(|id| ids.contains(id) && self.locate_job(*id, now).is_some())
    }

    /// `None` unless the job is waiting.
    pub fn job_wait(&self, job: &JobView, now: Stamps) -> Option<JobWait> {
        let position = job.record.position.filter(|_| job.state == JobState::Waiting)?;
        let message = self.record(position)?;
        match (message.due(), message.state) {
            _ if self.waits_for_step(position) => Some(JobWait::Step),
            (Some(NOT_DUE), _) => Some(JobWait::UniqueKey),
            (Some(due), _) if job.record.is_asleep() => Some(JobWait::Sleep(due)),
            (Some(due), _) => Some(JobWait::Time(due)),
            (None, DeliveryState::Delayed(until)) => {
                let due = WallTime(now.wall.0 + until.0.saturating_sub(now.lease.0));
                Some(if message.receive_count > 0 {
                    JobWait::Retry(due)
                } else {
                    JobWait::Time(due)
                })
            }
            (None, _) => None,
        }
    }

    /// The size of the values and packs of all jobs.
    pub fn job_value_bytes(&self) -> u64 {
        self.index.jobs.value_bytes
    }

    /// What a project's jobs and workflows count towards its quota, with their results and progress.
    pub fn record_bytes(&self, project: &str) -> u64 {
        self.index.jobs.stored_bytes.get(project).copied().unwrap_or(0)
    }

    /// Multiplies the limits on records, dormant jobs and their values. The raised limits take tens of
    /// gigabytes in one partition.
    pub fn limit_factor(&self) -> usize {
        if self.has_raised_limits { 32 } else { 1 }
    }

    /// Whether the partition has applied `KeepJobs`.
    pub fn keeps_jobs(&self) -> bool {
        self.keeps_jobs
    }

    pub fn record_count(&self) -> usize {
        self.records.len() + self.workflows.len()
    }

    pub fn has_records(&self) -> bool {
        self.record_count() > 0
            || !self.legacy_packs.is_empty()
            || !self.record_packs.is_empty()
            || !self.dormant.is_empty()
    }
}

impl MessageTables {
    /// The frames in the value lanes.
    pub(crate) fn values(&self) -> impl Iterator<Item = (Slot, Offset)> {
        let records = self
            .records
            .iter()
            .flat_map(|(id, record)| record.frames().map(|offset| (id.slot(), offset)));
        let dormant = self
            .dormant
            .values()
            .flat_map(|pack| pack.frames().map(|offset| (pack.span.lane.slot(), offset)));
        records
            .chain(dormant)
            .chain(self.legacy_packs.values().map(|pack| (pack.slot, pack.frame)))
            .chain(self.record_packs.keys().map(|id| (id.slot, id.frame)))
    }

    /// Where the message of a job is that has not ended.
    pub(super) fn open_position(&self, queue: QueueId, id: JobId, now: WallTime) -> Option<Position> {
        let job = self.live_record(id, now).filter(|job| job.end.is_none())?;
        job.position.filter(|at| self.lane(queue, at.lane).is_some())
    }

    pub(crate) fn open_job_at(
        &self,
        queue: QueueId,
        position: Position,
    ) -> Option<(JobId, Cow<'_, JobRecord>)> {
        let id = self.job_id(position)?;
        let record = self.stored_job(id)?;
        (record.queue == queue && record.end.is_none()).then_some((id, record))
    }

    /// Whether the message waits for the start of its step.
    pub(crate) fn waits_for_step(&self, position: Position) -> bool {
        let member = self.job_id(position).and_then(|id| self.job_record(id)?.member);
        member.is_some_and(|member| matches!(member.phase, Phase::Held(_)))
    }

    pub(crate) fn live_record(&self, id: JobId, now: WallTime) -> Option<Cow<'_, JobRecord>> {
        let record = self.stored_job(id)?;
        let is_live = match record.member {
            _ if self.is_kept_for_message(&record) => true,
            Some(member) => self.workflow(member.workflow, now).is_some(),
            None => record.expires().is_none_or(|expires| now < expires),
        };
        is_live.then_some(record)
    }

    /// Whether the record outlasts its `keep` and its workflow. A replay without it would repeat the memos.
    pub(crate) fn is_kept_for_message(&self, record: &JobRecord) -> bool {
        self.keeps_jobs && record.position.is_some()
    }

    /// How the job of a message in a lane that awaits its sweep has ended.
    pub(super) fn retired_end(&self, position: Position) -> JobEnd {
        if self.queues.contains_key(&self.lanes[&position.lane].queue) {
            JobEnd::Purged
        } else {
            JobEnd::QueueDeleted
        }
    }

    pub(super) fn job_state(&self, record: &JobRecord, now: WallTime) -> JobState {
        if let Some((_, end)) = record.end {
            return end.state();
        }
        let Some(message) = record.position.and_then(|at| self.message_at(record.queue, at)) else {
            return JobState::Failed;
        };
        Activity::of(message.record).state(now)
    }
}
