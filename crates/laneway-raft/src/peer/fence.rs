//! Keeps nodes that a recovery from a lost quorum declared *lost* out of the cluster.
//!
//! The survivors go on without them. If lost nodes came back, they could form the old quorum again, with a
//! diverging log. So the survivors *fence* their Raft ids, which rejects their connections. A node that
//! learns that it is fenced closes all of its own.

use std::collections::BTreeSet;

use tokio::sync::watch;

use super::handshake::Refused;
use super::{Inner, Peers};
use crate::node_number;

#[derive(Default)]
pub(super) struct Fence {
    raft_ids: watch::Sender<BTreeSet<u64>>,
    /// The first peer that rejected this node as lost.
    rejected_by: watch::Sender<Option<u16>>,
}

impl Peers {
    /// Disconnects these Raft ids and rejects them from now on. The caller makes that durable.
    pub fn fence(&self, raft_ids: &BTreeSet<u64>) {
        self.inner
            .fence
            .raft_ids
            .send_modify(|fenced| fenced.extend(raft_ids));
    }

    /// The Raft ids that this node rejects.
    #[must_use]
    pub fn fenced(&self) -> BTreeSet<u64> {
        self.inner.fence.raft_ids.borrow().clone()
    }

    /// The peer that has fenced this node, if any. All connections are closed by then.
    #[must_use]
    pub fn fenced_by(&self) -> Option<u16> {
        *self.inner.fence.rejected_by.borrow()
    }
}

impl Inner {
    pub(super) fn check_fence(&self, raft_id: u64) -> Result<(), Refused> {
        if self.fence.raft_ids.borrow().contains(&raft_id) {
            let by = self.introduction().raft_id;
            return Err(Refused::Lost { raft_id, by });
        }
        Ok(())
    }

    /// Resolves once a connected peer is fenced.
    pub(super) async fn until_fenced(&self, raft_id: u64) -> Refused {
        let mut changes = self.fence.raft_ids.subscribe();
        loop {
            if let Err(refused) = self.check_fence(raft_id) {
                return refused;
            }
            // `self` holds the sender, so the channel stays open.
            let _ = changes.changed().await;
        }
    }

    /// Leaves the cluster at once, so that this node cannot form its old quorum with another lost one.
    pub(super) fn rejected_as_lost(&self, by: u64) {
        // If this node has fenced `by` too, both sides of a network partition were recovered. They stay
        // apart, and neither discards its data.
        if self.check_fence(by).is_err() {
            return;
        }
        self.fence.rejected_by.send_replace(Some(node_number(by)));
        self.stopping.stop();
    }
}
