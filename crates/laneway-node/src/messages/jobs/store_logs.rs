//! Adding a delivery's lines to its job's log. The gateway reads the job's frame, and proposes a new one in
//! its place. At feature level 8 that takes a commit of its own. From level 9 it is a part of the settle.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::internal::controls::ControlOp;
use laneway_core::internal::jobs::NewLog;
use laneway_core::messages::{Operation, Position, ReceiptError};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::log::{self, LOG_BYTES_MAX, LogLine, Part};
use super::request::ARGUMENT_BYTES_MAX;
use crate::api::RequestError;
use crate::budget;
use crate::messages::leader::{Apply, Leader};
use crate::messages::payloads::write_block;
use crate::messages::sealing::is_sealed_body;
use crate::messages::{ErrorCode, Messages, Queue, QueueRef, Receipt, SettleError};
use crate::routing::AtLeader;

/// A write is repeated if its leader fails, or if the job's progress and its outcome bring logs at once.
const WRITES_MAX: usize = 3;

/// The most that reading one job's frame takes.
pub(crate) const FRAME_BYTES_MAX: u64 = (ARGUMENT_BYTES_MAX + LOG_BYTES_MAX) as u64;

/// All that a delivery has logged so far.
#[derive(Clone, Debug)]
pub struct DeliveryLog {
    pub receipt: Receipt,
    /// The lines before these that the worker has dropped.
    pub dropped: u64,
    pub lines: Vec<LogLine>,
}

impl Messages {
    /// Stores the logs that it can. It reports no failure, because a log must not fail its job.
    pub(crate) fn store_logs<'a>(
        &'a self,
        queue: &'a QueueRef,
        mut logs: Vec<DeliveryLog>,
    ) -> BoxFuture<'a, ()> {
        let store = async move {
            let queue = self.resolve(queue).await.ok()?;
            if !self.router.has_level(FeatureLevel::RELEASE_0_8).await.ok()? {
                return None;
            }
            // A full node leaves the logs out rather than let the outcomes wait.
            let _grant = budget::reserve_exactly(logs.len() as u64 * FRAME_BYTES_MAX)
                .now_or_never()?
                .ok()?;
            for _ in 0..WRITES_MAX {
                logs = self.write_logs(&queue, logs).await;
                if logs.is_empty() {
                    break;
                }
            }
            Some(())
        };
        // A log outlasts an election, for which its outcome would have to wait anyway.
        let wait = Duration::from_millis(self.replicas.limits.leader_wait_ms);
        Box::pin(async move { drop(tokio::time::timeout(wait, store).await) })
    }

    /// Returns the logs that are worth another write.
    async fn write_logs(&self, queue: &Queue, logs: Vec<DeliveryLog>) -> Vec<DeliveryLog> {
        let frames = Vec::from_iter(logs.iter().map(|log| self.next_frame(queue, log)));
        let frames = join_all(frames).await.into_iter().enumerate();
        let frames = BTreeMap::from_iter(frames.filter_map(|(at, frame)| Some((at, frame?))));
        let changed = Vec::from_iter(frames.keys().map(|at| (*at, logs[*at].receipt)));
        let command = |route, part: Vec<(usize, Receipt)>| {
            let (mut blob, mut new) = (Vec::new(), Vec::new());
            for (at, receipt) in part {
                let (replaces, frame) = &frames[&at];
                let block = write_block(&mut blob, |blob| codec::push_frame(blob, "", None, None, frame));
                new.push(NewLog {
                    receipt,
                    replaces: *replaces,
                    block,
                });
            }
            let store = Apply::new(queue, None, Operation::Control(ControlOp::StoreLogs(new)));
            self.apply_by(route, store.with_blob(blob))
        };
        let results = self.apply_to_receipts(&changed, vec![Ok(()); logs.len()], command);
        let results =
            (results.await).unwrap_or_else(|error| vec![Err(SettleError::Failed(error)); logs.len()]);
        let repeats = results.into_iter().zip(logs).filter(|(result, _)| match result {
            Err(SettleError::Rejected(why)) => *why == ReceiptError::Superseded,
            Err(SettleError::Failed(error)) => error.code == ErrorCode::OutcomeUnknown,
            _ => false,
        });
        repeats.map(|(_, log)| log).collect()
    }

    /// The place of the job's frame, and what replaces it. `None` if nothing is new, or on any failure.
    async fn next_frame(&self, queue: &Queue, new: &DeliveryLog) -> Option<(Offset, Vec<u8>)> {
        let position = new.receipt.position;
        let read = ReadLog(queue.queue_id(), position);
        let (replaces, attempt, frame) = self.router.at_slot(position.lane.slot(), read).await.ok()??;
        Some((replaces, self.merge_log(queue, frame, attempt, new)??))
    }

    /// The job's frame with these lines. `Some(None)` if none is new, and `None` if the frame is unreadable.
    pub(crate) fn merge_log(
        &self,
        queue: &Queue,
        mut frame: Bytes,
        attempt: u32,
        new: &DeliveryLog,
    ) -> Option<Option<Vec<u8>>> {
        let encrypts = queue.is_encrypted() || is_sealed_body(&frame);
        self.keyring.open_body(&mut frame).ok()?;
        let (arguments, mut log) = log::decode(&frame)?;
        let part = Part {
            nonce: new.receipt.nonce,
            attempt,
            dropped: new.dropped,
            lines: new.lines.clone(),
        };
        if !log.update(part) {
            return Some(None);
        }
        let frame = log::encode(&arguments, &log);
        let sealed = self.keyring.seal_body(&queue.name, &frame, encrypts).ok()?;
        Some(Some(sealed.unwrap_or(frame)))
    }
}

/// Reads the place of a job's frame, its attempt and the frame. The answer may be stale, since the write
/// checks the place.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLog(QueueId, Position);

impl AtLeader for ReadLog {
    const WRITES: bool = false;
    type Answer = Option<(Offset, u32, Bytes)>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let job =
            leader.query(move |tables, now| tables.job_view(tables.job_id_at(self.0, self.1)?, now.wall));
        let jobs = Vec::from_iter(job.await?);
        let found = leader.with_values(jobs, u64::MAX, true).await?.pop();
        Ok(found.and_then(|status| {
            let details = status.job.record.details?;
            Some((
                details.arguments,
                details.attempts.last()?.number,
                status.arguments?,
            ))
        }))
    }
}
