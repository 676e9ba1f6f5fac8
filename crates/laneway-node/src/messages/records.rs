//! The records of jobs as a leader reads them, and the part of one that travels with a delivery.

use bytes::Bytes;
use futures_util::future::join_all;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::internal::state::value_lane;
use laneway_core::internal::workflows::{JobId, JobView, WorkflowId};
use laneway_core::messages::Received;
use laneway_replica::Replicas;
use laneway_storage::codec;
use laneway_storage::payload::StoredMessage;
use serde::{Deserialize, Serialize};

use super::header::HEADER_NAME;
use super::leader::Leader;
use super::payloads::Stored;
use super::{Attribute, Messages, ReceivedMessage};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::routing::AtLeader;

pub const RESULT_BYTES_MAX: usize = 64 << 10;
pub const PROGRESS_BYTES_MAX: usize = 4 << 10;

/// About what a job takes of a response, without its values and its error.
pub(super) const JOB_BYTES: usize = 512;

/// A received message, with its job if it is one.
pub type Delivered = (ReceivedMessage, Option<JobContext>);

/// What a worker is told of the job that it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobContext {
    pub id: JobId,
    pub workflow: Option<WorkflowId>,
    pub step: Option<String>,
    pub progress: Option<Bytes>,
}

impl JobContext {
    /// It travels to the gateway behind the header, under the same reserved name but with a type. It is never
    /// stored.
    fn to_attribute(&self) -> Attribute {
        Attribute {
            name: HEADER_NAME.to_owned(),
            data_type: Some(String::new()),
            value: codec::encode(self).into(),
        }
    }

    pub(super) fn take(attributes: &mut Vec<Attribute>) -> Option<Self> {
        let attribute = attributes.pop_if(|last| last.data_type.is_some() && last.name == HEADER_NAME)?;
        codec::decode(&attribute.value).ok()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub job: JobView,
    pub progress: Option<Bytes>,
    pub result: Option<Bytes>,
}

impl JobStatus {
    pub(super) fn bytes(&self) -> u64 {
        let values: usize = self.progress.iter().chain(&self.result).map(Bytes::len).sum();
        (JOB_BYTES + values + self.job.record.error.as_deref().map_or(0, str::len)) as u64
    }
}

impl Leader<'_> {
    /// Reads the jobs' results and progress, and stops after the job that reaches `bytes_max`.
    pub(super) async fn with_values(
        &self,
        jobs: Vec<JobView>,
        bytes_max: u64,
    ) -> Result<Vec<JobStatus>, RequestError> {
        let payloads = &self.stores.payloads;
        let cache = |lane, at: Offset| payloads.read_cached(lane, at, at.plus(1), u64::MAX).ok_or(());
        let found = match read_values(&jobs, bytes_max, cache) {
            Ok(found) => found,
            Err(()) => {
                self.on_disk(move |store| {
                    read_values(&jobs, bytes_max, |lane, at| {
                        store.read(lane, at, at.plus(1), u64::MAX)
                    })
                })
                .await?
            }
        };
        let message = "a job's result or progress was replaced before it could be read; retry";
        found.ok_or_else(|| RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message))
    }

    /// Gives each leased job its context, and leaves out those that were cancelled since the lease.
    pub(super) async fn add_contexts(
        &self,
        queue: QueueId,
        received: &Received,
        stored: &mut [Option<Stored>],
    ) -> Result<(), RequestError> {
        let mut tagged = Vec::new();
        for (at, (leased, stored)) in received.messages.iter().zip(&*stored).enumerate() {
            if stored.as_ref().is_some_and(Stored::is_job) {
                tagged.push((at, leased.receipt.position));
            }
        }
        let found = self.query(move |tables, now| {
            let (mut gone, mut indexes, mut jobs) = (Vec::new(), Vec::new(), Vec::new());
            for (at, position) in tagged {
                let id = tables.job_id_at(queue, position);
                if let Some(job) = id.and_then(|id| tables.job_view(id, now.wall)) {
                    indexes.push(at);
                    jobs.push(job);
                } else if tables.message_at(queue, position).is_none() {
                    gone.push(at);
                }
            }
            (gone, indexes, jobs)
        });
        let (gone, indexes, jobs) = found.await?;
        for at in gone {
            stored[at] = None;
        }
        let jobs = self.with_values(jobs, u64::MAX).await?;
        for (at, JobStatus { job, progress, .. }) in indexes.into_iter().zip(jobs) {
            let context = JobContext {
                id: job.id,
                workflow: job.record.member.map(|member| member.workflow),
                step: job.step,
                progress,
            };
            if let Some(stored) = &mut stored[at] {
                stored.envelope.attributes.push(context.to_attribute());
            }
        }
        Ok(())
    }
}

/// `None` if a value is gone.
fn read_values<E>(
    jobs: &[JobView],
    bytes_max: u64,
    read: impl Fn(LaneId, Offset) -> Result<Vec<StoredMessage>, E>,
) -> Result<Option<Vec<JobStatus>>, E> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for job in jobs {
        let mut values = [None, None];
        for (value, offset) in values.iter_mut().zip([job.record.progress, job.record.result]) {
            let Some(offset) = offset else { continue };
            let Some(stored) = read(value_lane(job.id.slot()), offset)?.pop() else {
                return Ok(None);
            };
            *value = Some(stored.payload);
        }
        let [progress, result] = values;
        let status = JobStatus {
            job: job.clone(),
            progress,
            result,
        };
        bytes += status.bytes();
        all.push(status);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(Some(all))
}

/// A linearizable read of a job of this project.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadJob(pub(super) String, pub(super) JobId);

impl AtLeader for ReadJob {
    const WRITES: bool = false;
    type Answer = Option<JobStatus>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let job = leader.query(move |tables, now| {
            let job = tables.job_view(self.1, now.wall);
            job.filter(|job| *job.record.project == *self.0)
        });
        let jobs = job.await?.into_iter().collect();
        Ok(leader.with_values(jobs, u64::MAX).await?.pop())
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HasJob(JobId);

impl AtLeader for HasJob {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let found = replicas.own_partition(group)?.look_linear(move |running| {
            let job = running.machine.messages().job_view(self.0, running.now().wall);
            job.is_some()
        });
        found.await
    }
}

impl Messages {
    /// Those of the ids of duplicates whose first message is no job. The send has succeeded, so an id that
    /// cannot be checked is not among them.
    pub(crate) async fn missing_jobs(&self, ids: Vec<JobId>) -> Vec<JobId> {
        let mut calls = Vec::new();
        for id in &ids {
            calls.push(self.router.at_slot(id.slot(), HasJob(*id)));
        }
        let found = join_all(calls).await;
        let missing = ids
            .into_iter()
            .zip(found)
            .filter(|(_, found)| *found == Ok(false));
        missing.map(|(id, _)| id).collect()
    }
}
