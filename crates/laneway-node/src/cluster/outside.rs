//! A node that has no part in the cluster, or not yet: how it finds out, and what it says.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::Peers;

use super::{Cluster, DescribeGroup, restored};
use crate::routing::join::join_all;
use crate::routing::membership::{Outside, Part};

/// Between two looks at whether the others count on this node.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The same until the first answer: nobody is ready without it.
const FIRST_LOOK_EVERY: Duration = Duration::from_millis(50);

/// While nothing points to the contrary only every so many looks asks: who was removed still knows the leaders of that time.
const CALM_LOOKS: u32 = 2;

/// Longest wait for a peer's word.
const WORD_WAIT: Duration = Duration::from_millis(500);

/// Runs until the task is aborted.
pub(super) async fn watch(cluster: &Cluster, peers: &Peers) {
    let mut calm = 0;
    loop {
        let before = cluster.router.pulses.part();
        let hears_of_all = cluster
            .router
            .group_ids()
            .all(|group| cluster.router.knows_leader(group));
        let cluster_id = cluster.router.standing.identity().cluster_id;
        let now = if let Some(peer) = restored::serving_duplicate(peers, cluster_id).await {
            Part::Outside(Outside::Duplicate(peer))
        } else if cluster
            .router
            .group_ids()
            .any(|group| cluster.replicas.leads(group))
        {
            Part::Member
        } else if before == Part::Member && hears_of_all && calm < CALM_LOOKS {
            calm += 1;
            before
        } else {
            calm = 0;
            // Where nobody knows, it is as it was.
            ask(cluster, peers).await.unwrap_or(before)
        };
        cluster.router.pulses.set_part(now);
        match now {
            Part::Outside(outside) if now != before => {
                let reason = outside.told(cluster.router.standing.identity().node);
                tracing::warn!(reason, "this node is not a cluster member");
            }
            Part::Member if matches!(before, Part::Outside(_)) => {
                tracing::info!("this node is a cluster member");
            }
            Part::Outside(_) | Part::Member | Part::Unknown => {}
        }
        let pause = if now == Part::Unknown {
            FIRST_LOOK_EVERY
        } else {
            LOOK_EVERY
        };
        tokio::time::sleep(pause).await;
    }
}

/// What the leaders say; `None` when none was reached.
async fn ask(cluster: &Cluster, peers: &Peers) -> Option<Part> {
    let us = cluster.router.standing.identity();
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
            .map(|peer| cluster.router.ask_peer(peer, group, DescribeGroup, WORD_WAIT));
        for described in join_all(asked).await.into_iter().flatten() {
            for member in described.members.iter().filter(|member| member.node == us.node) {
                if member.generation == generation {
                    return Some(Part::Member);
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
    let outside = if is_rejoining {
        Outside::Rejoining
    } else if has_log {
        Outside::Removed
    } else {
        Outside::NotAdded
    };
    answered.then_some(Part::Outside(outside))
}
