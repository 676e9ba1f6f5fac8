//! Finding a job by a chosen id in any slot, by its message, or by its unique key.

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::Position;
use laneway_core::messages::jobs::{JobId, JobRef};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Jobs;
use super::errors::job_not_found;
use crate::api::RequestError;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::outgoing::name_in;
use crate::messages::placement::{unique_hash, unique_slot};
use crate::messages::records::read::Response;
use crate::messages::records::repeats::find_in_any_slot;
use crate::messages::{QueueRef, validate};
use crate::routing::AtLeader;

/// The job that a message or dead letter is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct JobLabel {
    /// `None` without a record.
    pub id: Option<JobRef>,
    pub name: Option<String>,
}

impl Jobs {
    /// A job's group or queue may have decided its slot.
    pub(super) async fn find_chosen(
        &self,
        project: &str,
        chosen: u128,
    ) -> Result<Option<JobId>, RequestError> {
        let found = self.router.ask_all(FindChosen(JobId::of_chosen(project, chosen)));
        Ok(found.await?.into_iter().flatten().next())
    }

    /// The job that holds a unique key.
    pub fn unique_job<'a>(
        &'a self,
        queue: &'a QueueRef,
        key: &'a str,
        group: Option<&'a str>,
    ) -> Response<'a, JobId> {
        Box::pin(async move {
            let queue = self.messages.queue(queue).await.map_err(failed)?;
            validate::text("uniqueKey", Some(key), validate::ID_CHARS_MAX).map_err(failed)?;
            let hash = unique_hash(group, key);
            let slot = unique_slot(&queue, group, hash);
            let found = self
                .router
                .at_slot(slot, FindUnique(queue.queue_id(), hash))
                .await?;
            found.ok_or_else(job_not_found)
        })
    }

    /// The caller has found the message, and may read it.
    pub fn job_label(&self, message: Position) -> Response<'_, JobLabel> {
        Box::pin(self.router.at_slot(message.lane.slot(), ReadLabel(message)))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindChosen(JobId);

impl AtLeader for FindChosen {
    const WRITES: bool = false;
    type Answer = Option<JobId>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        Ok(find_in_any_slot(replicas, group, vec![self.0]).await?.pop())
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLabel(Position);

impl AtLeader for ReadLabel {
    const WRITES: bool = false;
    type Answer = JobLabel;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<JobLabel, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let job = leader.query(move |tables, now| tables.job_view(tables.job_id(self.0)?, now.wall));
        let job = job.await?;
        let name = match job.as_ref().and_then(|job| job.record.spec()) {
            Some(spec) => Some(spec.name.to_string()),
            None => {
                let stored = leader.read(vec![self.0], u64::MAX).await?.pop().flatten();
                stored.and_then(|stored| name_in(&stored.envelope.attributes).map(str::to_owned))
            }
        };
        Ok(JobLabel {
            id: job.map(|job| job.reference()),
            name: name.filter(|name| !name.is_empty()),
        })
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FindUnique(QueueId, u128);

impl AtLeader for FindUnique {
    const WRITES: bool = false;
    type Answer = Option<JobId>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let found =
            partition.look_linear(move |running| running.machine.messages().unique_job(self.0, self.1));
        found.await
    }
}
