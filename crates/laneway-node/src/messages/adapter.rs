//! What an adapter needs to serve queues of its own without keeping a long poll on each. All reads are local
//! and may lag.

use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_replica::ready::{Consumer, ReadyKey};

use super::{Messages, Queue, QueueRef};
use crate::api::RequestError;
use crate::quotas::Quotas;

type Reserved = Result<Box<dyn Send + Sync>, RequestError>;

impl Messages {
    /// Rises when a queue is created, changed or deleted.
    pub fn catalog_version(&self) -> u64 {
        self.replicas.catalog.version().0
    }

    /// Picks one node for work that needs no more. Two may overlap during a failover.
    pub fn leads_catalog(&self) -> bool {
        self.replicas.leads(PartitionId::CATALOG)
    }

    pub fn local_queue(&self, queue: &QueueRef) -> Option<Arc<Queue>> {
        self.catalog(|catalog| catalog.find(&queue.project, &queue.key).cloned())
    }

    /// The queues of all projects that pass the filter.
    pub fn local_queues(&self, filter: impl Fn(&Queue) -> bool) -> Vec<Arc<Queue>> {
        self.catalog(|catalog| catalog.queues().filter(|queue| filter(queue)).cloned().collect())
    }

    /// Whether a replica on this node has a visible message of the queue.
    pub fn has_ready(&self, queue: &Queue) -> bool {
        let key = ReadyKey {
            consumer: Consumer::Messages,
            queue: queue.queue_id(),
        };
        !self.waiters.ready_partitions(&key).is_empty()
    }

    /// Followed by a project's name, it names the project of the queues behind that one's topics.
    pub const TOPICS_PROJECT_PREFIX: &str = Quotas::TOPICS_PROJECT_PREFIX;

    /// Sets how much of the project's `storedBytes` quota its topics and their subscriptions take.
    pub fn set_topic_bytes(&self, project: &str, bytes: u64) {
        self.quotas.set_topic_bytes(project, bytes);
    }

    /// Reserves `storedBytes` for a topic or subscription. Hold the result until the write has ended.
    pub async fn reserve_for_topics(&self, project: &str, bytes: u64) -> Reserved {
        Ok(Box::new(self.quotas.admit_definition(project, bytes).await?))
    }

    /// The same, for published messages.
    pub async fn reserve_for_inbox(&self, project: &str, bytes: u64) -> Reserved {
        Ok(Box::new(self.quotas.admit_to_inbox(project, bytes).await?))
    }

    /// The same, for their copies in backlogs.
    pub async fn reserve_for_backlog(&self, project: &str, bytes: u64) -> Reserved {
        Ok(Box::new(self.quotas.admit_to_backlog(project, bytes).await?))
    }

    /// The project's `subscriptions` quota.
    pub fn subscriptions_quota(&self, project: &str) -> Option<u64> {
        self.quotas.subscriptions_limit(project)
    }
}
