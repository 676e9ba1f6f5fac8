//! Completes the cluster view for groups without a leader, by asking the nodes for their own replicas.

use laneway_raft::node_number;
use serde::{Deserialize, Serialize};

use super::{Cluster, LEADER_TIMEOUT, generation};
use crate::api::{ClusterGroup, ClusterMember, Placement};
use crate::routing::{AtNode, unit_body};

/// A group as one of its running replicas sees it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaView {
    raft_id: u64,
    last_index: u64,
    group: ClusterGroup,
}

impl Cluster {
    /// Describes the groups that no leader serves by what their running replicas report.
    pub(super) async fn add_running_replicas(&self, groups: &mut [ClusterGroup]) {
        let is_leaderless = |group: &ClusterGroup| {
            // Only a leader's description has positions.
            group.leader.is_none()
                || group.members.iter().all(|member| member.matched.is_none())
                || self.router.why_unavailable(group.partition).is_some()
        };
        let leaderless: Vec<_> = groups.iter_mut().filter(|group| is_leaderless(group)).collect();
        if !leaderless.is_empty() {
            let views = Box::pin(self.all_replica_views()).await;
            for group in leaderless {
                merge(group, &views);
            }
        }
    }

    /// [`Self::placement`], which knows only what leaders report, with the members of the other groups too.
    pub(crate) async fn placement_with_leaderless(&self) -> Placement {
        let mut placement = self.placement().await;
        if placement.groups.iter().all(|group| group.leader.is_some()) {
            return placement;
        }
        let views = Box::pin(self.all_replica_views()).await;
        for placed in placement.groups.iter_mut().filter(|group| group.leader.is_none()) {
            let mut group = self.describe_here(placed.partition);
            merge(&mut group, &views);
            // A node that now runs on another data directory no longer has the replica.
            group.members.retain(|member| {
                let running = self.router.raft_id_of(member.node);
                running.is_none_or(|raft_id| generation(raft_id) == member.generation)
            });
            let nodes = |voter: bool| {
                let members = group.members.iter().filter(|member| member.voter == voter);
                members.map(|member| member.node).collect()
            };
            (placed.voters, placed.learners) = (nodes(true), nodes(false));
            if placed.target.is_empty() {
                placed.target = nodes(true);
            }
        }
        placement
    }

    async fn all_replica_views(&self) -> Vec<ReplicaView> {
        let mut views = self.replica_views();
        let peers = self.router.responding_peers();
        let responses = self
            .router
            .ask_nodes(peers, LEADER_TIMEOUT, &ReadReplicaViews)
            .await;
        views.extend(responses.received().flatten());
        views
    }

    fn replica_views(&self) -> Vec<ReplicaView> {
        let raft_id = self.router.local.identity().raft_id();
        let view = |id| {
            Some(ReplicaView {
                raft_id,
                last_index: self.replicas.group(id)?.metrics().last_index?,
                group: self.describe_here(id),
            })
        };
        self.router.group_ids().filter_map(view).collect()
    }
}

/// Takes the members from the longest log, and each running replica's position from itself.
fn merge(group: &mut ClusterGroup, views: &[ReplicaView]) {
    let partition = group.partition;
    let views = || views.iter().filter(|view| view.group.partition == partition);
    if let Some(longest) = views().max_by_key(|view| view.last_index) {
        group.members.clone_from(&longest.group.members);
    }
    for view in views() {
        group.term = group.term.max(view.group.term);
        let running = ClusterMember {
            node: node_number(view.raft_id),
            generation: generation(view.raft_id),
            voter: false,
            matched: Some(view.last_index),
        };
        // A learner has no election timeout, so it does not notice that its leader has stepped down.
        if group.leader == Some(running.node) {
            group.leader = view.group.leader;
        }
        let mut members = group.members.iter_mut();
        match members.find(|member| member.node == running.node && member.generation == running.generation) {
            Some(member) => member.matched = running.matched,
            None => group.members.push(running),
        }
    }
}

/// Asks a node for the view of each of its replicas that has a log.
#[derive(Debug)]
pub(crate) struct ReadReplicaViews;
unit_body!(ReadReplicaViews);

impl AtNode for ReadReplicaViews {
    type Host = Cluster;
    type Answer = Vec<ReplicaView>;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<Self::Answer, String> {
        Ok(cluster.replica_views())
    }
}
