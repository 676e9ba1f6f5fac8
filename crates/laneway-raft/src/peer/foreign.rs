//! Finds out which other cluster a peer belongs to, from its rejection of a handshake.
//!
//! A restore gives the cluster a new id. Nodes that were restored separately from one backup use this to
//! notice each other, so that they do not serve as separate clusters.

use tokio::time::timeout;

use super::Peers;
use super::handshake::{Class, HandshakeError, Refused};
use super::link::{CONNECT_TIMEOUT, Reason};

/// A cluster with the same name and configuration as this node's, and another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForeignCluster {
    pub id: u64,
    /// Whether the peer may still discard its restored data, and this id with it.
    pub is_undecided: bool,
}

impl Peers {
    /// Dials `node` afresh, so the result is current. `None` if the node does not respond, accepts this one,
    /// or rejects it for another reason.
    pub async fn foreign_cluster(&self, node: u16) -> Option<ForeignCluster> {
        let link = self.inner.link((node, Class::Bulk)).ok()?;
        let dialed = timeout(CONNECT_TIMEOUT, self.inner.dial(&link.address, Class::Bulk, node)).await;
        let Ok(Err(Reason::Handshake(HandshakeError::RefusedByPeer(refused)))) = dialed else {
            return None;
        };
        // The peer wrote the rejection, so `ours` is its id.
        let (id, is_undecided) = match refused {
            Refused::OtherClusterId { ours, .. } => (ours, false),
            Refused::Undecided { cluster_id } => (cluster_id, true),
            _ => return None,
        };
        Some(ForeignCluster { id, is_undecided })
    }
}
