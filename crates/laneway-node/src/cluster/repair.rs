//! Recovers from files that are found damaged while the node runs.
//!
//! A replica cannot repair a single file, because no peer has the same one. So the node discards all its data
//! and copies it again, but only while the other nodes are healthy.

use std::time::Duration;

use laneway_raft::node_number;
use tokio::time::Instant;

use super::Cluster;
use crate::cluster::VOTERS_MIN;
use crate::routing::liveness::Health;

/// Damage is announced this long first, so that two damaged nodes never both discard their data.
const ANNOUNCE_FOR: Duration = Duration::from_secs(3);

/// Since when this node has had a damaged file.
#[derive(Debug, Default)]
pub(super) struct Repair {
    since: Option<Instant>,
}

impl Repair {
    /// Marks the data as corrupt if it is damaged and the other nodes are healthy.
    pub(super) async fn check(&mut self, cluster: &Cluster) {
        let Some((partition, damaged)) = cluster.replicas.damaged_files().next() else {
            self.since = None;
            return;
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() >= ANNOUNCE_FOR && cluster.others_have_all_data() {
            cluster
                .mark_corrupt(format!("partition {partition}: {damaged}"))
                .await;
        }
    }
}

impl Cluster {
    /// Whether every group has enough voters and another leader, and all other voters are healthy.
    fn others_have_all_data(&self) -> bool {
        let us = self.router.local.identity().raft_id();
        self.hosted_groups().all(|id| {
            let Some(group) = self.replicas.group(id) else {
                return false;
            };
            let (members, leadership) = (group.members(), group.leadership());
            let is_healthy = |id: u64| {
                let node = node_number(id);
                id == us
                    || self.router.raft_id_of(node) == Some(id)
                        && matches!(
                            self.router.liveness.health(node),
                            Some(Health::Healthy | Health::Slow | Health::NoArchive)
                        )
            };
            members.voters.len() >= VOTERS_MIN
                && !members.joint
                && leadership.leader.is_some_and(|leader| leader != us)
                && members.voters.into_iter().all(is_healthy)
        })
    }
}
