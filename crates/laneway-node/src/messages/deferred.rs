//! Makes the deletion of a queue with `expiresAfter` take effect, although most partitions do not copy it.
//!
//! Such a partition would still accept a send from a gateway that has missed the deletion. So a change is
//! acknowledged only once every node's catalog has the deletions before it, or else every partition has.

use std::collections::BTreeSet;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::Setting;
use laneway_core::messages::jobs::{JobFilter, JobState};
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Messages, Queue};
use crate::api::RequestError;
use crate::routing::{AtNode, Connection};

const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits until a node's catalog has this version.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ConfirmDeletion {
    version: u64,
    /// The response lists the node's partitions that have data of this queue.
    queue: Option<QueueId>,
}

impl Messages {
    /// Waits until the catalog's changes up to `version` hold for all later requests, and until the messages
    /// of the `deleted` queue are gone.
    pub(super) async fn await_effect(
        &self,
        version: u64,
        deleted: Option<QueueId>,
    ) -> Result<(), RequestError> {
        let reached = self.router.taken_everywhere_up_to(version).await?;
        let progress = self.replicas.catalog.progress();
        // A replica that was opened meanwhile does not know which changes were deletions.
        let is_known = progress.version >= version && progress.due <= reached;
        let version = if is_known {
            version.min(progress.deletion)
        } else {
            version
        };
        if version <= reached {
            return Ok(());
        }
        let request = ConfirmDeletion {
            version,
            queue: deleted,
        };
        let partitions = match self.confirm_at_all_nodes(request).await {
            Some(holders) => holders.into_iter().collect(),
            None => self.router.partition_ids().collect(),
        };
        self.router.catch_up(partitions, version, None).await
    }

    /// Whether the queue may have been deleted, with this node's confirmation, before this node restarted.
    pub(super) fn may_be_deleted(&self, queue: &Queue) -> bool {
        expires(queue) && !self.replicas.catalog.progress().has_caught_up
    }

    /// Makes a partition catch up if one of these queues is deleted. A send can race with the deletion, and
    /// the gateway that deletes can crash.
    pub(super) fn drop_deleted(&self, partition: &PartitionHandle, queues: &[QueueId]) {
        let catalog = self.replicas.catalog.machine();
        if queues.iter().any(|id| catalog.messages().queue(*id).is_none()) {
            partition.request_catalog(catalog.version().0);
        }
    }

    /// `None` unless every node confirms.
    async fn confirm_at_all_nodes(&self, request: ConfirmDeletion) -> Option<BTreeSet<PartitionId>> {
        let mut holders = BTreeSet::from_iter(self.confirm_here(request).await?);
        let Some(peers) = &self.router.peers else {
            return Some(holders);
        };
        // The layout has a new node before the connections do.
        let mut nodes: BTreeSet<u16> = peers.nodes().collect();
        if let Some(layout) = self.router.refresh_layout().layout {
            nodes.extend(layout.staying());
        }
        nodes.remove(&self.router.local.identity().node);
        if nodes
            .iter()
            .any(|node| self.router.liveness.has_gone_silent(*node))
        {
            return None;
        }
        let responses = self
            .router
            .ask_nodes(Vec::from_iter(nodes), NODE_TIMEOUT, &request)
            .await;
        for confirmed in responses.all().ok()? {
            holders.extend(confirmed?);
        }
        Some(holders)
    }

    async fn confirm_here(&self, request: ConfirmDeletion) -> Option<Vec<PartitionId>> {
        let confirm = async {
            self.router.catalog_reaches(request.version).await.ok()?;
            let mut holders = Vec::new();
            for partition in self.replicas.partitions() {
                let copied = *partition.catalog_version.borrow();
                if let Some(queue) = request.queue
                    && (queue.0..request.version).contains(&copied)
                    && partition.look(move |running| has_data(running, queue)).await != Ok(false)
                {
                    holders.push(partition.id);
                }
            }
            Some(holders)
        };
        timeout(NODE_TIMEOUT, confirm).await.ok()?
    }
}

pub(super) fn expires(queue: &Queue) -> bool {
    queue.get(Setting::EXPIRES_AFTER).is_some()
}

/// A job of a workflow has no message until its step starts.
fn has_data(running: &Running, id: QueueId) -> bool {
    let tables = running.machine.messages();
    let Some(queue) = tables.queue(id) else {
        return false;
    };
    let waiting = JobFilter {
        project: queue.project.clone(),
        queue: Some(queue.name.clone()),
        state: Some(JobState::Waiting),
        ..JobFilter::default()
    };
    tables.lane_count(id) > 0 || !tables.list_jobs(&waiting, 1, running.now().wall).0.is_empty()
}

impl AtNode for ConfirmDeletion {
    const CONNECTION: Connection = Connection::Control;
    type Host = Messages;
    type Answer = Option<Vec<PartitionId>>;

    async fn run(self, messages: &Messages, _: u16) -> Result<Self::Answer, String> {
        Ok(messages.confirm_here(self).await)
    }
}
