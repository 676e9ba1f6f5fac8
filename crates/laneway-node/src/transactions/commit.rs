//! Two-phase commit with presumed abort, for a transaction with several parts. The partition with the lowest
//! id is the *coordinator*, and the others are *participants*.
//!
//! 1. The coordinator prepares. So a prepared participant may abort if the coordinator does not know the id.
//! 2. The participants prepare.
//! 3. The coordinator commits, which decides the transaction.
//! 4. The participants commit.
//! 5. The coordinator forgets its decision.
//!
//! Each step asserts what the earlier ones must have established. A rejection or a timeout is an error that
//! skips the later steps, so only a bug in this file can fail an assertion. If the gateway stops at any
//! point, `overdue.rs` finishes the transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::{FinishBundle, ForgetBundle};
use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::{BundleEnd, Bundled, Reply};
use laneway_replica::position::At;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::plan::{PartReply, Parts, Plan, Queues};
use super::request::Aborted;
use super::{AttemptError, Transactions};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::lanes::plain::PlainCommand;
use crate::routing::{Route, RouteError, Router, refused, retry_message, unexpected};

/// The pause before a commit is retried to learn its outcome.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The shorter pause after a commit that certainly was not applied.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(3);

/// What the gateway has learned about a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartState {
    /// Its prepare has not returned yet.
    Initial,
    Prepared,
    /// Its prepare failed, or it was aborted. It will never commit.
    Failed,
    /// The coordinator's commit has an unknown outcome.
    InDoubt,
    Committed,
}

/// One attempt to commit a transaction.
pub(super) struct TwoPhaseCommit<'a> {
    gateway: &'a Transactions,
    id: BundleId,
    /// Only a prepare needs their routes, because a partition with a prepared part cannot be split.
    parts: &'a Parts,
    coordinator: PartitionId,
    participants: Vec<PartitionId>,
    /// Only the assertions read it, so they check the control flow independently.
    states: Mutex<BTreeMap<PartitionId, PartState>>,
}

impl<'a> TwoPhaseCommit<'a> {
    pub(super) fn new(gateway: &'a Transactions, id: BundleId, parts: &'a Parts) -> Self {
        let mut partitions = parts.keys().map(|route| route.partition());
        let states = partitions
            .clone()
            .map(|partition| (partition, PartState::Initial))
            .collect();
        Self {
            gateway,
            id,
            parts,
            coordinator: partitions.next().expect("there are several parts"),
            participants: partitions.collect(),
            states: Mutex::new(states),
        }
    }

    /// Returns one reply for each part, in order.
    pub(super) async fn run(&self, plan: &Plan<'_>, queues: &Queues) -> Result<Vec<PartReply>, AttemptError> {
        let _running = self.gateway.running.enter(self.id);
        let prepared = self.prepare_all(plan, queues).await;
        let mut replies = prepared.inspect_err(|_| self.abort_all())?;
        let decided = self.commit_coordinator().await.inspect_err(|error| match error {
            // The coordinator ignores the abort if it has committed, and the participants will ask it.
            AttemptError::Failed(failed) if failed.error().class == ErrorClass::OutcomeUnknown => {
                self.abort_in_background(vec![self.coordinator]);
            }
            _ => self.abort_all(),
        })?;
        replies[0].bundled = Some(decided);
        let commits = self
            .participants
            .iter()
            .map(|partition| self.commit_participant(*partition));
        let results = join_all(commits).await;
        for (reply, result) in replies[1..].iter_mut().zip(results) {
            reply.bundled = Some(result?);
        }
        self.forget_in_background();
        Ok(replies)
    }

    async fn prepare_all(&self, plan: &Plan<'_>, queues: &Queues) -> Result<Vec<PartReply>, AttemptError> {
        let routes: Vec<Route> = self.parts.keys().copied().collect();
        let sequential_count = if plan.in_order { routes.len() } else { 1 };
        let (sequential, concurrent) = routes.split_at(sequential_count);
        let mut results = Vec::with_capacity(routes.len());
        for route in sequential {
            let result = self.prepare(*route, plan, queues).await;
            // After a rejected operation, another part may have a failure that must be reported instead.
            let continues = matches!(result, Ok(_) | Err(AttemptError::State(_)));
            results.push(result);
            if !continues {
                return all_prepared(results);
            }
        }
        // Wait for every reply, so that an abort finds all prepared parts.
        results.extend(join_all(concurrent.iter().map(|route| self.prepare(*route, plan, queues))).await);
        all_prepared(results)
    }

    async fn prepare(
        &self,
        route: Route,
        plan: &Plan<'_>,
        queues: &Queues,
    ) -> Result<PartReply, AttemptError> {
        let partition = route.partition();
        assert!(
            partition == self.coordinator || self.coordinator_state() != PartState::Initial,
            "participant {partition} would prepare before the coordinator"
        );
        let prepare = Some((self.id, self.coordinator));
        let part = &self.parts[&route];
        let result = self.gateway.submit_part(route, plan, part, queues, prepare).await;
        match result {
            Ok(_) => self.record(partition, PartState::Prepared),
            Err(_) => self.record(partition, PartState::Failed),
        }
        result.map_err(|error| match error {
            AttemptError::Failed(error) => AttemptError::Failed(error.map(not_committed)),
            error => error,
        })
    }

    /// Decides the transaction. After an unknown outcome it retries to learn the result.
    async fn commit_coordinator(&self) -> Result<Bundled, AttemptError> {
        self.assert_all(PartState::Prepared, "the coordinator commits");
        let deadline = self.outcome_deadline();
        let mut may_be_committed = false;
        loop {
            let error = match self.try_commit(self.coordinator, &self.participants).await {
                Ok(BundleEnd::Committed(results)) => {
                    self.record(self.coordinator, PartState::Committed);
                    return results.ok_or_else(|| results_expired().into());
                }
                Ok(BundleEnd::Unknown) if may_be_committed => {
                    let why = "it is no longer known whether the transaction was committed";
                    return Err(outcome_unknown(why).into());
                }
                Ok(BundleEnd::Aborted | BundleEnd::Unknown) => {
                    self.record(self.coordinator, PartState::Failed);
                    return Err(AttemptError::Aborted);
                }
                Err(error) => error,
            };
            may_be_committed |= error.class == ErrorClass::OutcomeUnknown;
            if !may_be_committed {
                return Err(not_committed(error).into());
            }
            self.record(self.coordinator, PartState::InDoubt);
            if Instant::now() >= deadline {
                let why = format!("it is unknown whether the transaction was committed: {error}");
                return Err(outcome_unknown(&why).into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn commit_participant(&self, partition: PartitionId) -> Result<Bundled, RequestError> {
        assert_eq!(
            self.coordinator_state(),
            PartState::Committed,
            "participant {partition} would commit before the coordinator"
        );
        let deadline = self.outcome_deadline();
        loop {
            match self.try_commit(partition, &[]).await {
                Ok(BundleEnd::Committed(Some(bundled))) => {
                    self.record(partition, PartState::Committed);
                    return Ok(bundled);
                }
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
        partition: PartitionId,
        participants: &[PartitionId],
    ) -> Result<BundleEnd, RequestError> {
        let router = &self.gateway.lanes.router;
        Ok(commit_part(router, self.id, partition, participants)
            .await?
            .noted())
    }

    fn abort_all(&self) {
        let state = self.coordinator_state();
        assert!(
            !matches!(state, PartState::InDoubt | PartState::Committed),
            "the participants would abort while the coordinator is {state:?}"
        );
        self.abort_in_background(self.parts.keys().map(|route| route.partition()).collect());
    }

    /// Aborts the prepared parts now, rather than leaving them to block their lanes until they are overdue.
    fn abort_in_background(&self, partitions: Vec<PartitionId>) {
        let id = self.id;
        let router = Arc::clone(&self.gateway.lanes.router);
        tokio::spawn(async move {
            let ends = partitions
                .iter()
                .map(|partition| abort_part(&router, id, *partition));
            for error in join_all(ends).await.into_iter().filter_map(Result::err) {
                tracing::debug!(transaction = %id, %error, "an aborted transaction is left to the partitions");
            }
        });
    }

    /// Lets the coordinator delete its record of the decision, once every participant has committed.
    fn forget_in_background(&self) {
        self.assert_all(PartState::Committed, "the coordinator forgets its decision");
        let coordinator = self.coordinator;
        let id = self.id;
        let router = Arc::clone(&self.gateway.lanes.router);
        tokio::spawn(async move {
            let forget = PlainCommand::ForgetBundle(ForgetBundle { id });
            if let Err(error) = router.at_group(coordinator, forget).await {
                tracing::debug!(transaction = %id, %error, "a finished transaction is left to its partition");
            }
        });
    }

    fn outcome_deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.gateway.lanes.replicas.limits.outcome_wait_ms)
    }

    fn record(&self, partition: PartitionId, state: PartState) {
        self.states.lock().insert(partition, state);
    }

    fn coordinator_state(&self) -> PartState {
        self.states.lock()[&self.coordinator]
    }

    fn assert_all(&self, expected: PartState, step: &str) {
        let states = self.states.lock();
        assert!(
            states.values().all(|state| *state == expected),
            "every part must be {expected:?} before {step}: {states:?}"
        );
    }
}

/// The replies if every prepare succeeded, or else the error to report.
fn all_prepared(results: Vec<Result<PartReply, AttemptError>>) -> Result<Vec<PartReply>, AttemptError> {
    let (mut replies, mut errors) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(reply) => replies.push(reply),
            Err(error) => errors.push(error),
        }
    }
    // Failed preconditions come last, in request order.
    errors.sort_by_key(|error| match error {
        AttemptError::State(Aborted::Precondition(index, _)) => Some(*index),
        _ => None,
    });
    error_to_report(errors.into_iter()).map_or(Ok(replies), Err)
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
            let message = retry_message("the transaction was not committed", &error);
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

/// Commits a prepared part, unless it has already ended. Returns how it ended. Only the coordinator is given
/// `participants`, and keeps its decision for them.
pub(crate) async fn commit_part(
    router: &Router,
    id: BundleId,
    partition: PartitionId,
    participants: &[PartitionId],
) -> Result<At<BundleEnd>, RequestError> {
    finish_part(router, id, partition, true, participants).await
}

/// Aborts a prepared part, unless it has already ended. Returns how it ended.
pub(super) async fn abort_part(
    router: &Router,
    id: BundleId,
    partition: PartitionId,
) -> Result<At<BundleEnd>, RequestError> {
    finish_part(router, id, partition, false, &[]).await
}

async fn finish_part(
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
