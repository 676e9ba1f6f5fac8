//! The actual state of the cluster, collected from its nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use laneway_core::ids::PartitionId;
use laneway_raft::{Peers, node_number};
use serde::{Deserialize, Serialize};

use super::{CALL_TIMEOUT, Cluster};
use crate::api::NodeHealth;
use crate::routing::layout::Layout;
use crate::routing::{AtNode, unit_body};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(super) raft_id: u64,
    pub(super) zone: Option<String>,
    pub(super) free_bytes: u64,
    /// Free bytes above the node's reserve.
    pub(super) spare_bytes: u64,
    /// Bytes received of each replica that does not vote yet.
    pub(super) receiving: BTreeMap<PartitionId, u64>,
    pub(super) led: Vec<(PartitionId, GroupReport)>,
}

/// A group as its leader sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct GroupReport {
    pub(super) leader: u16,
    pub(super) term: u64,
    /// Includes those whose removal is not committed yet.
    pub(super) voters: BTreeSet<u64>,
    pub(super) learners: BTreeSet<u64>,
    pub(super) bytes: u64,
    pub(super) catalog_version: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// The nodes that responded.
    pub(super) nodes: BTreeMap<u16, NodeReport>,
    pub(super) silent_seconds: BTreeMap<u16, u64>,
    /// The groups that have a leader with a quorum.
    pub(super) groups: BTreeMap<PartitionId, GroupReport>,
    pub(super) leaderless: Vec<PartitionId>,
}

impl GroupReport {
    pub(super) fn nodes(&self) -> impl Iterator<Item = u16> + '_ {
        self.voters.iter().chain(&self.learners).copied().map(node_number)
    }

    pub(super) fn has_voter(&self, node: u16) -> bool {
        self.voters.iter().any(|voter| node_number(*voter) == node)
    }
}

impl Survey {
    pub(super) fn is_up(&self, node: u16) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(super) fn health(&self, layout: &Layout, node: u16) -> NodeHealth {
        let limit = u64::from(layout.rebuild_after_seconds);
        if self.is_up(node) {
            NodeHealth::Up
        } else if limit > 0
            && self
                .silent_seconds
                .get(&node)
                .is_some_and(|silent| *silent >= limit)
        {
            NodeHealth::Dead
        } else {
            NodeHealth::Down
        }
    }

    /// Whether the replica is in the data directory that its node now runs on.
    pub(super) fn is_current(&self, raft_id: u64) -> bool {
        let node = self.nodes.get(&node_number(raft_id));
        node.is_none_or(|node| node.raft_id == raft_id)
    }

    /// The nodes of these replicas, except those whose former data directory is among them.
    ///
    /// While that directory has a vote, a quorum lacks it even though the new one votes too.
    pub(super) fn holders(&self, raft_ids: &BTreeSet<u64>) -> Vec<u16> {
        let former = raft_ids.iter().copied().filter(|id| !self.is_current(*id));
        let replaced: BTreeSet<_> = former.map(node_number).collect();
        let nodes = raft_ids.iter().copied().map(node_number);
        nodes.filter(|node| !replaced.contains(node)).collect()
    }
}

impl Cluster {
    pub(super) async fn survey(&self) -> Survey {
        let peers = self.router.peers.as_ref();
        let alive = self.router.answering_peers();
        let reports = self.router.ask_nodes(alive, CALL_TIMEOUT, &ReadNodeReport).await;
        let mut survey = Survey::default();
        for mut report in reports.received().chain([self.report()]) {
            for (id, group) in report.led.drain(..) {
                // The catalog forgets a deletion only once every partition is known to have applied it.
                if let Some(handle) = self.replicas.handle(id) {
                    handle
                        .remote
                        .catalog_version
                        .fetch_max(group.catalog_version, Ordering::AcqRel);
                }
                if survey.groups.get(&id).is_none_or(|known| known.term < group.term) {
                    survey.groups.insert(id, group);
                }
            }
            survey.nodes.insert(node_number(report.raft_id), report);
        }
        survey.leaderless = self
            .router
            .group_ids()
            .filter(|id| !survey.groups.contains_key(id))
            .collect();
        let last_alive = self.placement.last_alive.lock();
        survey.silent_seconds = last_alive
            .iter()
            .map(|(node, at)| (*node, at.elapsed().as_secs()))
            .collect();
        // The replicas of a node that is lost for good are rebuilt without the usual delay.
        let fenced = peers.map(Peers::fenced).unwrap_or_default();
        for (node, silent) in &mut survey.silent_seconds {
            if self.is_lost(&fenced, *node) {
                *silent = (*silent).max(u32::MAX.into());
            }
        }
        survey
    }

    fn report(&self) -> NodeReport {
        let free_bytes = self.replicas.disk.free_bytes();
        let progress = |id: PartitionId| {
            let arriving = self.router.peers.as_ref()?.snapshot_progress(id);
            Some((id, arriving.unwrap_or_else(|| self.replica_bytes(id))))
        };
        let led = self.router.group_ids().filter(|id| self.router.serves(*id));
        NodeReport {
            raft_id: self.router.local.identity().raft_id(),
            zone: self.replicas.settings.zone.clone(),
            free_bytes,
            spare_bytes: free_bytes.saturating_sub(self.replicas.limits.disk_free_bytes_min),
            receiving: self
                .hosted_groups()
                .filter(|id| !self.router.is_local(*id))
                .filter_map(progress)
                .collect(),
            led: led.filter_map(|id| Some((id, self.report_group(id)?))).collect(),
        }
    }

    fn replica_bytes(&self, id: PartitionId) -> u64 {
        let stores = self
            .replicas
            .partition(id)
            .and_then(|partition| partition.stores().ok());
        stores.map_or(0, |stores| {
            let payloads = stores.payloads.stats();
            payloads.backlog_bytes + payloads.wal_live_bytes + stores.dedup.stats().file_bytes
        })
    }

    fn report_group(&self, id: PartitionId) -> Option<GroupReport> {
        let (group, partition) = (self.replicas.group(id)?, self.replicas.partition(id));
        let (members, leadership) = (group.members(), group.leadership());
        Some(GroupReport {
            leader: node_number(leadership.leader?),
            term: leadership.term,
            voters: group.needed_voters(),
            learners: members.learners,
            bytes: self.replica_bytes(id),
            catalog_version: partition.map_or(0, |partition| partition.known_catalog_version()),
        })
    }
}

/// Asks a node for its disk space and the groups that it leads.
#[derive(Debug)]
pub(crate) struct ReadNodeReport;
unit_body!(ReadNodeReport);

impl AtNode for ReadNodeReport {
    type Host = Cluster;
    type Answer = NodeReport;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<NodeReport, String> {
        Ok(cluster.report())
    }
}
