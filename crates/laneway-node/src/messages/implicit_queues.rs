//! The implicit dead-letter queues of topics, and the deletion of orphans: implicit dead-letter queues whose
//! queue or topic is gone. An orphan stays until it is empty, so that its dead letters can still be read.

use std::sync::Arc;

use laneway_core::messages::{AdminAction, AdminReply, QueueAction, TopicSource};
use laneway_raft::FeatureLevel;

use super::{Error, ErrorCode, Messages, Queue};
use crate::routing::unexpected;

impl Messages {
    /// The queue that the broker has created for the topic's undeliverable copies, if this node knows it.
    pub fn failed_copies_queue(&self, topic: &TopicSource) -> Option<Arc<Queue>> {
        self.replicas
            .catalog
            .machine()
            .failed_copies_queue(topic)
            .cloned()
    }

    /// Like [`Self::failed_copies_queue`], but creates the queue if needed. `None` below feature level 10.
    pub async fn keep_failed_copies(&self, topic: TopicSource) -> Result<Option<Arc<Queue>>, Error> {
        let known = self.failed_copies_queue(&topic);
        if known.is_some() || !self.router.has_level(FeatureLevel::RELEASE_0_10).await? {
            return Ok(known);
        }
        let name = topic.name.clone();
        match self
            .administer(None, AdminAction::KeepFailedCopies(topic))
            .await?
        {
            AdminReply::Queue { queue, .. } => {
                tracing::info!(project = %queue.project, topic = name, dead_letter_queue = %queue.name, "keeping undeliverable copies");
                Ok(Some(queue))
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Deletes the empty orphans among the queues that pass the filter.
    pub(super) async fn delete_orphans(&self, filter: impl Fn(&Queue) -> bool + Send) -> Result<(), Error> {
        let orphans: Vec<_> = {
            let catalog = self.replicas.catalog.machine();
            let queues = catalog.messages().queues();
            queues
                .filter(|queue| filter(queue) && catalog.is_orphan(queue))
                .cloned()
                .collect()
        };
        if orphans.is_empty() || !self.router.has_level(FeatureLevel::RELEASE_0_10).await? {
            return Ok(());
        }
        // A partition that still had an old policy could move a dead letter in after the count.
        self.router
            .taken_everywhere(self.replicas.catalog.version().0)
            .await?;
        for (queue, counts) in orphans.iter().zip(self.counts(&orphans).await?) {
            if counts.visible + counts.in_flight + counts.delayed > 0 {
                continue;
            }
            let delete = AdminAction::Change(queue.queue_id(), QueueAction::DeleteOrphan);
            match self.administer(None, delete).await {
                Ok(_) => {
                    tracing::info!(project = %queue.project, queue = %queue.name, "deleted an empty dead-letter queue whose source is gone");
                }
                Err(error) if matches!(error.code, ErrorCode::QueueInUse | ErrorCode::QueueNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
