//! Reading, awaiting and cancelling one job. All reads are linearizable.

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{JobId, JobRef, JobState};
use laneway_core::messages::workflows::{WorkflowCommand, WorkflowRefusal};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Jobs;
use super::errors::{done_but_unread, job_not_found, refused};
use crate::api::{ErrorClass, RequestError};
use crate::budget;
use crate::messages::leader::Leader;
use crate::messages::records::log::{self};
use crate::messages::records::read::{
    FullJob, JobStatus, LARGE_RECORD_BYTES, RECORD_BYTES, Response, has_large_result,
};
use crate::routing::AtLeader;

/// A linearizable read of a job of this project.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadJob {
    pub(crate) project: String,
    pub(crate) id: JobId,
    /// Otherwise a large result is left out.
    pub(crate) with_large_result: bool,
}

impl AtLeader for ReadJob {
    const WRITES: bool = false;
    type Answer = Option<FullJob>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let found = leader.read_latest_job(self.id, self.with_large_result).await?;
        Ok(found
            .filter(|status| *status.job.record.project == *self.project)
            .map(Into::into))
    }
}

impl Jobs {
    /// Reads a job, once it has ended or the wait is over.
    pub fn job<'a>(
        &'a self,
        project: &'a str,
        job: impl Into<JobRef>,
        wait_seconds: u32,
        mut stop: BoxFuture<'a, ()>,
    ) -> Response<'a, JobStatus> {
        let job = job.into();
        Box::pin(async move {
            let (likely, chosen) = match job {
                JobRef::Assigned(id) => (id, id.0),
                JobRef::Chosen(chosen) => (JobId::of_chosen(project, chosen), chosen),
            };
            match self
                .await_job(project, likely, wait_seconds, Box::pin(&mut stop))
                .await
            {
                Err(error) if error.class == ErrorClass::NotFound => {}
                found => return found,
            }
            let id = self
                .find_chosen(project, chosen)
                .await?
                .ok_or_else(job_not_found)?;
            self.await_job(project, id, wait_seconds, stop).await
        })
    }

    fn await_job<'a>(
        &'a self,
        project: &'a str,
        id: JobId,
        wait_seconds: u32,
        stop: BoxFuture<'a, ()>,
    ) -> Response<'a, JobStatus> {
        let read = move || -> Response<'a, (JobStatus, bool)> {
            Box::pin(async move {
                let mut grant = budget::reserve_exactly(RECORD_BYTES).await?;
                let mut status = self.read_job(project, id).await?;
                if has_large_result(&status.job) {
                    drop(grant);
                    grant = budget::reserve_exactly(LARGE_RECORD_BYTES).await?;
                    status = Box::pin(self.find_job(project, id, true))
                        .await?
                        .ok_or_else(job_not_found)?;
                    self.open_values(&mut status)?;
                }
                let has_ended = status.job.record.end.is_some();
                grant.keep(if has_ended { status.bytes() } else { 0 });
                Ok((status, has_ended))
            })
        };
        Box::pin(self.until_ended((id.slot(), id.0), wait_seconds, stop, read))
    }

    /// Removes the job's message, also in flight, and returns the job afterwards.
    pub fn cancel_job<'a>(&'a self, project: &'a str, id: JobId) -> Response<'a, JobStatus> {
        Box::pin(async move {
            self.read_job(project, id).await?;
            match self.cancel(WorkflowCommand::CancelJob(id)).await? {
                None => self.read_job(project, id).await.map_err(done_but_unread),
                // The machine does not see the jobs in record packs.
                Some(WorkflowRefusal::NotFound) => match self.read_job(project, id).await? {
                    status if status.job.record.end.is_none() => Err(job_not_found()),
                    status if status.job.state == JobState::Succeeded => {
                        Err(refused(WorkflowRefusal::Succeeded))
                    }
                    status => Ok(status),
                },
                Some(refusal) => Err(refused(refusal)),
            }
        })
    }

    /// The job with its values as they are stored.
    pub(super) async fn find_job(
        &self,
        project: &str,
        id: JobId,
        with_large_result: bool,
    ) -> Result<Option<JobStatus>, RequestError> {
        let read = ReadJob {
            project: project.to_owned(),
            id,
            with_large_result,
        };
        Ok(self.router.at_slot(id.slot(), read).await?.map(Into::into))
    }

    pub(crate) async fn read_job(&self, project: &str, id: JobId) -> Result<JobStatus, RequestError> {
        let mut status = self
            .find_job(project, id, false)
            .await?
            .ok_or_else(job_not_found)?;
        self.open_values(&mut status)?;
        Ok(status)
    }

    pub(crate) fn open_values(&self, job: &mut JobStatus) -> Result<(), RequestError> {
        // The state of a job stays readable without the key.
        job.arguments = job.arguments.take().and_then(|mut stored| {
            self.keyring.open_body(&mut stored).ok()?;
            let (arguments, log) = log::decode(&stored)?;
            job.log = (log.bytes() > 0).then(|| Box::new(log));
            Some(arguments)
        });
        let mut values = job.progress.iter_mut().chain(&mut job.result);
        values.try_for_each(|value| self.keyring.open_body(value))
    }
}
