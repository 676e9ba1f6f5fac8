//! The steps of a transaction over several partitions.

use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::{FinishBundle, ForgetBundle};
use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::{BundleEnd, Bundled, Reply};
use laneway_replica::position::At;
use tokio::time::Instant;

use super::super::plain::PlainCommand;
use super::{Halt, Queues, Share, Shares, Sorted};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::Lanes;
use crate::routing::{Route, RouteError, refused, unexpected};

/// Between two attempts to learn what became of a step.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// The same where a refusal says that nothing was done.
const NEXT_IN_LINE: Duration = Duration::from_millis(3);

impl Lanes {
    /// The decider first: whoever is prepared can then rely on its word.
    pub(super) async fn prepare(
        &self,
        id: BundleId,
        sorted: &Sorted<'_>,
        queues: &Queues,
        shares: &Shares,
    ) -> Result<(), Halt> {
        let mut shares = shares.iter();
        let Some(first) = shares.next() else { return Ok(()) };
        let decider = first.0.partition();
        let prepare = |(&route, share): (&Route, &Share)| {
            let part = sorted.part(share, queues, &self.keyring, Some((id, decider)));
            async move {
                match self.router.at_route(route, part?).await {
                    Ok(reply) => match reply.noted() {
                        Reply::BundlePrepared => Ok(()),
                        Reply::Refused(refusal) => Err(Halt::Refused(route, refusal)),
                        reply => Err(unexpected(&reply).into()),
                    },
                    Err(error) => Err(Halt::Failed(error.map(not_committed))),
                }
            }
        };
        prepare(first).await?;
        // All of them, so that what is prepared can be dropped at once.
        let results = join_all(shares.map(prepare)).await;
        halt_to_report(results.into_iter().filter_map(Result::err)).map_or(Ok(()), Err)
    }

    pub(super) async fn decide(
        &self,
        id: BundleId,
        decider: PartitionId,
        others: &[PartitionId],
    ) -> Result<Bundled, Halt> {
        let by = Instant::now() + Duration::from_millis(self.replicas.limits.outcome_wait_ms);
        let mut may_be_decided = false;
        loop {
            let error = match self.ask_to_finish(id, decider, others).await {
                Ok(BundleEnd::Committed(Some(bundled))) => return Ok(bundled),
                Ok(BundleEnd::Committed(None)) => return Err(answers_lost().into()),
                Ok(BundleEnd::Unknown) if may_be_decided => {
                    let why = "it is no longer known whether the transaction was committed";
                    return Err(unknown(why).into());
                }
                Ok(BundleEnd::Aborted | BundleEnd::Unknown) => return Err(Halt::Dropped),
                Err(error) => error,
            };
            may_be_decided |= error.class == ErrorClass::OutcomeUnknown;
            if !may_be_decided {
                return Err(not_committed(error).into());
            }
            if Instant::now() >= by {
                let why = format!("it is unknown whether the transaction was committed: {error}");
                return Err(unknown(&why).into());
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    /// Has a partition carry out what is decided.
    pub(super) async fn finish(&self, id: BundleId, partition: PartitionId) -> Result<Bundled, RequestError> {
        let by = Instant::now() + Duration::from_millis(self.replicas.limits.outcome_wait_ms);
        loop {
            match self.ask_to_finish(id, partition, &[]).await {
                Ok(BundleEnd::Committed(Some(bundled))) => return Ok(bundled),
                Ok(BundleEnd::Committed(None) | BundleEnd::Aborted | BundleEnd::Unknown) => {
                    return Err(answers_lost());
                }
                Err(error) if Instant::now() >= by => {
                    return Err(unknown(&format!(
                        "the transaction is committed, and partition {partition} will apply its part as soon as it can; last error: {error}"
                    )));
                }
                // It may stand behind another one for a moment.
                Err(error) if error.class == ErrorClass::Unavailable => {
                    tokio::time::sleep(NEXT_IN_LINE).await
                }
                Err(_) => tokio::time::sleep(ASK_AGAIN).await,
            }
        }
    }

    async fn ask_to_finish(
        &self,
        id: BundleId,
        partition: PartitionId,
        others: &[PartitionId],
    ) -> Result<BundleEnd, RequestError> {
        Ok(self.end_bundle(id, partition, true, others).await?.noted())
    }

    /// Commits or drops a part, unless that was done before; tells which it was.
    pub(in crate::lanes) async fn end_bundle(
        &self,
        id: BundleId,
        partition: PartitionId,
        commit: bool,
        others: &[PartitionId],
    ) -> Result<At<BundleEnd>, RequestError> {
        let finish = PlainCommand::FinishBundle(FinishBundle {
            id,
            commit,
            others: others.to_vec(),
            block: Default::default(),
        });
        let At { position, answer } = self.router.at_group(partition, finish).await?;
        match answer {
            Reply::BundleFinished(answer) => Ok(At { position, answer }),
            Reply::Refused(refusal) => Err(refused(refusal)),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Frees at once what would be freed after a while.
    pub(super) fn drop_bundle(&self, id: BundleId, partitions: Vec<PartitionId>) {
        let gateway = self.clone();
        tokio::spawn(async move {
            let ends = partitions
                .iter()
                .map(|partition| gateway.end_bundle(id, *partition, false, &[]));
            for error in join_all(ends).await.into_iter().filter_map(Result::err) {
                tracing::debug!(transaction = %id, %error, "a dropped transaction is left to the partitions");
            }
        });
    }

    pub(super) fn forget_bundle(&self, id: BundleId, decider: PartitionId) {
        let gateway = self.clone();
        tokio::spawn(async move {
            let forget = PlainCommand::ForgetBundle(ForgetBundle { id });
            if let Err(error) = gateway.router.at_group(decider, forget).await {
                tracing::debug!(transaction = %id, %error, "a finished transaction is left to its partition");
            }
        });
    }
}

/// The first halt, unless it is temporary and another part met a split: the transaction must then be routed again.
fn halt_to_report(mut halts: impl Iterator<Item = Halt>) -> Option<Halt> {
    let first = halts.next()?;
    let is_temporary = match &first {
        Halt::Refused(_, refusal) => refused(*refusal).class == ErrorClass::Unavailable,
        Halt::Failed(RouteError::Failed(error)) => error.class == ErrorClass::Unavailable,
        Halt::Failed(RouteError::Outdated { .. }) | Halt::Dropped => false,
    };
    let outdated = halts.find(|halt| matches!(halt, Halt::Failed(RouteError::Outdated { .. })));
    Some(outdated.filter(|_| is_temporary).unwrap_or(first))
}

/// Nothing of it came to be, and nothing will: only this gateway could have decided for it.
fn not_committed(error: RequestError) -> RequestError {
    match error.class {
        // What it says of its own outcome does not count: nobody will commit it.
        ErrorClass::OutcomeUnknown => {
            let message = "the transaction was not committed: a partition did not respond in time; retry it";
            RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
        }
        ErrorClass::Unavailable => {
            let message = format!("the transaction was not committed: {error}; retry it");
            RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
        }
        _ => error,
    }
}

fn unknown(why: &str) -> RequestError {
    RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, why)
}

fn answers_lost() -> RequestError {
    unknown("the transaction was committed, but its results have expired")
}
