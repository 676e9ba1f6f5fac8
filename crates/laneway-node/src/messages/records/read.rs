//! Reading a job's record and its values at the leader of its partition.

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::{LaneId, Offset, PartitionId};
use laneway_core::messages::jobs::{JobDetails, JobId, JobView, JobWait, Located, PackKey};
use laneway_core::state::value_lane;
use laneway_replica::Replicas;
use laneway_storage::payload::StoredMessage;
use serde::{Deserialize, Serialize};

use super::log::{JobLog, LOG_BYTES_MAX};
use super::request::ARGUMENT_BYTES_MAX;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::messages::{Messages, SentMessage};
use crate::routing::AtLeader;

pub const RESULT_BYTES_MAX: usize = 1 << 20;

/// Every read of a job reserves room for a result of this size.
const SMALL_RESULT_BYTES_MAX: usize = 64 << 10;

/// Also the limit of a signal.
pub const PROGRESS_BYTES_MAX: usize = 4 << 10;

/// About what a job takes of a response, without its values and its error.
pub(crate) const JOB_BYTES: usize = 512;
const ATTEMPT_BYTES: usize = 256;
const WAIT_BYTES: usize = 128;

/// A value may be packed or replaced between finding and reading it.
const READS_MAX: usize = 3;

/// A result with a larger frame takes a second read, so that other reads reserve little.
const SMALL_FRAME_BYTES_MAX: u32 = 80 << 10;

/// Room for one job with any result.
pub(crate) const LARGE_RECORD_BYTES: u64 = RECORD_BYTES + RESULT_BYTES_MAX as u64;

/// Room for one job with a small result, or for one workflow.
pub(crate) const RECORD_BYTES: u64 =
    (JOB_BYTES + SMALL_RESULT_BYTES_MAX + PROGRESS_BYTES_MAX + ARGUMENT_BYTES_MAX + LOG_BYTES_MAX) as u64;

pub(crate) type Response<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub job: JobView,
    pub progress: Option<Bytes>,
    pub result: Option<Bytes>,
    /// The start of its body. Only a read of one job has them.
    #[serde(skip)]
    pub arguments: Option<Bytes>,
    /// The value of its wake, until it ends. Only its leader has it.
    #[serde(skip)]
    pub signal: Option<Bytes>,
    /// The gateway takes it from the frame of the arguments.
    #[serde(skip)]
    pub log: Option<Box<JobLog>>,
}

impl JobStatus {
    pub(crate) fn without_values(job: JobView) -> Self {
        Self {
            job,
            progress: None,
            result: None,
            arguments: None,
            signal: None,
            log: None,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let record = &self.job.record;
        let values = self.progress.iter().chain(&self.result).chain(&self.arguments);
        let attempts = record.details.as_ref().map_or(0, |it| it.attempts.len());
        let error = record.error.as_deref().map_or(0, str::len);
        let log = self.log.as_deref().map_or(0, JobLog::bytes);
        let waits = record.waits().iter().map(|wait| WAIT_BYTES + wait.key.len());
        let sizes = values.map(Bytes::len).chain(waits);
        (JOB_BYTES + ATTEMPT_BYTES * attempts + sizes.sum::<usize>() + error + log) as u64
    }
}

/// A [`JobStatus`] with the fields that its own encoding leaves out. Packs store it, and peers exchange it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FullJob(JobStatus, Option<Box<JobDetails>>, Option<JobWait>, Option<Bytes>);

impl From<JobStatus> for FullJob {
    fn from(mut status: JobStatus) -> Self {
        let (details, wait) = (status.job.record.details.take(), status.job.wait);
        let arguments = status.arguments.take();
        Self(status, details, wait, arguments)
    }
}

impl From<FullJob> for JobStatus {
    fn from(FullJob(mut status, details, wait, arguments): FullJob) -> Self {
        (status.job.record.details, status.job.wait, status.arguments) = (details, wait, arguments);
        status
    }
}

impl Leader<'_> {
    /// Reads the jobs' results and progress, and stops after the job that reaches `bytes_max`.
    pub(crate) async fn with_values(
        &self,
        jobs: Vec<JobView>,
        bytes_max: u64,
        with_arguments: bool,
    ) -> Result<Vec<JobStatus>, RequestError> {
        let payloads = &self.stores.payloads;
        let cache = |lane, at: Offset| payloads.read_cached(lane, at, at.plus(1), u64::MAX).ok_or(());
        let found = match read_values(&jobs, bytes_max, with_arguments, cache) {
            Ok(found) => found,
            Err(()) => {
                self.on_disk(move |store| {
                    let mut reader = store.reader();
                    read_values(&jobs, bytes_max, with_arguments, |lane, at| {
                        reader.read(lane, at, at.plus(1), u64::MAX)
                    })
                })
                .await?
            }
        };
        let message = "a job's result or progress was replaced before it could be read; retry";
        found.ok_or_else(|| RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message))
    }
}

pub(crate) fn has_large_result(job: &JobView) -> bool {
    job.record.value_bytes[1] > SMALL_FRAME_BYTES_MAX
}

/// `None` if a value is gone.
fn read_values<E>(
    jobs: &[JobView],
    bytes_max: u64,
    with_arguments: bool,
    mut read: impl FnMut(LaneId, Offset) -> Result<Vec<StoredMessage>, E>,
) -> Result<Option<Vec<JobStatus>>, E> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for job in jobs {
        let [progress, result, arguments] = job.record.values();
        let signal = job
            .record
            .sleep_state()
            .signal
            .filter(|_| job.record.end.is_none());
        let offsets = [
            progress,
            result,
            arguments.filter(|_| with_arguments),
            signal.map(|it| it.frame),
        ];
        let mut values = [None, None, None, None];
        for (value, offset) in values.iter_mut().zip(offsets) {
            let Some(offset) = offset else { continue };
            let Some(stored) = read(value_lane(job.id.slot()), offset)?.pop() else {
                return Ok(None);
            };
            *value = Some(stored.payload);
        }
        let [progress, result, arguments, signal] = values;
        let status = JobStatus {
            job: job.clone(),
            progress,
            result,
            arguments,
            signal,
            log: None,
        };
        bytes += status.bytes();
        all.push(status);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(Some(all))
}

impl Leader<'_> {
    pub(crate) async fn read_latest_job(
        &self,
        id: JobId,
        is_large: bool,
    ) -> Result<Option<JobStatus>, RequestError> {
        let mut found = self.read_job(id, is_large).await;
        for _ in 1..READS_MAX {
            if found.as_ref().is_err_and(|error| error.is(ErrorCode::Retry)) {
                found = self.read_job(id, is_large).await;
            }
        }
        found
    }

    async fn read_job(&self, id: JobId, is_large: bool) -> Result<Option<JobStatus>, RequestError> {
        let found = self.query(move |tables, now| {
            let packs = || tables.packs_with(id.slot(), PackKey::id(id.0), now.wall);
            let mut found = tables.locate_job(id, now.wall).ok_or_else(packs);
            if let Ok(Located::Record(job)) = &mut found {
                job.wait = tables.job_wait(job, now);
                if !is_large && has_large_result(job) {
                    job.record.result = None;
                }
            }
            found
        });
        Ok(match found.await? {
            Err(packs) => self.packed_job(packs, id).await?,
            Ok(Located::Record(mut job)) => {
                self.show_waits_by_clock(vec![&mut *job]).await?;
                let frames = job.record.frames();
                let found = match self.with_attempts(vec![*job]).await {
                    Ok(jobs) => self.with_values(jobs, u64::MAX, true).await,
                    Err(error) => Err(error),
                };
                found
                    .map_err(|error| self.explain_damage(id.slot(), frames, error))?
                    .pop()
            }
            Ok(Located::Legacy(id, frame)) => {
                let found = self.unpack(vec![(id, frame)], |all| all).await;
                found
                    .map_err(|error| self.explain_damage(id.slot(), [frame], error))?
                    .remove(&id)
            }
        })
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HasJob(JobId);

impl AtLeader for HasJob {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let (partition, Self(id)) = (replicas.own_partition(group)?, self);
        let packs = partition.look_linear(move |running| {
            let (tables, now) = (running.machine.messages(), running.now().wall);
            let packs = || tables.packs_with(id.slot(), PackKey::id(id.0), now);
            tables.locate_job(id, now).is_none().then(packs)
        });
        let Some(packs) = packs.await? else {
            return Ok(true);
        };
        let leader = Leader::new(replicas, partition)?;
        Ok(leader.packed_job(packs, id).await?.is_some())
    }
}

impl Messages {
    /// Takes the job's id from each duplicate whose first message is no job. The send has succeeded, so an id
    /// that cannot be checked stays.
    pub(crate) async fn confirm_duplicates(&self, all: Vec<&mut SentMessage>) {
        let mut calls = Vec::new();
        for SentMessage { job, .. } in all.into_iter().filter(|it| it.is_duplicate_job()) {
            calls.extend(job.map(|id| async move {
                if self.router.at_slot(id.slot(), HasJob(id)).await == Ok(false) {
                    *job = None;
                }
            }));
        }
        join_all(calls).await;
    }
}
