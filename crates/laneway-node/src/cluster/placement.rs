//! Replica placement.
//!
//! The catalog leader surveys the nodes (`survey`), plans (`planner`) and commits the layout (`coordinator`).
//! Each group's leader moves its membership towards the layout (`mover`), and each node opens and deletes its
//! replicas (`hosting`). Every step is derived from the layout and the Raft membership alone, so work resumes
//! after any crash.

mod cancel;
mod coordinator;
mod hosting;
mod leaders;
mod mover;
mod operations;
mod planner;
mod progress;
mod running;
mod survey;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::Peers;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Cluster;
use crate::api::NodeState;
use crate::background::{Runner, Task};
use crate::routing::layout::{KnownLayout, Layout};
use crate::routing::{AtNode, unit_body};

pub(crate) use cancel::CancelChange;
pub(crate) use coordinator::ChangeLayout;
pub(crate) use hosting::{IsRemoved, OpenReplica};
pub(super) use mover::Mover;
pub(crate) use survey::ReadNodeReport;

/// A removed node stays connected for this long, so that it learns of its removal.
const REMOVAL_GRACE: Duration = Duration::from_secs(5);

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct State {
    /// When each peer last responded, or else became a peer.
    last_alive: Mutex<BTreeMap<u16, Instant>>,
    /// The replicas being copied here, and when their leaders last said so.
    incoming: Mutex<BTreeMap<PartitionId, Instant>>,
}

impl State {
    pub(super) fn mark_alive(&self, peer: u16) {
        self.last_alive.lock().insert(peer, Instant::now());
    }
}

impl Cluster {
    pub(super) fn spawn_placement_tasks(self: &Arc<Self>, runner: &Runner, peers: &Peers) {
        runner.spawn(
            Task::PeerAddresses,
            &(Arc::clone(self), peers.clone()),
            |(cluster, peers)| async move { cluster.follow_layout(&peers).await },
        );
        runner.on_catalog_leader(Task::Placement, &self.replicas, self, |cluster, was_idle| {
            Box::pin(cluster.coordinate(was_idle))
        });
        runner.spawn(Task::MovedReplicas, self, |cluster| async move {
            cluster.drop_moved_replicas().await
        });
        runner.spawn(Task::MissingVoters, self, |cluster| async move {
            cluster.open_missing_voters().await
        });
    }

    /// Keeps the peer addresses, the snapshot rate limit and the clock's peers up to date with the layout.
    async fn follow_layout(&self, peers: &Peers) {
        let us = self.router.local.identity().node;
        let mut known = self.router.known_layout.subscribe();
        let mut connected: BTreeMap<u16, String> = BTreeMap::new();
        loop {
            let layout = known.borrow_and_update().layout.clone();
            let listed = layout.iter().flat_map(|layout| layout.nodes.keys());
            let others = self.addresses.keys().chain(listed).filter(|node| **node != us);
            let members: BTreeMap<u16, String> = others
                .filter_map(|node| Some((*node, self.address_of(layout.as_deref(), *node)?)))
                .collect();
            connected.extend(members.clone());
            peers.set_addresses(&connected);
            peers.limit_snapshots(layout.map_or(0, |layout| layout.move_bytes_per_second));
            self.replicas.clock.set_peers(&peers.nodes().collect::<Vec<_>>());
            if connected == members {
                if known.changed().await.is_err() {
                    return;
                }
            } else if tokio::time::timeout(REMOVAL_GRACE, known.changed())
                .await
                .is_err()
            {
                // The grace period is over. The next iteration adds back only the current members.
                connected.clear();
            }
        }
    }

    /// The cluster file's address takes precedence over the layout's, unless an operator set the latter.
    pub(super) fn address_of(&self, layout: Option<&Layout>, node: u16) -> Option<String> {
        let in_file = self.addresses.get(&node);
        let entry = layout.and_then(|layout| layout.nodes.get(&node));
        let entry =
            entry.filter(|entry| !entry.address.is_empty() && (entry.overrides_file || in_file.is_none()));
        entry.map(|entry| &entry.address).or(in_file).cloned()
    }

    /// Gets a newer layout from a peer. A new or long absent node needs it to reach the catalog's leader at
    /// all.
    pub(super) async fn fetch_layout(&self, peer: u16, revision: u64) {
        if revision > self.router.refresh_layout().revision
            && let Ok(layout) = self.router.ask_node(peer, CALL_TIMEOUT, &ReadLayout).await
        {
            self.router.adopt_layout(layout);
        }
    }

    pub(super) fn may_lead(&self, node: u16) -> bool {
        self.router
            .layout()
            .is_none_or(|layout| layout.state(node) == NodeState::Active)
    }

    /// The groups that have a replica here.
    pub(super) fn hosted_groups(&self) -> impl Iterator<Item = PartitionId> + use<> {
        self.replicas
            .partitions()
            .into_iter()
            .map(|partition| partition.id)
            .chain([PartitionId::CATALOG])
    }
}

/// Asks a node for the newest layout that it knows.
#[derive(Debug)]
pub(crate) struct ReadLayout;
unit_body!(ReadLayout);

impl AtNode for ReadLayout {
    type Host = Cluster;
    type Answer = KnownLayout;

    async fn run(self, cluster: &Cluster, _: u16) -> Result<KnownLayout, String> {
        Ok(cluster.router.refresh_layout())
    }
}
