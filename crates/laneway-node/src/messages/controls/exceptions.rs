//! Pausing and limiting one group of a standard queue.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use laneway_core::ids::{CatalogVersion, QueueId};
use laneway_core::messages::limits::Limit;
use laneway_core::messages::{AdminAction, QueueAction, UNTIL_RESUMED};

use crate::api::RequestError;
use crate::background::Next;
use crate::messages::error::failed;
use crate::messages::{Error, Messages, Queue, QueuePatch, QueueRef, WallTime, validate};
use crate::routing::join::join_all;

const PAUSE_SECONDS_MAX: u32 = 366 * 86_400;
const INTERVAL: Duration = Duration::from_secs(1);
const UPDATES_PER_ROUND_MAX: usize = 64;

/// When the first timed pause of each queue ends.
#[derive(Debug, Default)]
pub(in crate::messages) struct PauseEnds {
    /// The version of the catalog from which `ends` was filled.
    version: Option<CatalogVersion>,
    ends: Vec<(WallTime, QueueId)>,
}

impl Messages {
    /// Stops a group's deliveries for some seconds, or until it is resumed. It replaces an earlier pause.
    pub fn pause_group<'a>(
        &'a self,
        queue: &'a QueueRef,
        group: &'a str,
        seconds: Option<u32>,
    ) -> BoxFuture<'a, Result<Arc<Queue>, Error>> {
        Box::pin(async move {
            validate::range("seconds", seconds, 1..=PAUSE_SECONDS_MAX)?;
            let row = self.queue_of_groups(queue, Some(group)).await?;
            if !row.takes_groups() {
                return Err(Error::invalid(
                    "the queue has no groups to pause: it needs fairGroups or limits.perKey",
                ));
            }
            let until = seconds.map_or(UNTIL_RESUMED, |seconds| self.now().plus_seconds(seconds.into()));
            let mut patch = QueuePatch::default();
            patch.set_group_pause(group, Some(until));
            self.update_queue(queue, patch).await
        })
    }

    pub fn resume_group<'a>(
        &'a self,
        queue: &'a QueueRef,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Queue>, Error>> {
        Box::pin(async move {
            self.queue_of_groups(queue, Some(group)).await?;
            let mut patch = QueuePatch::default();
            patch.set_group_pause(group, None);
            self.update_queue(queue, patch).await
        })
    }

    /// Gives a group a limit in place of the queue's per-key limit. One that is not set removes it.
    pub fn limit_group<'a>(
        &'a self,
        queue: &'a QueueRef,
        group: &'a str,
        limit: Limit,
    ) -> BoxFuture<'a, Result<Arc<Queue>, Error>> {
        Box::pin(async move {
            self.queue_of_groups(queue, Some(group)).await?;
            let mut patch = QueuePatch::default();
            patch.set_group_limit(group, limit);
            self.update_queue(queue, patch).await
        })
    }

    /// Finds the queue of a request about its groups, and checks the request.
    pub(in crate::messages) async fn queue_of_groups(
        &self,
        queue: &QueueRef,
        group: Option<&str>,
    ) -> Result<Arc<Queue>, Error> {
        validate::group("groupId", group)?;
        let queue = self.queue(queue).await?;
        if queue.is_fifo() {
            return Err(Error::invalid(
                "only a standard queue can list, pause, limit and purge its groups; \
                 for a fifo queue, use limits.perKey, or /v1/lanes/stuck",
            ));
        }
        Ok(queue)
    }

    /// Runs on the catalog's leader. Every update of a queue removes its ended pauses, so an empty one does
    /// that without a race against a renewed pause.
    pub(in crate::messages) async fn end_pauses(&self, known: &mut PauseEnds) -> Result<Next, RequestError> {
        let version = Some(self.replicas.catalog.version());
        if known.version != version {
            let first_end = |queue: &Arc<Queue>| Some((queue.next_pause_end()?, queue.queue_id()));
            known.ends = self.catalog(|catalog| catalog.queues().filter_map(first_end).collect());
            known.ends.sort_unstable();
            known.version = version;
        }
        let now = self.now();
        let mut updates = Vec::new();
        for (end, queue) in known.ends.iter().take(UPDATES_PER_ROUND_MAX) {
            if *end <= now {
                let update = QueueAction::Update(QueuePatch::default());
                updates.push(self.administer(None, AdminAction::Change(*queue, update)));
            }
        }
        let error = join_all(updates).await.into_iter().find_map(Result::err);
        Ok(Next::after(INTERVAL).despite(error.map(failed)))
    }
}
