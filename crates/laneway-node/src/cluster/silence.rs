//! Whether a peer hangs. Behind a balancer, a client cannot tell that from a slow cluster by itself.

use std::time::Duration;

use super::Cluster;

/// About three pings.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// After this time the peer may be gone for good, so clients stop restarting their long polls.
const RECENT_MAX: Duration = Duration::from_secs(30);

impl Cluster {
    pub(crate) fn has_peers(&self) -> bool {
        let peers = self.router.peers.as_ref();
        peers.is_some_and(|peers| peers.nodes().next().is_some())
    }

    pub(crate) fn has_silent_peer(&self) -> bool {
        self.any_silent_peer(|node| self.router.liveness.answered_within(node, RECENT_MAX))
    }

    /// This includes a peer that was already silent when this node started.
    pub(crate) fn has_absent_peer(&self) -> bool {
        self.any_silent_peer(|node| !self.router.liveness.answered_within(node, RECENT_MAX))
    }

    fn any_silent_peer(&self, counts: impl Fn(u16) -> bool) -> bool {
        let Some(peers) = &self.router.peers else {
            return false;
        };
        if self.withdrawal.is_cluster_slow() {
            return false;
        }
        let liveness = &self.router.liveness;
        peers.nodes().any(|node| {
            // A process that has ended holds no requests.
            let is_gone = peers.view(node).is_some_and(|view| view.borrow().gone);
            !is_gone && counts(node) && !liveness.answered_within(node, SILENCE_MIN)
        })
    }
}
