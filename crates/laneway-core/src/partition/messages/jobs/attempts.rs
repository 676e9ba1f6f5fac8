//! The attempts of jobs: their history, and the limits that a job sets for itself.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::ids::{LaneId, QueueId};
use crate::memory::count;
use crate::messages::jobs::{
    ATTEMPT_ERROR_BYTES_MAX, ATTEMPTS_KEPT, Attempt, AttemptEnd, JobDetails, JobEnd, JobId, JobRecord,
    JobRetry, JobStart, LEASE_EXPIRED, NEVER_STARTED, Recipient, clipped,
};
use crate::messages::settlement::NackReason;
use crate::messages::{Leased, Position, Queue};
use crate::partition::history::Ending;
use crate::partition::messages::{Engine, MessageTables};
use crate::reply::Effect;
use crate::time::WallTime;

const EFFECT_ERROR_BYTES_MAX: usize = 1_024;

/// The retry settings of those among some messages that have their own.
#[derive(Default)]
pub(crate) struct OwnRetries(BTreeMap<Position, JobRetry>);

impl OwnRetries {
    pub(crate) fn of(&self, position: Position) -> JobRetry {
        self.0.get(&position).copied().unwrap_or_default()
    }
}

impl MessageTables {
    pub(crate) fn own_retry(&self, queue: QueueId, position: Position) -> JobRetry {
        let retry = |(_, record): (_, Cow<'_, JobRecord>)| Some(record.spec()?.retry);
        self.open_job_at(queue, position)
            .and_then(retry)
            .unwrap_or_default()
    }

    /// The positions are in `lane`.
    pub(crate) fn own_retries(
        &self,
        queue: QueueId,
        lane: LaneId,
        positions: impl Iterator<Item = Position>,
    ) -> OwnRetries {
        if !self.has_jobs_in(lane) {
            return OwnRetries::default();
        }
        let all = positions.map(|position| (position, self.own_retry(queue, position)));
        OwnRetries(all.filter(|(_, retry)| *retry != JobRetry::default()).collect())
    }
}

impl JobRecord {
    fn last_attempt_mut(&mut self) -> Option<&mut Attempt> {
        self.details.as_mut()?.attempts.last_mut()
    }

    fn start_attempt(&mut self, worker: Option<&str>, now: WallTime) {
        let number = self.last_attempt_number().saturating_add(1);
        let is_full = self.attempts_kept() >= count(ATTEMPTS_KEPT);
        let Some(details) = &mut self.details else { return };
        details.spec.cost.charged = None;
        if details
            .attempts
            .last()
            .is_none_or(|last| last.started < details.ready)
        {
            details.waited_us = now.0.saturating_sub(details.ready.0);
        }
        if is_full {
            match self.stored_attempts.as_mut().filter(|stored| stored.kept > 0) {
                Some(stored) => stored.kept -= 1,
                None => drop(details.attempts.remove(0)),
            }
        }
        details.attempts.reserve_exact(1);
        details.attempts.push(Attempt {
            number,
            worker: worker.map(Into::into),
            started: now,
            end: None,
        });
    }
}

impl JobDetails {
    /// A lenient ack succeeds after its attempt has failed.
    pub(super) fn end_with_job(&mut self, now: WallTime, end: JobEnd) {
        let Some(last) = self.attempts.last_mut() else {
            return;
        };
        if end == JobEnd::Succeeded {
            last.end = Some((now, AttemptEnd::Succeeded));
        }
        last.end.get_or_insert((now, AttemptEnd::Interrupted));
    }
}

impl Engine<'_> {
    /// The messages are of one lane.
    pub(crate) fn start_attempts(&mut self, queue: &Queue, leased: &[Leased], worker: &Recipient) {
        let has_jobs = |first: &Leased| self.tables.has_jobs_in(first.receipt.position.lane);
        if !leased.first().is_some_and(has_jobs) {
            return;
        }
        let now = self.now.wall;
        for leased in leased {
            let Some(id) = self.tables.job_id_at(queue.queue_id(), leased.receipt.position) else {
                continue;
            };
            self.edit_attempts(id, |record| record.start_attempt(worker.name.as_deref(), now));
            let record = &self.tables.records[&id];
            let is_pending = worker.confirms.includes(
                &queue.settings,
                record.name(),
                record.retry(),
                leased.receive_count,
            );
            self.edit_start(id, |start| start.is_pending = is_pending);
            self.deliver_signal(id);
            self.time_out_waits(id);
            self.effects.push(Effect::JobChanged(id.0));
        }
    }

    /// A released delivery was no attempt.
    pub(crate) fn undo_attempt(&mut self, queue: QueueId, position: Position) {
        if let Some(id) = self.tables.job_id_at(queue, position) {
            self.edit_attempts(id, |record| {
                if let Some(details) = &mut record.details {
                    details.attempts.pop();
                }
            });
            self.edit_start(id, |start| start.is_pending = false);
        }
    }

    /// Like [`Self::undo_attempt`], but the timeline keeps the run.
    pub(super) fn interrupt_attempt(&mut self, queue: QueueId, position: Position, end: AttemptEnd) {
        if let Some(id) = self.tables.job_id_at(queue, position) {
            let end = Some((self.now.wall, end));
            self.edit_attempts(id, |record| {
                if let Some(last) = record.last_attempt_mut() {
                    last.end = end;
                }
            });
            self.edit_start(id, |start| start.is_pending = false);
        }
    }

    /// Notes the reason of the attempt that has just failed, if its error suggests another.
    pub(crate) fn note_reason(&mut self, id: JobId, reason: NackReason) {
        let is_unknown = reason == NackReason::UnknownJob;
        let details = self.tables.job_record(id).and_then(|job| job.details.as_ref());
        let end = details.and_then(|details| details.attempts.last()?.end.as_ref());
        let Some((at, end @ AttemptEnd::Failed(error))) = end else {
            return;
        };
        if end.is_unknown() != is_unknown {
            let error = error.clone();
            let end = Some((*at, AttemptEnd::FailedWith { is_unknown, error }));
            self.edit_attempts(id, |record| {
                record.last_attempt_mut().expect("it was found above").end = end;
            });
        }
    }

    pub(in crate::partition::messages) fn fail_attempt(
        &mut self,
        queue: QueueId,
        at: Position,
        how: Ending<'_>,
    ) {
        let Some(id) = self.tables.job_id_at(queue, at) else {
            return;
        };
        let mut old = JobStart::default();
        self.edit_start(id, |start| {
            old = std::mem::replace(start, start.for_next_attempt())
        });
        let (error, end) = match how {
            Ending::Expired if old.is_pending => (Some(NEVER_STARTED), AttemptEnd::LeaseExpired),
            Ending::Expired => (Some(LEASE_EXPIRED), AttemptEnd::LeaseExpired),
            Ending::Reported(_, error) => {
                let short = error.map(|error| clipped(error, ATTEMPT_ERROR_BYTES_MAX).into());
                (error, AttemptEnd::Failed(short))
            }
        };
        let start = clipped(error.unwrap_or_default(), EFFECT_ERROR_BYTES_MAX);
        self.effects.push(Effect::AttemptFailed(id.0, start.into()));
        if self.tables.records[&id].details.is_none() {
            return;
        }
        let now = self.now.wall;
        self.edit_record(id, |record| {
            if let Some(error) = error {
                record.error = Some(error.into());
            }
            if let Some(last) = record.last_attempt_mut() {
                last.end = Some((now, end));
            }
        });
    }
}
