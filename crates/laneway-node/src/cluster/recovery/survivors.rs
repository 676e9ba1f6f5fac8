//! The inventories of all surviving members, and the checks that the operator has named exactly the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::slots::SlotTable;
use laneway_raft::{PeerCallError, node_number};
use laneway_storage::wal::LogPosition;
use tokio::time::{Instant, sleep};

use super::inventory::{Inventory, Replica};
use super::steps::{CallError, Request, Response};
use super::{ROUND_PAUSE, conflict, interrupted, wrong_token};
use crate::api::RequestError;
use crate::cluster::{Cluster, Ping};
use crate::routing::AskError;
use crate::routing::join::join_all;
use crate::routing::layout::KnownLayout;
use crate::routing::liveness::SILENT_AFTER;

/// Longest wait for a node to finish opening its replicas.
const OPEN_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct Survivors {
    /// The partition count that the cluster was created with.
    pub(super) initial: u16,
    pub(super) inventories: BTreeMap<u16, Inventory>,
}

/// A replica, with the Raft id of its node.
pub(super) type Located<'a> = (u64, &'a Replica);

/// Orders logs as a Raft election does.
pub(super) fn rank((index, term, leader): LogPosition) -> (u64, u64, u64) {
    (term, leader, index)
}

impl Survivors {
    pub(super) fn nodes(&self) -> impl Iterator<Item = u16> + '_ {
        self.inventories.keys().copied()
    }

    pub(super) fn replicas(&self, group: PartitionId) -> impl Iterator<Item = Located<'_>> {
        let inventories = self.inventories.values();
        inventories.filter_map(move |node| Some((node.raft_id, node.replicas.get(&group)?)))
    }

    /// The leader, or else the replica with the newest log, voter or not.
    pub(super) fn best(&self, group: PartitionId) -> Option<Located<'_>> {
        let replicas = self.replicas(group);
        replicas.max_by_key(|(_, replica)| (replica.serves, rank(replica.last), replica.last_write))
    }

    /// The slot table with every partition that any survivor knows of.
    pub(super) fn table(&self) -> SlotTable {
        let counts = self.inventories.values().flat_map(|node| {
            let partitions = node
                .replicas
                .iter()
                .filter(|(id, _)| **id != PartitionId::CATALOG);
            let counts = partitions.map(|(id, replica)| replica.split_epoch.max(id.0 + 1));
            counts.chain(node.catalog.growth.map(|growth| growth.count))
        });
        SlotTable::new(self.initial, counts.max().unwrap_or(0))
    }

    pub(super) fn layout(&self) -> KnownLayout {
        let known = self.inventories.values().map(|node| &node.layout);
        known
            .max_by_key(|known| known.revision)
            .cloned()
            .unwrap_or_default()
    }

    pub(super) fn newest_version(&self) -> u64 {
        let versions = self.inventories.values().map(|node| node.newest_version);
        versions.max().unwrap_or(0)
    }

    pub(super) fn unknown_queues(&self) -> BTreeMap<QueueId, String> {
        let inventories = self.inventories.values();
        inventories.flat_map(|node| node.unknown_queues.clone()).collect()
    }

    /// The nodes that the layout lists or that a group counts on.
    pub(super) fn members(&self) -> BTreeSet<u16> {
        let groups = self.table().ids().chain([PartitionId::CATALOG]);
        let ids = groups
            .filter_map(|group| self.best(group))
            .flat_map(|(_, replica)| &replica.members);
        let mut members: BTreeSet<_> = ids.copied().map(node_number).collect();
        if let Some(layout) = self.layout().layout {
            members.extend(layout.nodes.keys());
        }
        members
    }

    /// The data directories of the lost nodes, and those that a surviving node has replaced.
    pub(super) fn lost_raft_ids(&self, lost_nodes: &BTreeSet<u16>) -> BTreeSet<u64> {
        let replicas = self.inventories.values().flat_map(|node| node.replicas.values());
        let is_lost = |id: &u64| {
            let running = self.inventories.get(&node_number(*id));
            lost_nodes.contains(&node_number(*id)) || running.is_some_and(|node| node.raft_id != *id)
        };
        replicas
            .flat_map(|replica| &replica.members)
            .copied()
            .filter(is_lost)
            .collect()
    }
}

impl Cluster {
    /// Fails unless `lost_nodes` are exactly the members that do not respond.
    pub(super) async fn find_survivors(
        self: &Arc<Self>,
        lost_nodes: &BTreeSet<u16>,
    ) -> Result<Survivors, RequestError> {
        let us = self.router.local.identity();
        let pings = join_all(lost_nodes.iter().map(|node| self.responds(*node))).await;
        if let Some((node, _)) = lost_nodes.iter().zip(pings).find(|(_, responds)| *responds) {
            return Err(still_responds(*node, us.node));
        }
        let peers = self.router.peers.iter().flat_map(|peers| peers.nodes());
        let nodes = peers.chain([us.node]).filter(|node| !lost_nodes.contains(node));
        let (mut survivors, errors) = self.take_inventories(nodes.collect()).await;
        let members = survivors.members();
        for (node, error) in &errors {
            if let CallError::Failed(reason) = error
                && (members.contains(node) || *node == us.node)
            {
                return Err(interrupted(format!("node {node}: {reason}")));
            }
        }
        survivors.inventories.retain(|node, _| members.contains(node));
        if let Some(node) = lost_nodes.difference(&members).next() {
            return Err(conflict(format!(
                "node {node} is not a member of the cluster: see laneway ctl cluster status"
            )));
        }
        let is_silent = |node: &&u16| !survivors.inventories.contains_key(node);
        if let Some(node) = members.difference(lost_nodes).find(is_silent) {
            return Err(conflict(format!(
                "node {node} does not respond: start it, or name it too if it is lost for good"
            )));
        }
        for (witness, inventory) in &survivors.inventories {
            if let Some(node) = inventory.responding.intersection(lost_nodes).next() {
                return Err(still_responds(*node, *witness));
            }
        }
        Ok(survivors)
    }

    /// New inventories of the same nodes. Fails unless all of them still take part in this recovery.
    pub(super) async fn revisit(
        self: &Arc<Self>,
        before: &Survivors,
        token: u64,
    ) -> Result<Survivors, RequestError> {
        let (survivors, errors) = self.take_inventories(before.nodes().collect()).await;
        if let Some((node, CallError::Silent(reason) | CallError::Failed(reason))) = errors.first() {
            return Err(interrupted(format!("node {node}: {reason}")));
        }
        for (node, inventory) in &survivors.inventories {
            if inventory.token != Some(token) {
                return Err(wrong_token(*node, inventory.token));
            }
        }
        Ok(survivors)
    }

    async fn responds(&self, node: u16) -> bool {
        if node == self.router.local.identity().node {
            return self.router.peers.is_some();
        }
        let response = self.router.ask_node(node, SILENT_AFTER, &Ping::PLAIN).await;
        matches!(
            response,
            Ok(_) | Err(AskError::Call(PeerCallError::Refused { .. }))
        )
    }

    async fn take_inventories(self: &Arc<Self>, nodes: Vec<u16>) -> (Survivors, Vec<(u16, CallError)>) {
        let deadline = Instant::now() + OPEN_WAIT;
        let take = |node| async move {
            loop {
                match self.call_for_recovery(node, Request::Inventory).await {
                    Ok(Response::Inventory(inventory)) => return Ok(*inventory),
                    Ok(_) => return Err(CallError::Failed("it sent no inventory".to_owned())),
                    Err(CallError::Failed(_)) if Instant::now() < deadline => sleep(ROUND_PAUSE).await,
                    Err(error) => return Err(error),
                }
            }
        };
        let taken = join_all(nodes.iter().copied().map(take)).await;
        let mut survivors = Survivors {
            initial: self.router.local.identity().partitions,
            inventories: BTreeMap::new(),
        };
        let mut errors = Vec::new();
        for (node, result) in nodes.into_iter().zip(taken) {
            match result {
                Ok(inventory) => drop(survivors.inventories.insert(node, inventory)),
                Err(error) => errors.push((node, error)),
            }
        }
        (survivors, errors)
    }
}

fn still_responds(node: u16, witness: u16) -> RequestError {
    let to = if node == witness {
        String::new()
    } else {
        format!(" to node {witness}")
    };
    conflict(format!(
        "node {node} responds{to}, so it is not lost: leave it out, or stop it for good"
    ))
}
