//! Finishes transactions that their gateway abandoned. Each partition's leader does this for its own parts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::ForgetBundle;
use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::BundleEnd;
use laneway_core::rows::BundleState;
use laneway_replica::partition::{PartitionHandle, Running};

use super::Transactions;
use super::commit::{abort_part, commit_part};
use crate::api::RequestError;
use crate::background::Next;
use crate::lanes::plain::PlainCommand;

/// The age, in lease time, from which a prepared or committed part may have been abandoned.
const OVERDUE_US: u64 = 1_000_000;

/// How often a partition with unfinished transactions checks for overdue ones.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of an overdue transaction in one partition.
enum Overdue {
    Prepared {
        coordinator: PartitionId,
        age: Duration,
    },
    /// This partition is the coordinator and has committed. The participants may not have.
    Committed {
        participants: Vec<PartitionId>,
    },
}

pub(super) async fn finish_overdue_transactions(
    transactions: &Transactions,
    partition: &PartitionHandle,
) -> Result<Next, RequestError> {
    let open = partition.open_bundles.subscribe();
    if *open.borrow() == 0 {
        return Ok(Next::on_change(open));
    }
    if !partition.serving.load(Ordering::Acquire) {
        return Ok(Next::after(POLL_INTERVAL));
    }
    let overdue = partition.look(find_overdue).await?;
    let ends = overdue
        .into_iter()
        .map(|(id, state)| transactions.finish_overdue(id, partition.id, state));
    let error = join_all(ends).await.into_iter().find_map(Result::err);
    Ok(Next::after(POLL_INTERVAL).despite(error))
}

fn find_overdue(running: &Running) -> Vec<(BundleId, Overdue)> {
    let now = running.now().lease;
    let age_us = |since: u64| now.0.saturating_sub(since);
    running
        .machine
        .bundles()
        .filter(|(_, row)| age_us(row.since.0) >= OVERDUE_US)
        .map(|(id, row)| {
            let state = match &row.state {
                BundleState::Prepared(prepared) => Overdue::Prepared {
                    coordinator: prepared.decider,
                    age: Duration::from_micros(age_us(row.since.0)),
                },
                BundleState::Committed(participants) => Overdue::Committed {
                    participants: participants.clone(),
                },
            };
            (id, state)
        })
        .collect()
}

impl Transactions {
    async fn finish_overdue(
        &self,
        id: BundleId,
        partition: PartitionId,
        state: Overdue,
    ) -> Result<(), RequestError> {
        let router = &self.lanes.router;
        match state {
            Overdue::Prepared { coordinator, age } => {
                let age_max = Duration::from_millis(self.lanes.replicas.limits.outcome_wait_ms);
                if age < age_max && self.is_running(id).await {
                    return Ok(());
                }
                let is_participant = coordinator != partition;
                // A participant asks by telling the coordinator to abort, which has no effect if that has
                // committed. The coordinator itself aborts what it has not committed.
                let commit = is_participant && {
                    let end = abort_part(router, id, coordinator).await?.answer;
                    matches!(end, BundleEnd::Committed(_))
                };
                if commit {
                    commit_part(router, id, partition, &[]).await?;
                } else {
                    abort_part(router, id, partition).await?;
                }
            }
            Overdue::Committed { participants } => {
                let ends = participants
                    .iter()
                    .map(|participant| commit_part(router, id, *participant, &[]));
                for end in join_all(ends).await {
                    end?;
                }
                let forget = PlainCommand::ForgetBundle(ForgetBundle { id });
                router.at_group(partition, forget).await?;
            }
        }
        tracing::info!(transaction = %id, %partition, "an abandoned transaction was finished");
        Ok(())
    }
}
