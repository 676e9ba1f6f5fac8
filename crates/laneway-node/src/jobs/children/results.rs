//! Reading what the children of a running job have come to. The read is linearizable.

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{ChildOutcomes, ChildPlace, JobView, Parent};
use laneway_core::messages::workflows::WorkflowRefusal;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Running;
use crate::api::RequestError;
use crate::budget;
use crate::jobs::Jobs;
use crate::jobs::errors::refused;
use crate::jobs::workflows::read::PAGE_BYTES_MAX;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::read::{FullJob, JOB_BYTES, JobStatus, LARGE_RECORD_BYTES, Response};
use crate::messages::{Error, QueueRef};
use crate::routing::AtLeader;

/// The children and keys of one page.
const PAGE_ITEMS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildResults {
    /// The children of the keys that have only ended ones.
    pub ended: Vec<JobStatus>,
    /// The other keys whose children are all sent.
    pub pending: Vec<Box<str>>,
    pub next_cursor: Option<String>,
}

fn parse_cursor(text: &str) -> Option<ChildPlace> {
    let (key, index) = text.split_once('.')?;
    Some((u128::from_str_radix(key, 16).ok()?, index.parse().ok()?))
}

impl Jobs {
    /// For the worker that holds the parent's lease.
    pub fn child_results<'a>(
        &'a self,
        queue: &'a QueueRef,
        receipt: &'a str,
        cursor: Option<&'a str>,
    ) -> Response<'a, ChildResults> {
        Box::pin(async move {
            let from = cursor.map_or(Some((0, 0)), parse_cursor);
            let from = from.ok_or_else(|| failed(Error::invalid_cursor()))?;
            let parent = self.running_parent(queue, receipt).await?;
            let grant = budget::reserve(LARGE_RECORD_BYTES..=PAGE_BYTES_MAX).await?;
            let read = ReadResults {
                parent,
                from,
                bytes_max: grant.bytes(),
            };
            let (ended, pending, next) = self.router.at_slot(parent.slot(), read).await?.map_err(refused)?;
            let mut ended: Vec<JobStatus> = ended.into_iter().map(Into::into).collect();
            ended.iter_mut().try_for_each(|job| self.open_values(job))?;
            grant.keep(ended.iter().map(JobStatus::bytes).sum::<u64>() + (JOB_BYTES * pending.len()) as u64);
            Ok(ChildResults {
                ended,
                pending,
                next_cursor: next.map(|(key, index)| format!("{key:x}.{index}")),
            })
        })
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadResults {
    parent: Running,
    from: ChildPlace,
    bytes_max: u64,
}

impl AtLeader for ReadResults {
    const WRITES: bool = false;
    /// With the `from` of the next page.
    type Answer = Result<(Vec<FullJob>, Vec<Box<str>>, Option<ChildPlace>), WorkflowRefusal>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let found = leader.query(move |tables, now| {
            let id = self.parent.job(tables, now)?;
            Ok(tables.child_outcomes(id, self.from, PAGE_ITEMS_MAX, now.wall))
        });
        let ChildOutcomes {
            mut ended,
            mut pending,
            mut next,
        } = match found.await? {
            Ok(page) => page,
            Err(refusal) => return Ok(Err(refusal)),
        };
        ended.iter_mut().for_each(keep_only_outcome);
        let places = Vec::from_iter(
            ended
                .iter()
                .filter_map(|job| job.record.parent().map(Parent::place)),
        );
        let jobs = leader.with_values(ended, self.bytes_max, false).await?;
        if let Some(&unread) = places.get(jobs.len()) {
            pending.retain(|(hash, _)| *hash < unread.0);
            next = Some(unread);
        }
        let (jobs, pending) = (jobs.into_iter().map(Into::into), pending.into_iter());
        Ok(Ok((jobs.collect(), pending.map(|(_, key)| key).collect(), next)))
    }
}

fn keep_only_outcome(job: &mut JobView) {
    job.record.progress = None;
    if let Some(details) = &mut job.record.details {
        details.attempts.clear();
    }
}
