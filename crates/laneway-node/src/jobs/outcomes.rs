//! Reading the outcomes of a running job's waits.

use bytes::Bytes;
use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::ReceiptError;
use laneway_core::messages::jobs::{Wait, WaitKind};
use laneway_core::state::value_lane;
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::Jobs;
use crate::api::{self, ErrorClass, RequestError};
use crate::budget;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::records::read::Response;
use crate::messages::records::sleep::fifo_cannot_wait;
use crate::messages::{Error, Page, QueueRef, Receipt, SettleError};
use crate::routing::AtLeader;

/// Several times the largest value of a wake.
const PAGE_BYTES: u64 = 256 << 10;

/// What a page takes for each outcome beside its key and value, until it is in a response.
const OUTCOME_BYTES: u64 = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitOutcome {
    pub key: String,
    pub kind: WaitKind,
    /// `None` after a timeout.
    pub value: Option<Bytes>,
}

impl Jobs {
    /// For the worker that holds the lease.
    pub fn outcomes_of_delivery<'a>(
        &'a self,
        queue: &'a QueueRef,
        receipt: &'a str,
        cursor: Option<&'a str>,
    ) -> Response<'a, Page<WaitOutcome>> {
        Box::pin(async move {
            let level = FeatureLevel::RELEASE_0_10;
            self.router.require_level(level, "a named wait").await?;
            let queue = self.messages.resolve(queue).await.map_err(failed)?;
            if queue.is_fifo() {
                return Err(failed(fifo_cannot_wait()));
            }
            let from = cursor.map_or(Ok(0), str::parse);
            let read = ReadOutcomes {
                queue: queue.queue_id(),
                receipt: receipt
                    .parse()
                    .map_err(|_| failed(SettleError::Malformed.into()))?,
                from: from.map_err(|_| failed(Error::invalid_cursor()))?,
            };
            let grant = budget::reserve_exactly(PAGE_BYTES).await?;
            let page = self
                .router
                .at_slot(read.receipt.position.lane.slot(), read)
                .await?;
            let (mut items, next) = page.map_err(|why| failed(SettleError::Rejected(why).into()))?;
            let size = |it: &WaitOutcome| it.key.len() + it.value.as_ref().map_or(0, Bytes::len);
            grant.keep(items.iter().map(|it| OUTCOME_BYTES + size(it) as u64).sum());
            for value in items.iter_mut().filter_map(|it| it.value.as_mut()) {
                self.keyring.open_body(value)?;
            }
            let next_cursor = next.map(|next| next.to_string());
            Ok(Page { items, next_cursor })
        })
    }
}

/// Responds with a page, and with the index of the wait at which the next one begins. A wait keeps its index
/// during a run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadOutcomes {
    queue: QueueId,
    receipt: Receipt,
    from: usize,
}

impl AtLeader for ReadOutcomes {
    const WRITES: bool = false;
    type Answer = Result<(Vec<WaitOutcome>, Option<usize>), ReceiptError>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let found = leader.query(move |tables, now| {
            tables.check_receipt(self.queue, self.receipt, now.lease)?;
            let id = tables.job_id_at(self.queue, self.receipt.position);
            let job = id.and_then(|id| tables.stored_job(id));
            Ok(page_of(job.as_ref().map_or(&[], |job| job.waits()), self.from))
        });
        let (waits, next) = match found.await? {
            Ok(page) => page,
            Err(error) => return Ok(Err(error)),
        };
        let lane = value_lane(self.receipt.position.lane.slot());
        let frames = Vec::from_iter(waits.iter().filter_map(Wait::value).map(|it| it.frame));
        let mut values = Vec::new();
        if !frames.is_empty() {
            let read = leader.on_disk(move |store| {
                let (mut reader, mut values) = (store.reader(), Vec::new());
                for at in frames {
                    let frame = reader.read(lane, at, at.plus(1), u64::MAX)?.pop();
                    // A frame that was just read may keep a whole log entry in memory.
                    values.push(frame.map(|frame| Bytes::copy_from_slice(&frame.payload)));
                }
                Ok(values)
            });
            values = read.await?;
        }
        if values.contains(&None) {
            let message = "the values of the job's waits were moved while they were read; retry";
            return Err(RequestError::of(
                ErrorClass::Unavailable,
                api::ErrorCode::Retry,
                message,
            ));
        }
        let mut values = values.into_iter().flatten();
        let outcomes = waits.into_iter().map(|wait| WaitOutcome {
            value: wait.value().and_then(|_| values.next()),
            key: wait.key.into(),
            kind: wait.kind,
        });
        Ok(Ok((outcomes.collect(), next)))
    }
}

fn page_of(waits: &[Wait], from: usize) -> (Vec<Wait>, Option<usize>) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for (at, wait) in waits.iter().enumerate().skip(from) {
        if !wait.has_outcome() {
            continue;
        }
        bytes += OUTCOME_BYTES + wait.key.len() as u64 + wait.value().map_or(0, |it| u64::from(it.bytes));
        if bytes > PAGE_BYTES {
            return (page, Some(at));
        }
        page.push(wait.clone());
    }
    (page, None)
}
