//! Decides which peers may connect: nodes of the same cluster, and one process per node number.
//!
//! If two processes claim a number, the one that responds at the node's address wins. Open connections prove
//! nothing, because a hung process keeps them. While nothing responds there, the first to connect wins.
//!
//! A node that returns with a new data directory has a new *generation* in its Raft id. It is admitted only
//! after the *takeover* delay, in case the process with the old data comes back.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::handshake::{Class, NodeIntroduction, Refused};
use super::limiter::Limiter;
use super::{Inner, PeerView, Peers};

/// The process that last connected to this node under a given node number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    raft_id: u64,
    process: u64,
    connections: usize,
    /// When it first connected, or when one of its connections last closed.
    seen: Instant,
}

impl PeerView {
    /// The Raft id of the process at the node's address, unless that is `process`.
    fn other_than(&self, process: u64) -> Option<u64> {
        let other = self.peer.as_ref().filter(|peer| peer.process != process)?;
        Some(other.raft_id)
    }
}

impl Peers {
    /// Whether any peer has a connection to this node's peer port.
    #[must_use]
    pub fn has_callers(&self) -> bool {
        let callers = self.inner.callers.lock();
        callers.values().any(|caller| caller.connections > 0)
    }
}

impl Inner {
    /// Checks that the peer is in this cluster, and was not declared lost by a recovery. Cluster id 0,
    /// meaning none yet, matches any.
    pub(super) fn check_cluster(&self, theirs: &NodeIntroduction) -> Result<(), Refused> {
        let (ours, raft_id) = (self.introduction(), theirs.raft_id);
        if ours.cluster != theirs.cluster {
            let (ours, theirs) = (ours.cluster, theirs.cluster.clone());
            return Err(Refused::OtherCluster { ours, theirs });
        }
        if ours.fingerprint != theirs.fingerprint {
            let (ours, theirs) = (ours.fingerprint, theirs.fingerprint);
            return Err(Refused::OtherFingerprint { ours, theirs });
        }
        let (ours, theirs) = (ours.cluster_id, theirs.cluster_id);
        if ours != theirs && ours != 0 && theirs != 0 {
            return Err(Refused::OtherClusterId { ours, theirs });
        }
        self.check_fence(raft_id)
    }

    /// Checks the node that responded to an outgoing connection.
    pub(super) fn check_peer(&self, node: u16, theirs: &NodeIntroduction) -> Result<(), Refused> {
        if theirs.node() != node {
            return Err(Refused::NotMe {
                ours: theirs.node(),
                wanted: node,
            });
        }
        self.check_cluster(theirs)
    }

    /// Checks an incoming connection, and returns the limiter for its requests.
    pub(super) fn check_caller(
        &self,
        to: u16,
        theirs: &NodeIntroduction,
        class: Class,
    ) -> Result<Arc<Limiter>, Refused> {
        let ours = self.introduction().raft_id;
        if to != crate::node_number(ours) {
            return Err(Refused::NotMe {
                ours: crate::node_number(ours),
                wanted: to,
            });
        }
        if self.service.is_undecided() {
            let cluster_id = self.introduction().cluster_id;
            return Err(Refused::Undecided { cluster_id });
        }
        self.check_cluster(theirs)?;
        let node = theirs.node();
        if node == to {
            let theirs = theirs.raft_id;
            return Err(Refused::Twin { node, ours, theirs });
        }
        let Some(limiter) = self.book.limiter((node, class)) else {
            return Err(Refused::NotAPeer { node });
        };
        let view = self.book.view(node);
        if let Some(ours) = view.and_then(|view| view.borrow().other_than(theirs.process)) {
            let theirs = theirs.raft_id;
            return Err(Refused::Twin { node, ours, theirs });
        }
        let callers = self.callers.lock();
        let Some(known) = callers.get(&node) else {
            return Ok(limiter);
        };
        // If the old process has died and its connections only look open, a later attempt succeeds.
        let other_is_connected = known.process != theirs.process && known.connections > 0;
        let ours = known.raft_id;
        if other_is_connected {
            let theirs = theirs.raft_id;
            return Err(Refused::Twin { node, ours, theirs });
        }
        if self.in_takeover_delay(known, theirs.raft_id) {
            let takeover_ms = u64::try_from(self.takeover.as_millis()).unwrap_or(u64::MAX);
            return Err(Refused::EarlierData {
                node,
                ours,
                takeover_ms,
            });
        }
        Ok(limiter)
    }

    /// Resolves once a process other than `caller` responds at its node's address.
    pub(super) async fn superseded(&self, caller: &NodeIntroduction) {
        if let Some(view) = self.book.view(caller.node()) {
            let is_other = |view: &PeerView| view.other_than(caller.process).is_some();
            // `view` keeps the channel open.
            drop(view.subscribe().wait_for(is_other).await);
        }
    }

    /// Whether another data generation of the node was seen less than the takeover time ago.
    fn in_takeover_delay(&self, known: &Caller, raft_id: u64) -> bool {
        known.raft_id != raft_id && known.seen.elapsed() < self.takeover
    }

    /// See [`Peers::keeps_out`].
    pub(super) fn keeps_out(&self, raft_id: u64) -> bool {
        let callers = self.callers.lock();
        let known = callers.get(&crate::node_number(raft_id));
        known.is_some_and(|known| {
            let other_is_connected = known.raft_id != raft_id && known.connections > 0;
            other_is_connected || self.in_takeover_delay(known, raft_id)
        })
    }

    /// Counts an incoming connection until the guard drops, and closes the node's previous one of this class.
    pub(super) fn connected(self: &Arc<Self>, from: &NodeIntroduction, class: Class) -> Connected {
        let mut callers = self.callers.lock();
        let fresh = Caller {
            raft_id: from.raft_id,
            process: from.process,
            connections: 0,
            seen: Instant::now(),
        };
        let caller = callers.entry(from.node()).or_insert(fresh);
        if caller.process != from.process {
            *caller = fresh;
        }
        caller.connections += 1;
        let (sender, replaced) = oneshot::channel();
        self.incoming.lock().insert((from.node(), class), sender);
        Connected {
            inner: Arc::clone(self),
            node: from.node(),
            process: from.process,
            replaced,
        }
    }
}

/// The guard of one incoming connection.
pub(super) struct Connected {
    inner: Arc<Inner>,
    node: u16,
    process: u64,
    replaced: oneshot::Receiver<()>,
}

impl Connected {
    /// Waits until the same node has made another connection of the same class.
    pub(super) async fn replaced(&mut self) {
        // The newer one drops the sender.
        let _ = (&mut self.replaced).await;
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let mut callers = self.inner.callers.lock();
        if let Some(caller) = callers.get_mut(&self.node)
            && caller.process == self.process
        {
            // The count restarts if two processes take turns, so it may no longer include this connection.
            caller.connections = caller.connections.saturating_sub(1);
            caller.seen = Instant::now();
        }
    }
}
