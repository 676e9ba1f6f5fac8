//! The steps of the two-phase commit of a transaction that spans partitions.

use std::sync::Arc;

use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::{FinishBundle, ForgetBundle};
use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::{BundleEnd, Bundled, Reply};
use laneway_replica::position::At;
use tokio::time::Instant;

use super::{AttemptError, Grouped, PartReply, Queues, Share, Shares};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::plain::PlainCommand;
use crate::routing::Router;
use crate::routing::{Route, RouteError, refused, unexpected};
use crate::state::Aborted;
use crate::state::State;

/// The pause before a commit is retried to learn its outcome.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The shorter pause after a commit that certainly was not applied.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(3);

impl State {
    /// Prepares every part, the coordinator's first. A prepared participant can then rely on the coordinator:
    /// if that does not know the transaction, it was aborted.
    pub(super) async fn prepare(
        &self,
        id: BundleId,
        grouped: &Grouped<'_>,
        queues: &Queues,
        shares: &Shares,
    ) -> Result<Vec<PartReply>, AttemptError> {
        let mut shares = shares.iter();
        let Some(first) = shares.next() else {
            return Ok(Vec::new());
        };
        let coordinator = first.0.partition();
        let prepare = async |(&route, share): (&Route, &Share)| {
            let part = grouped.part(share, queues, &self.lanes.keyring, Some((id, coordinator)))?;
            self.send_part(route, part, grouped, share)
                .await
                .map_err(|error| match error {
                    AttemptError::Failed(error) => AttemptError::Failed(error.map(not_committed)),
                    error => error,
                })
        };
        let mut results = match prepare(first).await {
            // Another part may have a failure that must be reported first.
            result @ (Ok(_) | Err(AttemptError::State(_))) => vec![result],
            Err(error) => return Err(error),
        };
        while grouped.in_order
            && matches!(results.last(), Some(Ok(_) | Err(AttemptError::State(_))))
            && let Some(share) = shares.next()
        {
            results.push(prepare(share).await);
        }
        // Wait for every reply, so that an abort finds all prepared parts.
        if !grouped.in_order {
            results.extend(join_all(shares.map(prepare)).await);
        }
        let (mut replies, mut errors) = (Vec::new(), Vec::new());
        for result in results {
            match result {
                Ok(reply) => replies.push(reply),
                Err(error) => errors.push(error),
            }
        }
        errors.sort_by_key(|error| match error {
            AttemptError::State(Aborted::Precondition(index, _)) => Some(*index),
            _ => None,
        });
        error_to_report(errors.into_iter()).map_or(Ok(replies), Err)
    }

    /// Commits the coordinator's part, which decides the transaction. After an unknown outcome it retries to
    /// learn the result.
    pub(super) async fn commit_coordinator(
        &self,
        id: BundleId,
        coordinator: PartitionId,
        participants: &[PartitionId],
    ) -> Result<Bundled, AttemptError> {
        let deadline = Instant::now() + Duration::from_millis(self.lanes.replicas.limits.outcome_wait_ms);
        let mut may_be_committed = false;
        loop {
            let error = match self.try_commit(id, coordinator, participants).await {
                Ok(BundleEnd::Committed(Some(bundled))) => return Ok(bundled),
                Ok(BundleEnd::Committed(None)) => return Err(results_expired().into()),
                Ok(BundleEnd::Unknown) if may_be_committed => {
                    let why = "it is no longer known whether the transaction was committed";
                    return Err(outcome_unknown(why).into());
                }
                Ok(BundleEnd::Aborted | BundleEnd::Unknown) => return Err(AttemptError::Aborted),
                Err(error) => error,
            };
            may_be_committed |= error.class == ErrorClass::OutcomeUnknown;
            if !may_be_committed {
                return Err(not_committed(error).into());
            }
            if Instant::now() >= deadline {
                let why = format!("it is unknown whether the transaction was committed: {error}");
                return Err(outcome_unknown(&why).into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Commits a participant's part after the coordinator has committed.
    pub(super) async fn commit_participant(
        &self,
        id: BundleId,
        partition: PartitionId,
    ) -> Result<Bundled, RequestError> {
        let deadline = Instant::now() + Duration::from_millis(self.lanes.replicas.limits.outcome_wait_ms);
        loop {
            match self.try_commit(id, partition, &[]).await {
                Ok(BundleEnd::Committed(Some(bundled))) => return Ok(bundled),
                Ok(BundleEnd::Committed(None) | BundleEnd::Aborted | BundleEnd::Unknown) => {
                    return Err(results_expired());
                }
                Err(error) if Instant::now() >= deadline => {
                    return Err(outcome_unknown(&format!(
                        "the transaction is committed, and partition {partition} will apply its part as soon as it can; last error: {error}"
                    )));
                }
                // Parts commit in the order in which they were prepared, so this one may briefly wait for
                // another.
                Err(error) if error.class == ErrorClass::Unavailable => {
                    tokio::time::sleep(UNAVAILABLE_PAUSE).await
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn try_commit(
        &self,
        id: BundleId,
        partition: PartitionId,
        participants: &[PartitionId],
    ) -> Result<BundleEnd, RequestError> {
        Ok(end_bundle(&self.lanes.router, id, partition, true, participants)
            .await?
            .noted())
    }

    /// Aborts the prepared parts now, rather than leaving them to block their lanes until they are overdue.
    pub(super) fn abort_in_background(&self, id: BundleId, partitions: Vec<PartitionId>) {
        let router = Arc::clone(&self.lanes.router);
        tokio::spawn(async move {
            let ends = partitions
                .iter()
                .map(|partition| end_bundle(&router, id, *partition, false, &[]));
            for error in join_all(ends).await.into_iter().filter_map(Result::err) {
                tracing::debug!(transaction = %id, %error, "a dropped transaction is left to the partitions");
            }
        });
    }

    /// Lets the coordinator delete its record of the decision, once every participant has committed.
    pub(super) fn forget_in_background(&self, id: BundleId, coordinator: PartitionId) {
        let router = Arc::clone(&self.lanes.router);
        tokio::spawn(async move {
            let forget = PlainCommand::ForgetBundle(ForgetBundle { id });
            if let Err(error) = router.at_group(coordinator, forget).await {
                tracing::debug!(transaction = %id, %error, "a finished transaction is left to its partition");
            }
        });
    }
}

/// The first error, unless it is temporary and another part met a split. The transaction must then be routed
/// again.
fn error_to_report(mut errors: impl Iterator<Item = AttemptError>) -> Option<AttemptError> {
    let first = errors.next()?;
    let is_temporary = match &first {
        AttemptError::Refused(_, refusal) => refused(*refusal).class == ErrorClass::Unavailable,
        AttemptError::Failed(RouteError::Failed(error)) => error.class == ErrorClass::Unavailable,
        AttemptError::Failed(RouteError::Outdated { .. })
        | AttemptError::Aborted
        | AttemptError::State(_) => false,
    };
    let outdated = errors.find(|error| matches!(error, AttemptError::Failed(RouteError::Outdated { .. })));
    Some(outdated.filter(|_| is_temporary).unwrap_or(first))
}

/// Rewords an error from before the decision. The transaction is not committed and never will be, because
/// only this gateway could commit it.
fn not_committed(error: RequestError) -> RequestError {
    match error.class {
        // The step's own outcome does not matter, because nobody will commit what it may have prepared.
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

fn outcome_unknown(why: &str) -> RequestError {
    RequestError::of(ErrorClass::OutcomeUnknown, ErrorCode::OutcomeUnknown, why)
}

fn results_expired() -> RequestError {
    outcome_unknown("the transaction was committed, but its results have expired")
}

/// Commits or aborts one partition's part, unless it has already ended. Returns how it ended.
pub(crate) async fn end_bundle(
    router: &Router,
    id: BundleId,
    partition: PartitionId,
    commit: bool,
    participants: &[PartitionId],
) -> Result<At<BundleEnd>, RequestError> {
    let command = PlainCommand::FinishBundle(FinishBundle {
        id,
        commit,
        others: participants.to_vec(),
        block: Default::default(),
    });
    let At { position, answer } = router.at_group(partition, command).await?;
    match answer {
        Reply::BundleFinished(answer) => Ok(At { position, answer }),
        Reply::Refused(refusal) => Err(refused(refusal)),
        reply => Err(unexpected(&reply)),
    }
}
