//! Opens the replicas that move to this node, and deletes those that moved away.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use laneway_core::ids::PartitionId;
use laneway_raft::node_number;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{CALL_TIMEOUT, Cluster};
use crate::api::RequestError;
use crate::background::report_error;
use crate::routing::{AtLeader, AtNode, Confirm, Done};

/// Replicas that are copied to one node at a time.
const INCOMING_MAX: usize = 2;

/// A copy whose leader has been silent for this long no longer counts.
const INCOMING_TTL: Duration = Duration::from_secs(5);

const ROUND: Duration = Duration::from_secs(1);

/// How long a replica that has moved away stays until its log is in the archive.
const ARCHIVE_WAIT: Duration = Duration::from_secs(600);

/// Asks a node to open a replica. A leader repeats it until that replica has caught up, and a voter until
/// there is a leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OpenReplica {
    pub(super) partition: PartitionId,
    /// Members do not queue behind other copies.
    pub(super) is_member: bool,
}

/// Whether the group has committed a membership without this Raft id, and is not adding it again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IsRemoved(u64);

impl AtLeader for IsRemoved {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let Some(group) = replicas.group(group) else {
            return Ok(false);
        };
        Ok(!group.members().contains(self.0) && group.has_removed(self.0).await)
    }
}

impl Cluster {
    /// Returns whether the replica is open there.
    pub(super) async fn open_at(&self, node: u16, request: OpenReplica) -> bool {
        self.router.peers.is_some()
            && (request.partition == PartitionId::CATALOG
                || self.router.ask_node(node, CALL_TIMEOUT, &request).await.is_ok())
    }

    /// Asks a joining node to open a partition that a split created. Its catalog may not list that partition
    /// yet.
    pub(crate) async fn announce_partition(&self, node: u16, partition: PartitionId) {
        let initial = self.router.local.identity().partitions;
        if partition.0 >= initial {
            let is_member = true;
            self.open_at(node, OpenReplica { partition, is_member }).await;
        }
    }

    async fn open_replica(&self, OpenReplica { partition, is_member }: OpenReplica) -> Result<Done, String> {
        let us = self.router.local.identity().node;
        let is_assigned = self
            .router
            .refresh_layout()
            .layout
            .is_some_and(|layout| !layout.excludes(partition, us));
        {
            let mut incoming = self.placement.incoming.lock();
            incoming.retain(|id, asked| {
                *id != partition && asked.elapsed() < INCOMING_TTL && !self.router.is_local(*id)
            });
            let has_room = incoming.len() < INCOMING_MAX && !self.replicas.disk.is_low();
            if !(is_member || is_assigned && has_room) {
                return Err("this node cannot take the replica yet".to_owned());
            }
            if is_assigned {
                incoming.insert(partition, Instant::now());
            }
        }
        let opened = if is_member && Box::pin(self.cannot_apply_split(partition)).await {
            self.replicas.open_without_fork(partition).await
        } else {
            self.replicas.open_empty(partition).await
        };
        if let Err(error) = opened {
            // It may be waiting for its parent, whose copy needs the room.
            self.placement.incoming.lock().remove(&partition);
            tracing::debug!(%partition, %error, "cannot open a replica yet");
            return Err(error.to_string());
        }
        Ok(Done)
    }

    /// Whether `child` comes from a replica here that has moved away, and has no leader to update or delete
    /// it.
    async fn cannot_apply_split(&self, child: PartitionId) -> bool {
        let us = self.router.local.identity().node;
        let is_hosted = |id| self.replicas.partition(id).is_some();
        let Some(layout) = self.router.layout().filter(|_| !is_hosted(child)) else {
            return false;
        };
        let Some(source) = self.router.slots().lineage(child).find(|id| is_hosted(*id)) else {
            return false;
        };
        let confirmed = self.router.at_group_by(Instant::now(), source, Confirm);
        layout.excludes(source, us) && confirmed.await.is_err()
    }

    /// Asks the other voters of each leaderless partition to open their replicas. Runs until aborted.
    ///
    /// A node that missed a split is a voter of the new partition without knowing it, and the election may
    /// need its vote. The layout cannot tell it so, because that may already assign the partition elsewhere.
    pub(super) async fn open_missing_voters(&self) {
        let us = self.router.local.identity().raft_id();
        loop {
            tokio::time::sleep(ROUND).await;
            for partition in self.hosted_groups() {
                let Some(group) = self.replicas.group(partition) else {
                    continue;
                };
                let mut voters = group.members().voters;
                if voters.remove(&us) && self.router.why_unavailable(partition).is_some() {
                    let is_member = true;
                    let open = |voter| self.open_at(node_number(voter), OpenReplica { partition, is_member });
                    let responding = voters.into_iter().filter(|voter| self.is_responding(*voter));
                    if join_all(responding.map(open)).await.contains(&false) {
                        report_error(format_args!("a voter cannot open partition {partition}"));
                    }
                }
            }
        }
    }

    /// Runs until aborted.
    pub(super) async fn drop_moved_replicas(&self) {
        let (us, mut removed_at) = (self.router.local.identity(), BTreeMap::new());
        loop {
            tokio::time::sleep(ROUND).await;
            for partition in self.replicas.partitions() {
                let id = partition.id;
                let is_removed = || async {
                    self.router
                        .at_group_by(Instant::now(), id, IsRemoved(us.raft_id()))
                        .await
                        == Ok(true)
                };
                if partition.group().is_none()
                    || !self
                        .router
                        .layout()
                        .is_some_and(|layout| layout.excludes(id, us.node))
                    || !is_removed().await
                {
                    removed_at.remove(&id);
                    continue;
                }
                // Its successor began with a snapshot, so it may have the only copy of entries that the
                // archive lacks.
                let applied = partition.applied_index.load(Ordering::Acquire);
                let unshipped = self.replicas.hold().first_unshipped(id);
                if unshipped.is_some_and(|first| first <= applied)
                    && !self.replicas.disk.is_low()
                    && removed_at.entry(id).or_insert_with(Instant::now).elapsed() < ARCHIVE_WAIT
                {
                    continue;
                }
                removed_at.remove(&id);
                tracing::info!(partition = %id, "closing a replica that is placed elsewhere");
                match self.replicas.drop_partition(id, is_removed()).await {
                    Ok(true) => tracing::info!(partition = %id, "deleted a replica"),
                    Ok(false) => {}
                    Err(error) => {
                        tracing::warn!(partition = %id, %error, "cannot delete a replica, will retry at the next start");
                        report_error(error);
                    }
                }
            }
        }
    }
}

impl AtNode for OpenReplica {
    type Host = Cluster;
    type Answer = Done;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<Done, String> {
        cluster.open_replica(self).await
    }
}
