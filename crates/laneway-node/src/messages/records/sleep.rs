//! Putting running jobs to sleep. The leader copies their messages to the lane of scheduled ones.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, Due, Requeue, RequeueTo};
use laneway_core::messages::jobs::{KEYS_MAX, NewWait, Sleep, SleepCopy, SleepError, WaitKind};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Position, Rejection};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::settling::Extras;
use crate::api::RequestError;
use crate::budget;
use crate::messages::by_partition::{Part, PartReply, Results};
use crate::messages::leader::Leader;
use crate::messages::payloads::{MOVE_BYTES_MAX, requeue};
use crate::messages::{Error, ErrorCode, Messages, Queue, QueueRef, Receipt, SettleError, validate};
use crate::routing::features::feature_level;
use crate::routing::{AtLeader, RetryDeadline, Route};

pub const SLEEP_SECONDS_MAX: u32 = validate::DUE_SECONDS_MAX;

#[derive(Clone, Debug)]
pub struct JobSleep {
    pub receipt: String,
    pub seconds: u32,
    /// The first of them that has an outcome ends the sleep. The caller has checked for feature level 10.
    pub waits: Vec<NewWait>,
}

impl Messages {
    /// Lets the job of each receipt sleep for so many seconds, and returns the results in request order. It
    /// is safe to repeat. `logs` is empty, or has an item for each receipt.
    pub fn sleep_jobs<'a>(
        &'a self,
        queue: &'a QueueRef,
        sleeps: &'a [JobSleep],
        logs: Vec<Extras>,
    ) -> BoxFuture<'a, Result<Results, Error>> {
        Box::pin(async move {
            validate::batch("receipts", sleeps.len())?;
            for JobSleep { seconds, .. } in sleeps {
                self.check_due(Due::AfterSeconds(*seconds))?;
            }
            let logs = &logs[..];
            self.on_queue(queue, move |queue| self.sleep_in(queue, sleeps, logs))
                .await
        })
    }

    async fn sleep_in(
        &self,
        queue: Arc<Queue>,
        sleeps: &[JobSleep],
        logs: &[Extras],
    ) -> Result<Results, Error> {
        let mut pending: Vec<(usize, Receipt)> = Vec::new();
        let mut all = vec![Err(SettleError::Malformed); sleeps.len()];
        for (index, sleep) in sleeps.iter().enumerate() {
            match sleep.waits.iter().try_for_each(check_wait) {
                Ok(()) => pending.extend(sleep.receipt.parse().ok().map(|receipt| (index, receipt))),
                Err(error) => all[index] = Err(SettleError::Failed(error)),
            }
        }
        // Each call holds about one message's worth of copies at a time.
        let call_bytes = u64::from(queue.settings.message_bytes_max).max(1);
        let calls_max = pending.len().min(self.router.partition_ids().len()).max(1);
        let grant = budget::reserve(call_bytes..=call_bytes * calls_max as u64).await?;
        let calls_max = usize::try_from(grant.bytes() / call_bytes).unwrap_or(1);
        let queue = &*queue;
        let refunds = self.apply_charges(queue, &mut pending, logs, &mut all).await?;
        let slept = self.by_partition(all, &pending, calls_max, |route, part: Part| {
            Box::pin(async move {
                let has_log = |(at, _): &(usize, Receipt)| {
                    logs.get(*at)
                        .is_some_and(|it| it.log.is_some() || it.charge.is_some())
                };
                if part.iter().any(has_log)
                    && let Err(error) = self.store_logs(queue, logs, route, &part).await?
                {
                    return Some(Err(error));
                }
                let request = SleepJobs {
                    queue: queue.queue_id(),
                    sleeps: part
                        .iter()
                        .map(|(at, it)| (*it, sleeps[*at].seconds, sleeps[*at].waits.clone()))
                        .collect(),
                    bytes_max: call_bytes.min(MOVE_BYTES_MAX),
                };
                self.sleep_at(queue, route, request).await
            })
        });
        let results = slept.await?;
        self.refund(queue, refunds, &results).await;
        Ok(results)
    }

    async fn sleep_at(&self, queue: &Queue, route: Route, request: SleepJobs) -> PartReply {
        let mut backoff = RetryDeadline::new(&self.replicas.limits);
        let mut unknown = None;
        loop {
            let error = match self.router.at_route(route, request.clone()).await {
                Ok(MessageReply::Slept(results)) => {
                    let results = results
                        .into_iter()
                        .map(|it| it.map_err(|why| refusal(queue, why)));
                    return Some(Ok(results.collect()));
                }
                Ok(other) => Error::of_reply(&other),
                Err(error) if self.router.await_new_route(&error).await => return None,
                Err(error) => Error::from(error.into_error()),
            };
            if error.code != ErrorCode::OutcomeUnknown || !backoff.wait().await {
                return Some(Err(unknown.unwrap_or(error)));
            }
            unknown = Some(error);
        }
    }
}

fn check_wait(wait: &NewWait) -> Result<(), Error> {
    validate::memo_key("a wait's key", &wait.key)?;
    match (wait.kind, wait.timeout_seconds) {
        (WaitKind::Sleep, None) => Err(Error::invalid("a wait of the kind sleep needs a timeout")),
        (WaitKind::Children, Some(_)) => Err(Error::invalid("a wait for children cannot have a timeout")),
        (_, seconds) => validate::range("timeout", seconds.unwrap_or(0), 0..=SLEEP_SECONDS_MAX),
    }
}

pub(crate) fn fifo_cannot_wait() -> Error {
    Error::invalid(
        "a job of a fifo queue cannot sleep or wait, because it would lose its order; use a standard queue",
    )
}

pub(crate) fn too_many_keys() -> Error {
    let text = format!("a job can have at most {KEYS_MAX} keys of memos, waits and children");
    Error::new(ErrorCode::MessageTooLarge, text)
}

fn refusal(queue: &Queue, why: SleepError) -> SettleError {
    SettleError::Failed(match why {
        SleepError::Receipt(error) => return SettleError::Rejected(error),
        SleepError::Retry => Rejection::KeyPending.into(),
        SleepError::Unsupported if queue.is_fifo() => fifo_cannot_wait(),
        SleepError::Full => too_many_keys(),
        SleepError::Unsupported => Error::invalid("only a job can sleep; send the message with keep"),
    })
}

/// Receipts of one partition, with their seconds and waits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SleepJobs {
    pub(crate) queue: QueueId,
    pub(crate) sleeps: Vec<(Receipt, u32, Vec<NewWait>)>,
    /// A command ends with the copy that reaches this size.
    pub(crate) bytes_max: u64,
}

impl AtLeader for SleepJobs {
    const WRITES: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let mut results = Vec::new();
        let mut sleeps = Vec::new();
        let mut blob = Vec::new();
        // A receipt may name any lane, so only the messages of this queue's jobs are read.
        let queue = self.queue;
        let mut jobs: Vec<Position> = self.sleeps.iter().map(|it| it.0.position).collect();
        let jobs = leader.query(move |tables, _| {
            jobs.retain(|position| tables.job_id_at(queue, *position).is_some());
            jobs
        });
        let jobs = jobs.await?;
        let (total, mut key_bytes) = (self.sleeps.len(), 0);
        for (receipt, seconds, waits) in self.sleeps {
            let copy = if jobs.contains(&receipt.position) {
                leader.copy_job(receipt.position, &mut blob).await?
            } else {
                None
            };
            key_bytes += waits
                .iter()
                .map(|wait| size_of::<NewWait>() + wait.key.len())
                .sum::<usize>();
            sleeps.push((
                Sleep {
                    receipt,
                    seconds,
                    copy,
                },
                waits,
            ));
            if (blob.len() + key_bytes) as u64 >= self.bytes_max || results.len() + sleeps.len() == total {
                key_bytes = 0;
                replicas.check_disk_reserve(blob.len())?;
                let operation = Operation::Control(sleep_op(replicas, std::mem::take(&mut sleeps)));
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

fn sleep_op(replicas: &Replicas, sleeps: Vec<(Sleep, Vec<NewWait>)>) -> ControlOp {
    let has_waits = sleeps.iter().any(|(_, waits)| !waits.is_empty());
    if has_waits || feature_level(replicas) >= FeatureLevel::RELEASE_0_10 {
        return ControlOp::Wait(sleeps);
    }
    ControlOp::Sleep(sleeps.into_iter().map(|(sleep, _)| sleep).collect())
}

impl Leader<'_> {
    async fn copy_job(&self, from: Position, blob: &mut Vec<u8>) -> Result<Option<SleepCopy>, RequestError> {
        let stored = self.read(vec![from], u64::MAX).await?.pop().flatten();
        Ok(stored.map(|stored| {
            let later = RequeueTo::Later(Due::AfterSeconds(0));
            let Requeue { tag, sent, block, .. } = requeue(from, stored, later, blob);
            SleepCopy { tag, sent, block }
        }))
    }
}
