//! The load of nodes and partitions, and the operator's controls over who leads.

#[cfg(test)]
mod tests;

use futures_util::future::BoxFuture;
use laneway_core::ids::PartitionId;
use laneway_raft::Peers;
use laneway_replica::load::Work;

use super::Node;
use crate::api::RequestError;
use crate::cluster::load::NodeLoad;
use crate::cluster::overrides::{LeaderChange, LeaderOverrides};

impl Node {
    /// The requests that this node has sent to its peers, including Raft's.
    pub fn peer_requests(&self) -> u64 {
        self.inner.router.peers.as_ref().map_or(0, Peers::requests_sent)
    }

    /// The counters of the replicas here.
    pub fn partition_work(&self) -> Vec<(PartitionId, Work)> {
        let partitions = self.inner.replicas.partitions();
        partitions.iter().map(|it| (it.id, it.work())).collect()
    }

    /// The nodes that respond, by number. Needs no quorum.
    pub fn load(&self) -> BoxFuture<'_, Vec<NodeLoad>> {
        Box::pin(self.inner.cluster.survey_load())
    }

    pub fn leader_overrides(&self) -> LeaderOverrides {
        self.inner.cluster.overrides()
    }

    pub fn change_leaders(&self, change: LeaderChange) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.inner.cluster.change_leaders(change))
    }
}
