//! Calls from a protocol adapter to the same adapter on another node. They bypass the log and are never
//! retried.

use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use laneway_raft::Peers;
use parking_lot::RwLock;

use crate::routing::{AtNode, Body, Raw, Router};

/// Handles the calls of other nodes. It must not block.
pub trait RelayHandler: Debug + Send + Sync {
    fn handle(&self, from: u16, request: &[u8]) -> Result<Bytes, String>;
}

/// The peer is unreachable, has no handler or rejected the call. The call may have been handled all the same.
#[derive(Debug, thiserror::Error)]
#[error("the call to node {peer} failed: {reason}")]
pub struct RelayError {
    peer: u16,
    reason: String,
}

/// See [`crate::Node::relay`].
#[derive(Debug)]
pub struct Relay {
    router: Arc<Router>,
    handler: RwLock<Option<Weak<dyn RelayHandler>>>,
}

impl Relay {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self {
            router,
            handler: RwLock::default(),
        }
    }

    pub fn node_id(&self) -> u16 {
        self.router.local.identity().node
    }

    /// The other configured nodes, reachable or not.
    pub fn peers(&self) -> Vec<u16> {
        self.router.peers.iter().flat_map(Peers::nodes).collect()
    }

    /// Runs `task` for every present and future peer, and aborts it when that peer is removed. Never returns.
    pub async fn for_each_peer<F: Future<Output = ()> + Send + 'static>(&self, task: impl Fn(u16) -> F) {
        match &self.router.peers {
            Some(peers) => peers.for_each_node(task).await,
            None => std::future::pending().await,
        }
    }

    /// Whether this node has a connection to the peer.
    pub fn is_connected(&self, peer: u16) -> bool {
        self.router.raft_id_of(peer).is_some()
    }

    /// Replaces the node's one handler.
    pub fn set_handler(&self, handler: Weak<dyn RelayHandler>) {
        *self.handler.write() = Some(handler);
    }

    pub async fn call(&self, peer: u16, timeout: Duration, request: Bytes) -> Result<Bytes, RelayError> {
        match self.router.ask_node(peer, timeout, &Relayed(request)).await {
            Ok(Raw(response)) => Ok(response),
            Err(error) => Err(RelayError {
                peer,
                reason: error.to_string(),
            }),
        }
    }
}

/// An adapter's request, in its own encoding.
#[derive(Debug)]
pub(crate) struct Relayed(Bytes);

impl Body for Relayed {
    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(bytes))
    }
}

impl AtNode for Relayed {
    type Host = Relay;
    type Answer = Raw;

    async fn run(self, relay: &Relay, from: u16) -> Result<Raw, String> {
        let handler = relay.handler.read().as_ref().and_then(Weak::upgrade);
        let handler = handler.ok_or("this node has no relay handler")?;
        handler.handle(from, &self.0).map(Raw)
    }
}
