//! Whether clients should use another node. Every response carries this, so it is cached for a moment.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_raft::{Peers, node_number};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Cluster;
use super::ping::PING_INTERVAL;

const CACHED_FOR: Duration = Duration::from_millis(50);

/// Why clients should use another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Avoid {
    /// It reaches neither a majority of the nodes nor any leader, so it can serve nothing.
    NoQuorum,
    /// It cannot serve some partitions, which another node may reach.
    LeaderUnreachable,
    /// Its replicas may fall behind.
    DiskFull,
    /// Its disk completes no write, while another node's does.
    DiskStalled,
}

#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Instant, Option<Avoid>)>>);

impl Cluster {
    pub(crate) fn avoid(&self) -> Option<Avoid> {
        let peers = self.router.peers.as_ref()?;
        let cached = *self.advice.0.lock();
        if let Some((_, avoid)) = cached.filter(|(at, _)| at.elapsed() < CACHED_FOR) {
            return avoid;
        }
        let disk_full = self.replicas.disk.is_low().then_some(Avoid::DiskFull);
        let withdrawn_for = *self.withdrawal.cause.borrow();
        let stalled = withdrawn_for.filter(|cause| *cause == Avoid::DiskStalled);
        let avoid = self.network_problem(peers).or(disk_full).or(stalled);
        *self.advice.0.lock() = Some((Instant::now(), avoid));
        avoid
    }

    pub(super) fn network_problem(&self, peers: &Peers) -> Option<Avoid> {
        let liveness = &self.router.liveness;
        // A ping may take one and a half election timeouts. A wrong guess only moves clients.
        let limit = PING_INTERVAL + self.router.quorum_lost_after * 3 / 8;
        let responds = |node| self.is_node(node) || liveness.answered_within(node, limit);
        let is_steady = |node| responds(node) && !liveness.is_recovering(node);
        // An election among nodes that all hear each other is as quick here as anywhere.
        if peers.nodes().all(is_steady) {
            return None;
        }
        let silent = peers.nodes().filter(|node| !responds(*node)).count();
        let is_in_minority = silent * 2 > peers.nodes().count();
        if is_in_minority && !self.router.group_ids().any(|id| self.reaches(id, &responds)) {
            return Some(Avoid::NoQuorum);
        }
        let reaches_all = self.router.group_ids().all(|id| self.reaches(id, &is_steady));
        (!reaches_all).then_some(Avoid::LeaderUnreachable)
    }

    /// Whether the group's leader is up, or, if this node leads, a majority of its voters.
    fn reaches(&self, id: PartitionId, is_up: &dyn Fn(u16) -> bool) -> bool {
        match self.router.leader_of(id) {
            Some(leader) if self.is_node(leader) => self.replicas.group(id).is_some_and(|group| {
                let voters = group.members().voters;
                voters.iter().filter(|voter| is_up(node_number(**voter))).count() > voters.len() / 2
            }),
            leader => leader.is_some_and(is_up),
        }
    }
}
