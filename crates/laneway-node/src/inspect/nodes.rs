//! The disk and memory usage of every node.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::Inspector;
use crate::process;
use crate::routing::Verb;
use crate::routing::join::join_all;
use crate::routing::memory::FullMemory;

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
            for response in self.ask_peers(vec![vec![NodeUsage::NUMBER].into()]).await {
                nodes.extend(codec::decode::<NodeUsage>(&response));
            }
            nodes.sort_by_key(|usage| usage.node);
            nodes
        })
    }

    /// Those of [`Self::nodes`] whose memory for stored state is full. Below feature level 5, it knows only
    /// of this node.
    #[doc(hidden)]
    pub fn full_nodes(&self) -> BoxFuture<'_, Vec<FullMemory>> {
        Box::pin(async move {
            let mut nodes = Vec::from_iter(self.router.full_memory());
            if self.router.feature_level() >= FeatureLevel::RELEASE_0_5 {
                for response in self.ask_peers(vec![vec![FullMemory::NUMBER].into()]).await {
                    nodes.extend(codec::decode::<Option<FullMemory>>(&response).ok().flatten());
                }
            }
            nodes.sort_by_key(|full| full.node);
            nodes
        })
    }

    /// The responses of the peers that respond in time.
    pub(super) async fn ask_peers(&self, call: Vec<Bytes>) -> Vec<Bytes> {
        let Some(peers) = &self.router.peers else {
            return Vec::new();
        };
        let mut calls = Vec::new();
        for peer in peers.nodes() {
            if self.router.raft_id_of(peer).is_some() {
                calls.push(peers.call_small(peer, PEER_TIMEOUT, call.clone()));
            }
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    pub(crate) async fn report_full_memory(&self, _from: u16, _request: &[u8]) -> Result<Vec<Bytes>, String> {
        Ok(vec![codec::encode(&self.router.full_memory()).into()])
    }

    pub(crate) async fn report_usage(&self, _from: u16, _request: &[u8]) -> Result<Vec<Bytes>, String> {
        Ok(vec![codec::encode(&self.usage()).into()])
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
