//! Recovers the groups that lost their quorum, while the others keep serving.
//!
//! Any member can coordinate. It collects what the survivors hold (`inventory`), has them all reject the lost
//! data directories (`fence`), and then repeats: derive the next steps from new inventories (`plan`), and run
//! them (`steps`). It stores no progress, so a recovery that was interrupted anywhere is simply started
//! again.

pub(crate) mod fence;
mod inventory;
mod plan;
mod report;
mod steps;
mod survivors;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::catalog::CatalogCommand;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_raft::node_number;
use tokio::time::{Instant, sleep};

use super::Cluster;
use crate::api::{ErrorClass, ErrorCode, PlacementChange, RequestError};
use crate::routing::group_name;
use plan::{Plan, Step};
use steps::{CallError, Response};
use survivors::Survivors;

pub use report::{RecoveredGroup, RecoveryReport, RecoverySource};
pub(super) use steps::Token;
pub(crate) use steps::{Request, skip_ids_entry};

/// A recovery gives up when no group was recovered for this long.
const PROGRESS_WAIT: Duration = Duration::from_secs(60);
const ROUND_PAUSE: Duration = Duration::from_millis(200);

impl Cluster {
    /// See [`crate::Node::recover_cluster`].
    pub(crate) async fn recover(
        self: &Arc<Self>,
        lost_nodes: &[u16],
        dry_run: bool,
    ) -> Result<RecoveryReport, RequestError> {
        self.check_can_recover()?;
        let lost_nodes = lost_nodes.iter().copied().collect();
        let survivors = self.find_survivors(&lost_nodes).await?;
        let plan = Plan::new(&survivors);
        let mut report = RecoveryReport::new(&survivors, &plan);
        if dry_run || report.groups.is_empty() {
            return Ok(report);
        }
        let token = rand::random();
        let raft_ids = survivors.lost_raft_ids(&lost_nodes);
        tracing::warn!(?lost_nodes, "recovering the groups that lost their quorum");
        let fence = Request::Fence { token, raft_ids };
        self.run_all(survivors.nodes().map(|node| (node, fence.clone())).collect())
            .await?;
        let recovered = self.run_rounds(token, &survivors, &mut report).await?;
        Box::pin(self.finish_recovery(&recovered, &mut report)).await;
        tracing::warn!(groups = report.groups.len(), "the recovery is complete");
        Ok(report)
    }

    fn check_can_recover(&self) -> Result<(), RequestError> {
        if self.router.peers.is_none() {
            return Err(conflict("this node runs by itself, so it has no quorum to lose"));
        }
        if let Some(refusal) = self.router.outsider_refusal() {
            return Err(refusal);
        }
        if self.replicas.wal.last(PartitionId::CATALOG).is_none() {
            return Err(conflict(
                "this node has no replica of the catalog: use a node that has kept its data, or restore a backup",
            ));
        }
        Ok(())
    }

    /// Runs steps until every group has a leader, and returns the last inventories.
    async fn run_rounds(
        self: &Arc<Self>,
        token: u64,
        fenced: &Survivors,
        report: &mut RecoveryReport,
    ) -> Result<Survivors, RequestError> {
        let mut deadline = Instant::now() + PROGRESS_WAIT;
        loop {
            let survivors = self.revisit(fenced, token).await?;
            let plan = Plan::new(&survivors);
            report.add(&survivors, &plan);
            let Some(waiting) = plan.unfinished.first() else {
                return Ok(survivors);
            };
            if Instant::now() >= deadline {
                return Err(interrupted(format!("{} has no leader yet", group_name(*waiting))));
            }
            let is_progress = |(_, step): &(u16, Step)| !matches!(step, Step::Split { .. });
            let progresses = plan.steps.iter().any(is_progress);
            let request = |(node, step)| (node, Request::Run { token, step });
            self.run_all(plan.steps.into_iter().map(request).collect())
                .await?;
            if progresses {
                deadline = Instant::now() + PROGRESS_WAIT;
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Each node runs its requests in order.
    async fn run_all(self: &Arc<Self>, requests: Vec<(u16, Request)>) -> Result<(), RequestError> {
        let mut by_node: BTreeMap<u16, Vec<Request>> = BTreeMap::new();
        for (node, request) in requests {
            by_node.entry(node).or_default().push(request);
        }
        let run = |(node, requests): (u16, Vec<Request>)| async move {
            for request in requests {
                match self.call_for_recovery(node, request).await {
                    Ok(Response::OtherToken(token)) => return Err(wrong_token(node, token)),
                    Ok(_) => {}
                    Err(CallError::Silent(reason) | CallError::Failed(reason)) => {
                        return Err(interrupted(format!("node {node}: {reason}")));
                    }
                }
            }
            Ok(())
        };
        join_all(by_node.into_iter().map(run)).await.into_iter().collect()
    }

    /// Tidies up. The cluster serves without it, so failures are only logged.
    async fn finish_recovery(&self, survivors: &Survivors, report: &mut RecoveryReport) {
        let tidied = async {
            self.router.catalog_up_to_date().await?;
            let orphans = self.missing_from_catalog(survivors.unknown_queues().into_keys());
            report.keep_lost_queues(&self.missing_from_catalog(report.lost_queue_ids()));
            // A partition that went back in time can have missed a deletion that the catalog has forgotten.
            if !orphans.is_empty() {
                let repair = CatalogCommand::Repair {
                    newest: CatalogVersion(0),
                    present: orphans.into_iter().collect(),
                    deleted: Vec::new(),
                };
                self.router.propose_to_catalog(repair).await?;
            }
            // Only a layout brings the recovered groups back to their replica count.
            if self.router.refresh_layout().layout.is_none() {
                let unchanged = PlacementChange::Configure {
                    replicas: None,
                    rebuild_after_seconds: None,
                    move_bytes_per_second: None,
                };
                self.change_placement(unchanged, false).await?;
            }
            Ok::<(), RequestError>(())
        };
        if let Err(error) = tidied.await {
            tracing::warn!(%error, "cannot tidy up after the recovery");
        }
    }

    fn missing_from_catalog(&self, queues: impl Iterator<Item = QueueId>) -> BTreeSet<QueueId> {
        let catalog = self.replicas.catalog.machine();
        queues.filter(|id| !catalog.has_queue(*id)).collect()
    }

    /// Whether a recovery declared the node lost, and it has not rejoined with a new data directory.
    pub(super) fn is_lost(&self, fenced: &BTreeSet<u64>, node: u16) -> bool {
        let is_of_node = |id: &&u64| node_number(**id) == node;
        let has_rejoined = || {
            let members = self.replicas.catalog.group().map(|group| group.members());
            let members = members.unwrap_or_default();
            let mut ids = members.voters.iter().chain(&members.learners).filter(is_of_node);
            ids.any(|id| !fenced.contains(id))
        };
        fenced.iter().any(|id| is_of_node(&id)) && !has_rejoined()
    }
}

/// The error for a node that no longer takes part in this recovery.
fn wrong_token(node: u16, token: Option<u64>) -> RequestError {
    match token {
        Some(_) => conflict("another recovery has started: wait until it ends, then check with a dry run"),
        None => interrupted(format!("node {node} has restarted")),
    }
}

fn conflict(message: impl std::fmt::Display) -> RequestError {
    RequestError::of(ErrorClass::Conflict, ErrorCode::Conflict, message)
}

fn interrupted(reason: impl std::fmt::Display) -> RequestError {
    let message = format!("the recovery is not complete: {reason}; run it again");
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}
