//! The disk and memory usage of every node.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Inspector;
use crate::process;
use crate::routing::{AtNode, Connection, Responses, unit_body};

const PEER_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeUsage {
    pub node: u16,
    pub version: String,
    pub disk_free_bytes: u64,
    pub disk_low: bool,
    pub memory_bytes: u64,
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
}

impl Inspector {
    /// This node and the peers that respond in time, by number. Needs no quorum.
    pub fn nodes(&self) -> BoxFuture<'_, Vec<NodeUsage>> {
        Box::pin(async move {
            let mut nodes = vec![self.usage()];
            nodes.extend(self.ask_peers(&ReadUsage).await.received());
            nodes.sort_by_key(|usage| usage.node);
            nodes
        })
    }

    /// The responses of the peers that respond in time.
    pub(super) async fn ask_peers<R: AtNode>(&self, request: &R) -> Responses<R::Answer> {
        let mut connected = self.router.all_peers();
        connected.retain(|peer| self.router.raft_id_of(*peer).is_some());
        self.router.ask_nodes(connected, PEER_TIMEOUT, request).await
    }

    fn usage(&self) -> NodeUsage {
        let (disk, traffic) = (&self.router.replicas.disk, &self.messages.traffic);
        NodeUsage {
            node: self.router.local.identity().node,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_free_bytes: disk.free_bytes(),
            disk_low: disk.is_low(),
            memory_bytes: process::memory_bytes(),
            sent: traffic.sent.load(Relaxed),
            acknowledged: traffic.acknowledged.load(Relaxed),
        }
    }
}

/// Asks a node for its disk space, memory and counters.
#[derive(Debug)]
pub(crate) struct ReadUsage;
unit_body!(ReadUsage);

impl AtNode for ReadUsage {
    const CONNECTION: Connection = Connection::Control;
    type Host = Inspector;
    type Answer = NodeUsage;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<NodeUsage, String> {
        Ok(inspector.usage())
    }
}
