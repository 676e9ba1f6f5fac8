//! What the metrics and the console need beyond [`Node::metrics`].

use futures_util::future::BoxFuture;
use laneway_core::ids::{LaneId, PartitionId};

use super::Node;
use crate::api::{QueueMetrics, RequestError};
use crate::lanes::reports::queues::QueuePage;
use crate::memory::MemoryAccount;
use crate::quotas::usage::QuotaUsage;

impl Node {
    /// Every Raft group: the partitions, then the catalog.
    pub fn group_ids(&self) -> Vec<PartitionId> {
        self.inner.router.group_ids().collect()
    }

    /// Whether a node was removed or is not added yet. The cluster file may list it all the same.
    pub fn is_outsider(&self, node: u16) -> bool {
        self.inner.router.is_outsider(node)
    }

    /// The other members of the cluster that do not respond.
    pub fn silent_members(&self) -> Vec<u16> {
        self.inner.router.silent_members()
    }

    /// Whether the message totals cover every partition. After a start, they lack those that were down ever
    /// since.
    pub fn knows_all_totals(&self) -> bool {
        self.inner.cluster.knows_all_totals()
    }

    /// Like [`Self::queue_gauges`], but the leaders do not confirm with a quorum that they still lead.
    pub fn unconfirmed_queue_gauges(&self) -> BoxFuture<'_, Result<Vec<QueueMetrics>, RequestError>> {
        Box::pin(self.inner.lanes.queue_gauges(false))
    }

    /// Like [`Self::queue`], with at most `limit` lanes, from the id `from` on.
    pub fn queue_page<'a>(
        &'a self,
        name: &'a str,
        from: LaneId,
        limit: usize,
    ) -> BoxFuture<'a, Result<Option<QueuePage>, RequestError>> {
        Box::pin(self.inner.lanes.queue_page(name, from, limit))
    }

    /// The quotas of every project. Lanes and bytes may be a minute old.
    pub fn quota_usage(&self) -> BoxFuture<'_, Result<Vec<QuotaUsage>, RequestError>> {
        Box::pin(self.inner.access.quotas.usage())
    }

    /// The account of everything in this node's memory whose size a caller chooses.
    pub fn memory(&self) -> &MemoryAccount {
        &self.inner.router.memory
    }

    pub(super) async fn watch_histories(self) {
        self.inner.inspector.watch_histories(self.background()).await;
    }

    pub(super) async fn watch_retention(self) {
        self.inner.inspector.watch_retention(self.background()).await;
    }

    /// The dormant jobs in this node's replicas.
    pub fn dormant_jobs(&self) -> u64 {
        self.inner.router.replicas.dormant_jobs()
    }

    /// The dormant lanes in this node's replicas.
    pub fn dormant_lanes(&self) -> u64 {
        self.inner.router.replicas.dormant_lanes()
    }

    pub(super) async fn keep_queue_history(self) {
        let inspector = &self.inner.inspector;
        tokio::join!(
            inspector.backfill_history(),
            inspector.keep_history(self.background())
        );
    }
}
