//! Putting running jobs to sleep. The leader copies their messages to the lane of scheduled ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use laneway_core::ids::{PartitionId, QueueId, Slot};
use laneway_core::internal::controls::{ControlOp, Due, Requeue, RequeueTo};
use laneway_core::internal::jobs::{Sleep, SleepCopy, SleepError};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Rejection};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::budget;
use crate::messages::controls::scheduled::requeue;
use crate::messages::leader::Leader;
use crate::messages::payloads::MOVE_BYTES_MAX;
use crate::messages::{Error, ErrorCode, Messages, Queue, QueueRef, Receipt, SettleError, validate};
use crate::routing::{AtLeader, RetryDeadline};

type Results = Vec<Result<(), SettleError>>;

impl Messages {
    /// Lets the job of each receipt sleep for so many seconds, and returns the results in request order. It
    /// is safe to repeat.
    #[doc(hidden)]
    pub fn sleep_jobs<'a>(
        &'a self,
        queue: &'a QueueRef,
        sleeps: &'a [(String, u32)],
    ) -> BoxFuture<'a, Result<Results, Error>> {
        Box::pin(async move {
            validate::batch("receipts", sleeps.len())?;
            for (_, seconds) in sleeps {
                self.check_due(Due::AfterSeconds(*seconds))?;
            }
            self.on_queue(queue, move |queue| self.sleep_in(queue, sleeps))
                .await
        })
    }

    async fn sleep_in(&self, queue: Arc<Queue>, sleeps: &[(String, u32)]) -> Result<Results, Error> {
        match self.check_level_at(FeatureLevel::RELEASE_0_7, "a sleep").await {
            Err(error) if error.code == ErrorCode::InvalidRequest => {
                return Ok(vec![Err(SettleError::Failed(error)); sleeps.len()]);
            }
            checked => checked?,
        }
        let mut by_slot: BTreeMap<Slot, Vec<(usize, Receipt)>> = BTreeMap::new();
        for (index, (text, _)) in sleeps.iter().enumerate() {
            if let Ok(receipt) = text.parse::<Receipt>() {
                by_slot
                    .entry(receipt.position.lane.slot())
                    .or_default()
                    .push((index, receipt));
            }
        }
        // Each call holds about one message's worth of copies at a time.
        let call_bytes = u64::from(queue.settings.message_bytes_max).max(1);
        let grant = budget::reserve(call_bytes..=call_bytes * by_slot.len().max(1) as u64).await?;
        let calls_max = usize::try_from(grant.bytes() / call_bytes).unwrap_or(1);
        let parts = Vec::from_iter(by_slot);
        let mut all = vec![Err(SettleError::Malformed); sleeps.len()];
        let mut failures = Vec::new();
        for parts in parts.chunks(calls_max) {
            let mut calls = Vec::new();
            for (slot, part) in parts {
                let request = SleepJobs {
                    queue: queue.queue_id(),
                    sleeps: part
                        .iter()
                        .map(|(index, receipt)| (*receipt, sleeps[*index].1))
                        .collect(),
                    bytes_max: call_bytes.min(MOVE_BYTES_MAX),
                };
                calls.push(Box::pin(self.sleep_at(*slot, request)));
            }
            let replies = join_all(calls).await;
            for ((_, part), reply) in parts.iter().zip(replies) {
                let results: Results = match reply {
                    Ok(results) => results
                        .into_iter()
                        .map(|it| it.map_err(|why| refusal(&queue, why)))
                        .collect(),
                    Err(error) => {
                        failures.push(error.clone());
                        vec![Err(SettleError::Failed(error)); part.len()]
                    }
                };
                for ((index, _), result) in part.iter().zip(results) {
                    all[*index] = result;
                }
            }
        }
        let all_failed = failures.len() == parts.len();
        Error::worst(failures).filter(|_| all_failed).map_or(Ok(all), Err)
    }

    async fn sleep_at(&self, slot: Slot, request: SleepJobs) -> Result<Vec<Result<(), SleepError>>, Error> {
        let mut backoff = RetryDeadline::new(&self.replicas.limits);
        let mut unknown = None;
        loop {
            let error = match self.router.at_slot(slot, request.clone()).await {
                Ok(MessageReply::Slept(results)) => return Ok(results),
                Ok(other) => Error::of_reply(&other),
                Err(error) => error.into(),
            };
            if error.code != ErrorCode::OutcomeUnknown || !backoff.wait().await {
                return Err(unknown.unwrap_or(error));
            }
            unknown = Some(error);
        }
    }
}

fn refusal(queue: &Queue, why: SleepError) -> SettleError {
    SettleError::Failed(match why {
        SleepError::Receipt(error) => return SettleError::Rejected(error),
        SleepError::Retry => Rejection::KeyPending.into(),
        SleepError::Unsupported if queue.is_fifo() => {
            Error::invalid("a job of a fifo queue cannot sleep, because it would lose its order")
        }
        SleepError::Unsupported => Error::invalid("only a job can sleep; send the message with keep"),
    })
}

/// Receipts of one slot, with their seconds. Needs feature level 7.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SleepJobs {
    queue: QueueId,
    sleeps: Vec<(Receipt, u32)>,
    /// A command ends with the copy that reaches this size.
    bytes_max: u64,
}

impl AtLeader for SleepJobs {
    const WRITES: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        replicas.check_disk()?;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let mut results = Vec::new();
        let mut sleeps = Vec::new();
        let mut blob = Vec::new();
        for &(receipt, seconds) in &self.sleeps {
            let copy = leader.copy_job(self.queue, receipt, &mut blob).await?;
            sleeps.push(Sleep {
                receipt,
                seconds,
                copy,
            });
            if blob.len() as u64 >= self.bytes_max || results.len() + sleeps.len() == self.sleeps.len() {
                let operation = Operation::Control(ControlOp::Sleep(std::mem::take(&mut sleeps)));
                let command = MessageCommand::on(self.queue, operation);
                match leader.propose(command, std::mem::take(&mut blob).into()).await? {
                    MessageReply::Slept(more) => results.extend(more),
                    other => return Ok(other),
                }
            }
        }
        Ok(MessageReply::Slept(results))
    }
}

impl Leader<'_> {
    /// `None` unless the receipt names a job of this queue.
    async fn copy_job(
        &self,
        queue: QueueId,
        receipt: Receipt,
        blob: &mut Vec<u8>,
    ) -> Result<Option<SleepCopy>, RequestError> {
        let from = receipt.position;
        if self
            .query(move |tables, _| tables.job_id_at(queue, from).is_none())
            .await?
        {
            return Ok(None);
        }
        let stored = self.read(vec![from], u64::MAX).await?.pop().flatten();
        Ok(stored.map(|stored| {
            let later = RequeueTo::Later(Due::AfterSeconds(0));
            let Requeue { tag, sent, block, .. } = requeue(from, stored, later, blob);
            SleepCopy { tag, sent, block }
        }))
    }
}
