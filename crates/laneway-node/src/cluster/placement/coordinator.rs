//! Changes the layout, on the catalog's leader: at an operator's request, and periodically as nodes come and
//! go.

use std::time::Duration;

use laneway_core::catalog::{CatalogCommand, CatalogReply};
use laneway_core::ids::PartitionId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::operations::{self, conflict};
use super::planner::plan;
use super::progress::describe;
use super::running::{Undo, describe_with};
use super::survey::{GroupReport, NodeReport, Survey};
use crate::api::{
    ClusterChange, ClusterChanged, ErrorClass, ErrorCode, NodeState, Placement, PlacementChange, RequestError,
};
use crate::background::Next;
use crate::routing::layout::{KnownLayout, Layout};
use crate::routing::{AtLeader, unexpected};

const ROUND: Duration = Duration::from_secs(1);
const PROGRESS_POLL: Duration = Duration::from_millis(200);

/// How long a [`ClusterChange`] waits for its moves before the caller is told to retry.
const CHANGE_WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChangeLayout {
    change: PlacementChange,
    dry_run: bool,
}

impl AtLeader<Cluster> for ChangeLayout {
    const WRITES: bool = true;
    type Answer = Placement;

    async fn run(self, cluster: &Cluster, _: PartitionId) -> Result<Placement, RequestError> {
        loop {
            cluster.replicas.catalog.read_index().await?;
            let (known, layout, survey) = cluster.observe().await;
            let undo = Undo::of(&self.change, &layout);
            let mut next = operations::apply(layout, &survey, &self.change, |node| {
                cluster.addresses.get(&node).cloned()
            })?;
            if self.dry_run
                && let PlacementChange::AddNode { node, .. } = self.change
            {
                // Show what the node would get once it runs.
                let mut assumed = survey.clone();
                assumed.nodes.entry(node).or_insert_with(|| NodeReport {
                    spare_bytes: u64::MAX,
                    ..NodeReport::default()
                });
                next = plan(&next, &assumed);
            }
            let placement = describe_with(&next, &survey, undo.as_slice());
            if let Some(undo) = undo.filter(|_| !self.dry_run) {
                cluster.save_undo(&known, undo).await?;
            }
            if self.dry_run || cluster.commit(&known, next, &survey).await? {
                return Ok(placement);
            }
        }
    }
}

impl Cluster {
    pub(crate) async fn placement(&self) -> Placement {
        let (known, layout, survey) = self.observe().await;
        match known.layout {
            // Includes the moves that the coordinator is about to commit.
            Some(_) => self.with_overrides(describe_with(&plan(&layout, &survey), &survey, &self.undos())),
            None => describe(
                &Layout {
                    replicas: None,
                    ..layout
                },
                &survey,
            ),
        }
    }

    pub(crate) async fn change_placement(
        &self,
        change: PlacementChange,
        dry_run: bool,
    ) -> Result<Placement, RequestError> {
        let router = &self.router;
        if router.peers.is_none() {
            return Err(conflict(
                "this node runs by itself: list it under [[nodes]] in its cluster file and restart it, or try laneway dev --nodes 3",
            ));
        }
        let changed = router
            .at_group_with(
                self,
                router.leader_deadline(),
                PartitionId::CATALOG,
                ChangeLayout { change, dry_run },
            )
            .await;
        let placement = changed.map_err(|error| error.advising("retry the change, which is idempotent"))?;
        // The caller polls this node for progress next, which must not show the state before the change.
        if let Some(leader) = router.leader_of(PartitionId::CATALOG) {
            self.fetch_layout(leader, u64::MAX).await;
        }
        Ok(self.with_overrides(placement))
    }

    /// Adds or removes a node and waits for the moves. Returns `None` for a permitted leadership transfer,
    /// which is left to the caller.
    pub(in crate::cluster) async fn change_through_layout(
        &self,
        layout: &Layout,
        change: ClusterChange,
    ) -> Result<Option<ClusterChanged>, RequestError> {
        let node = change.node();
        let (request, removes) = match change {
            ClusterChange::TransferLeader(..) if self.may_lead(node) => return Ok(None),
            ClusterChange::TransferLeader(..) => {
                return Err(conflict(format!(
                    "node {node} is drained or not a member: see laneway ctl cluster placement"
                )));
            }
            ClusterChange::RemoveNode(_) if !layout.nodes.contains_key(&node) => {
                return Ok(Some(ClusterChanged { changed: Vec::new() }));
            }
            ClusterChange::RemoveNode(_) => (PlacementChange::RemoveNode(node), true),
            ClusterChange::AddNode(_) => (PlacementChange::AddNode { node, peer: None }, false),
        };
        let planned = self.change_placement(request, false).await?;
        let changed = planned.moves.iter().map(|planned| planned.partition).collect();
        let deadline = Instant::now() + CHANGE_WAIT;
        let mut was_in_layout = false;
        loop {
            let now = self.placement().await;
            let is_removed = removes && now.nodes.iter().all(|listed| listed.node != node);
            let is_in_layout = self
                .router
                .layout()
                .is_some_and(|layout| (layout.state(node) == NodeState::Leaving) == removes);
            // This node may have been slow to learn of the change.
            if was_in_layout && !is_in_layout {
                return Err(conflict(format!("the change of node {node} was cancelled")));
            }
            was_in_layout = is_in_layout;
            match now.waiting_for.filter(|_| !is_removed) {
                None => return Ok(Some(ClusterChanged { changed })),
                Some(reason) if Instant::now() >= deadline => {
                    return Err(RequestError::of(
                        ErrorClass::Unavailable,
                        ErrorCode::Retry,
                        format!("the change continues in the background: {reason}"),
                    ));
                }
                Some(_) => sleep(PROGRESS_POLL).await,
            }
        }
    }

    /// Plans and commits the layout. `was_idle` has the idle leaving nodes of the previous round.
    pub(super) async fn coordinate(&self, was_idle: &mut Vec<u16>) -> Result<Next, RequestError> {
        let is_wanted = self.router.layout().is_some() || self.replicas.settings.replicas.is_some();
        if !is_wanted || !self.router.serves(PartitionId::CATALOG) {
            was_idle.clear();
            return Ok(Next::after(ROUND));
        }
        let (known, layout, survey) = self.observe().await;
        let mut next = plan(&layout, &survey);
        self.forget_finished(&known, &next, &survey).await;
        let idle = self.idle_leavers(&next, &survey);
        // The second round gives the last membership changes time to commit.
        next.nodes
            .retain(|node, _| !(idle.contains(node) && was_idle.contains(node)));
        *was_idle = idle;
        let error = self.commit(&known, next, &survey).await.err();
        Ok(Next::after(ROUND).despite(error))
    }

    /// The leaving nodes that no group counts on any more.
    fn idle_leavers(&self, layout: &Layout, survey: &Survey) -> Vec<u16> {
        // A partition that the survey lacks may have inherited the node from its parent.
        let newest = PartitionId(self.replicas.catalog.growth().target - 1);
        if !survey.leaderless.is_empty() || !survey.groups.contains_key(&newest) {
            return Vec::new();
        }
        let is_idle = |node: &u16| {
            survey
                .groups
                .iter()
                .all(|(id, group)| layout.excludes(*id, *node) && !group.has_voter(*node))
        };
        layout
            .nodes
            .keys()
            .copied()
            .filter(|node| layout.state(*node) == NodeState::Leaving)
            .filter(is_idle)
            .collect()
    }

    /// The committed layout, a working copy of it, and the actual state. A first layout lists the present
    /// members.
    pub(super) async fn observe(&self) -> (KnownLayout, Layout, Survey) {
        let survey = self.survey().await;
        let known = self.router.refresh_layout();
        let mut layout = known.layout.as_deref().cloned().unwrap_or_default();
        if known.layout.is_none() {
            for node in survey.groups.values().flat_map(GroupReport::nodes) {
                layout.nodes.entry(node).or_default().zone =
                    survey.nodes.get(&node).and_then(|report| report.zone.clone());
            }
        }
        for (node, entry) in &mut layout.nodes {
            entry.address = self
                .address_of(known.layout.as_deref(), *node)
                .unwrap_or_default();
        }
        layout.replicas = layout.replicas.or(self.replicas.settings.replicas);
        (known, layout, survey)
    }

    /// Returns false if the plan is outdated.
    pub(super) async fn commit(
        &self,
        known: &KnownLayout,
        next: Layout,
        survey: &Survey,
    ) -> Result<bool, RequestError> {
        if known.layout.as_deref() == Some(&next) {
            return Ok(true);
        }
        // Without the catalog's members, a first layout could lack nodes.
        if !survey.groups.contains_key(&PartitionId::CATALOG) {
            return Ok(false);
        }
        match self
            .replicas
            .catalog
            .propose(CatalogCommand::Registry(known.replace_with(next)))
            .await?
            .answer
        {
            CatalogReply::Registry(written) if self.router.refresh_layout().revision > known.revision => {
                Ok(written
                    .inspect(|revision| tracing::info!(revision, "cluster layout changed"))
                    .is_ok())
            }
            other => Err(unexpected(&other)),
        }
    }
}
