//! Reading what a gateway must know of deliveries in flight, with one call to their partition's leader.

use bytes::Bytes;
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::ReceiptError;
use laneway_core::messages::jobs::{JobId, JobView};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::{ErrorCode, RequestError};
use crate::messages::Receipt;
use crate::messages::leader::Leader;
use crate::routing::AtLeader;

/// A frame may be replaced between finding and reading it.
const READS_MAX: usize = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadRunning {
    pub(crate) queue: QueueId,
    /// Each with whether its job's frame is wanted.
    pub(crate) receipts: Vec<(Receipt, bool)>,
    /// Frames are read until they reach this size.
    pub(crate) bytes_max: u64,
}

/// `Ok(None)` is a live delivery of a message that is no job, or whose record has no details.
pub(crate) type Running = Result<Option<RunningJob>, ReceiptError>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RunningJob {
    pub(crate) id: JobId,
    pub(crate) name: Box<str>,
    pub(crate) attempt: u32,
    /// The place and the content of the frame with its arguments and log, if it was read.
    pub(crate) frame: Option<(Offset, Bytes)>,
}

impl AtLeader for ReadRunning {
    const WRITES: bool = false;
    type Answer = Vec<Running>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Vec<Running>, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let mut found = self.find(&leader).await?;
        // A live receipt proves that this replica has applied its receive. Any other needs a current leader.
        if found.iter().any(Result::is_err) {
            leader.sync().await?;
            found = self.find(&leader).await?;
        }
        let mut frames = Vec::new();
        for _ in 0..READS_MAX {
            let jobs = found.iter().zip(&self.receipts);
            let wanted = jobs.filter_map(|(job, (_, is_wanted))| job.clone().ok()?.filter(|_| *is_wanted));
            match leader.with_values(wanted.collect(), self.bytes_max, true).await {
                Err(error) if error.is(ErrorCode::Retry) => found = self.find(&leader).await?,
                read => {
                    frames = read?;
                    break;
                }
            }
        }
        let mut frames = frames.into_iter();
        let all = found.into_iter().zip(self.receipts).map(|(job, (_, is_wanted))| {
            let Some(job) = job? else { return Ok(None) };
            let frame = is_wanted.then(|| frames.next()?.arguments).flatten();
            Ok(describe(job, frame))
        });
        Ok(all.collect())
    }
}

impl ReadRunning {
    async fn find(
        &self,
        leader: &Leader<'_>,
    ) -> Result<Vec<Result<Option<JobView>, ReceiptError>>, RequestError> {
        let (queue, receipts) = (self.queue, self.receipts.clone());
        let found = leader.query(move |tables, now| {
            Vec::from_iter(receipts.into_iter().map(|(receipt, _)| {
                tables.check_receipt(queue, receipt, now.lease)?;
                let id = tables.job_id_at(queue, receipt.position);
                Ok(id.and_then(|id| tables.job_view(id, now.wall)))
            }))
        });
        found.await
    }
}

fn describe(job: JobView, frame: Option<Bytes>) -> Option<RunningJob> {
    let details = job.record.details?;
    Some(RunningJob {
        id: job.id,
        attempt: details.attempts.last()?.number,
        frame: frame.map(|frame| (details.arguments, frame)),
        name: details.spec.name,
    })
}
