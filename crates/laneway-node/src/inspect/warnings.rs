//! Collects the nodes' warnings about their memory and disk, in one call to each peer.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use serde::{Deserialize, Serialize};

use super::retention::LargeHistory;
use super::{Inspector, Kind};
use crate::messages::DEFAULT_PROJECT;
use crate::routing::memory::FullMemory;
use crate::routing::{AtNode, Connection, ENCODED_UNIT, unit_body};

/// What the overview warns of.
#[derive(Debug)]
pub struct Warnings {
    /// In the order of their numbers.
    pub full_nodes: Vec<FullMemory>,
    /// The project's queues that have used their share of a full node's memory.
    pub full_queues: Vec<(Kind, String)>,
    /// The project's queues that deliver only retries, because their deliveries fill a node's memory.
    pub retry_only_queues: Vec<(Kind, String)>,
    /// Each queue once, largest first, as the nodes last measured them.
    pub large_histories: Vec<LargeHistory>,
}

/// Asks a node for its [`NodeWarnings`].
#[derive(Debug)]
pub(crate) struct ReadWarnings;
unit_body!(ReadWarnings, ENCODED_UNIT);

/// Asks a node for the queues that fill it.
#[derive(Debug)]
pub(crate) struct ReadFullQueues;
unit_body!(ReadFullQueues, ENCODED_UNIT);

/// The warnings of one node, or of several.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct NodeWarnings {
    full: Vec<FullMemory>,
    retry_only: BTreeSet<QueueId>,
    pub(super) histories: Vec<LargeHistory>,
}

impl Inspector {
    /// Covers this node and the peers that respond in time.
    pub fn warnings<'a>(&'a self, project: &'a str) -> BoxFuture<'a, Warnings> {
        Box::pin(async move {
            let mut all = self.collect_warnings().await;
            all.full.sort_by_key(|full| full.node);
            Warnings {
                full_queues: self.names_in_project(self.full_queues(&all.full).await, project),
                full_nodes: all.full,
                retry_only_queues: self.names_in_project(all.retry_only, project),
                large_histories: self.largest_of_each_queue(all.histories),
            }
        })
    }

    pub(super) async fn collect_warnings(&self) -> NodeWarnings {
        let mut all = self.own_warnings();
        for peer in self.ask_peers(&ReadWarnings).await.received() {
            all.full.extend(peer.full);
            all.retry_only.extend(peer.retry_only);
            all.histories.extend(peer.histories);
        }
        all
    }

    async fn full_queues(&self, full_nodes: &[FullMemory]) -> BTreeSet<QueueId> {
        let mut queues = BTreeSet::from_iter(self.router.full_queues());
        if !full_nodes.is_empty() {
            queues.extend(self.ask_peers(&ReadFullQueues).await.received().flatten());
        }
        queues
    }

    fn own_warnings(&self) -> NodeWarnings {
        NodeWarnings {
            full: Vec::from_iter(self.router.full_memory()),
            retry_only: self.router.replicas.retry_only_queues(),
            histories: self.large_histories.lock().clone(),
        }
    }

    fn names_in_project(&self, ids: BTreeSet<QueueId>, project: &str) -> Vec<(Kind, String)> {
        let catalog = self.router.replicas.catalog.machine();
        let named = |id| {
            if let Some(queue) = catalog.messages().queue(id) {
                return (queue.project == project).then(|| (Kind::Message, queue.name.clone()));
            }
            let queue = catalog.queue_by_id(id).filter(|_| project == DEFAULT_PROJECT)?;
            Some((Kind::Lane, queue.name.clone()))
        };
        ids.into_iter().filter_map(named).collect()
    }
}

impl AtNode for ReadWarnings {
    const CONNECTION: Connection = Connection::Control;
    type Host = Inspector;
    type Answer = NodeWarnings;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<NodeWarnings, String> {
        Ok(inspector.own_warnings())
    }
}

impl AtNode for ReadFullQueues {
    const CONNECTION: Connection = Connection::Control;
    type Host = Inspector;
    type Answer = Vec<QueueId>;

    async fn run(self, inspector: &Inspector, _: u16) -> Result<Vec<QueueId>, String> {
        Ok(inspector.router.full_queues())
    }
}
