//! Finds out whether this node is a member of the cluster.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::Peers;

use super::{Cluster, DescribeGroup, restored};
use crate::routing::join::join_all;
use crate::routing::membership::{Membership, NonMember};

/// The pause between two checks.
const POLL: Duration = Duration::from_millis(500);

/// The same until the first response, without which the node is not ready.
const FIRST_POLL: Duration = Duration::from_millis(50);

/// A node that seems to be a member skips this many checks. It must still ask, because a removed node
/// remembers its leaders.
const SKIPPED_POLLS: u32 = 2;

/// The longest wait for a peer's response.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the task is aborted.
pub(super) async fn watch(cluster: &Cluster, peers: &Peers) {
    let mut skipped = 0;
    loop {
        let before = cluster.router.liveness.membership();
        let knows_all_leaders = cluster
            .router
            .group_ids()
            .all(|group| cluster.router.knows_leader(group));
        let cluster_id = cluster.router.local.identity().cluster_id;
        let now = if let Some(peer) = restored::serving_duplicate(peers, cluster_id).await {
            Membership::NonMember(NonMember::Duplicate(peer))
        } else if cluster
            .router
            .group_ids()
            .any(|group| cluster.replicas.leads(group))
        {
            Membership::Member
        } else if before == Membership::Member && knows_all_leaders && skipped < SKIPPED_POLLS {
            skipped += 1;
            before
        } else {
            skipped = 0;
            // Without a response, nothing changes.
            ask(cluster, peers).await.unwrap_or(before)
        };
        cluster.router.liveness.set_membership(now);
        match now {
            Membership::NonMember(non_member) if now != before => {
                let reason = non_member.told(cluster.router.local.identity().node);
                tracing::warn!(reason, "this node is not a cluster member");
            }
            Membership::Member if matches!(before, Membership::NonMember(_)) => {
                tracing::info!("this node is a cluster member");
            }
            Membership::NonMember(_) | Membership::Member | Membership::Unknown => {}
        }
        let pause = if now == Membership::Unknown {
            FIRST_POLL
        } else {
            POLL
        };
        tokio::time::sleep(pause).await;
    }
}

/// Asks the leaders. `None` if none was reached.
async fn ask(cluster: &Cluster, peers: &Peers) -> Option<Membership> {
    let us = cluster.router.local.identity();
    let generation = format!("{:012x}", us.generation);
    let (mut answered, mut is_rejoining) = (false, false);
    // With a layout, every member is in the catalog's group, and perhaps in no other.
    let has_layout = cluster.router.layout().is_some();
    for group in cluster
        .router
        .group_ids()
        .filter(|group| !has_layout || *group == PartitionId::CATALOG)
    {
        let asked = peers
            .nodes()
            .map(|peer| cluster.router.ask_peer(peer, group, DescribeGroup, PEER_TIMEOUT));
        for described in join_all(asked).await.into_iter().flatten() {
            for member in described.members.iter().filter(|member| member.node == us.node) {
                if member.generation == generation {
                    return Some(Membership::Member);
                }
                is_rejoining = true;
            }
            answered = true;
        }
    }
    // An interrupted demotion takes a member out of the catalog's group for a moment.
    let is_listed = cluster
        .router
        .layout()
        .is_some_and(|layout| layout.nodes.contains_key(&us.node));
    if is_listed && !is_rejoining {
        return None;
    }
    let has_log = cluster
        .replicas
        .group(PartitionId::CATALOG)
        .is_some_and(|group| group.metrics().last_index.is_some());
    let non_member = if is_rejoining {
        NonMember::Rejoining
    } else if has_log {
        NonMember::Removed
    } else {
        NonMember::NotAdded
    };
    answered.then_some(Membership::NonMember(non_member))
}
