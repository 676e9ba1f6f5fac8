//! Transactions whose gateway did not end them: their partitions do.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::command::ForgetBundle;
use laneway_core::ids::{BundleId, PartitionId};
use laneway_core::reply::BundleEnd;
use laneway_core::rows::BundleState;
use laneway_replica::partition::{PartitionHandle, Running};

use super::Lanes;
use super::plain::PlainCommand;
use crate::api::RequestError;

/// Age at which a step counts as overdue, in lease time.
const OVERDUE_US: u64 = 1_000_000;

/// Between two looks while there are transactions that are not finished.
const LOOK: Duration = Duration::from_millis(200);

/// Where an overdue transaction stands in a partition.
enum Overdue {
    Prepared { decider: PartitionId },
    Committed { others: Vec<PartitionId> },
}

/// Ends what is overdue in one partition while it is led here. Runs until the task is aborted.
pub(crate) async fn end_overdue_bundles(gateway: Lanes, partition: Arc<PartitionHandle>) {
    let mut open = partition.open_bundles.subscribe();
    while open.wait_for(|open| *open > 0).await.is_ok() {
        tokio::time::sleep(LOOK).await;
        if !partition.serving.load(Ordering::Acquire) {
            continue;
        }
        let Ok(overdue) = partition.look(overdue).await else {
            continue;
        };
        let ends = overdue
            .into_iter()
            .map(|(id, state)| gateway.end_overdue(id, partition.id, state));
        for error in join_all(ends).await.into_iter().filter_map(Result::err) {
            tracing::debug!(partition = %partition.id, %error, "an overdue transaction must wait");
        }
    }
}

fn overdue(running: &Running) -> Vec<(BundleId, Overdue)> {
    let now = running.now().lease;
    let is_overdue = |since: u64| now.0.saturating_sub(since) >= OVERDUE_US;
    running
        .machine
        .bundles()
        .filter(|(_, row)| is_overdue(row.since.0))
        .map(|(id, row)| {
            let state = match &row.state {
                BundleState::Prepared(prepared) => Overdue::Prepared {
                    decider: prepared.decider,
                },
                BundleState::Committed(others) => Overdue::Committed {
                    others: others.clone(),
                },
            };
            (id, state)
        })
        .collect()
}

impl Lanes {
    async fn end_overdue(
        &self,
        id: BundleId,
        partition: PartitionId,
        state: Overdue,
    ) -> Result<(), RequestError> {
        match state {
            Overdue::Prepared { decider } => {
                let asks = decider != partition;
                // To ask is to have it dropped if it is not decided.
                let commit = asks && {
                    let end = self.end_bundle(id, decider, false, &[]).await?.answer;
                    matches!(end, BundleEnd::Committed(_))
                };
                self.end_bundle(id, partition, commit, &[]).await?;
            }
            Overdue::Committed { others } => {
                let ends = others.iter().map(|other| self.end_bundle(id, *other, true, &[]));
                for end in join_all(ends).await {
                    end?;
                }
                let forget = PlainCommand::ForgetBundle(ForgetBundle { id });
                self.router.at_group(partition, forget).await?;
            }
        }
        tracing::info!(transaction = %id, %partition, "a transaction was ended for a gateway that did not");
        Ok(())
    }
}
