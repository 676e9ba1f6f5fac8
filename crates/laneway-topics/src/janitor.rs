//! Removes what a deleted topic or subscription leaves behind. The catalog's leader does it, so a crash only
//! delays it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use laneway_node::background::Task;
use laneway_node::messages::{ErrorCode, Queue, QueueRef, ResourceId};
use tokio::time::{Instant, sleep};

use crate::directory::TABLE;
use crate::error::Result;
use crate::progress::POSITIONS;
use crate::queues::Holder;
use crate::status::ERRORS;
use crate::topics::Topics;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Without a change, only unconfirmed subscriptions can have become due.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);

impl Topics {
    pub(crate) async fn clean_up_forever(&self) {
        let (messages, registry) = (self.messages(), &self.0.registry);
        let (mut cleaned, mut cleaned_at) = (None, Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            self.0.failures.forget_old();
            let revision = registry.revision(TABLE);
            let state = Some((revision, registry.revision(ERRORS), messages.catalog_version()));
            let is_due = state != cleaned || cleaned_at.elapsed() >= EXPIRY_INTERVAL;
            if revision > 0 && is_due && messages.leads_catalog() {
                let result = self.clean_up().await;
                if result.is_ok() {
                    (cleaned, cleaned_at) = (state, Instant::now());
                }
                self.0.node.background().record(Task::TopicCleanup, result);
            }
        }
    }

    /// Deletes the backlogs of subscriptions that were just deleted. A replay could otherwise move dead
    /// letters into one, and lose them with it. After a failure, the next pass does it.
    pub(crate) async fn delete_backlogs_of(&self, subscriptions: &BTreeSet<ResourceId>) {
        let deletion = self.delete_backlogs(self.holding_queues(), |id| subscriptions.contains(&id));
        drop(Box::pin(deletion).await);
    }

    async fn delete_backlogs(
        &self,
        queues: Vec<Arc<Queue>>,
        is_gone: impl Fn(ResourceId) -> bool + Send + Sync,
    ) -> Result<()> {
        for queue in queues {
            let owner = Holder::of(&queue).and_then(|(_, holder)| holder.subscription());
            if owner.is_some_and(&is_gone) {
                match Box::pin(self.messages().delete_queue(&QueueRef::from(&*queue), true)).await {
                    Err(error) if error.code != ErrorCode::QueueNotFound => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    async fn clean_up(&self) -> Result<()> {
        // These are listed before the sync, so a subscription that is missing after it was deleted, and is
        // not merely new.
        let (queues, errors) = (self.holding_queues(), self.0.registry.entries(ERRORS));
        let positions = self.0.registry.entries(POSITIONS);
        self.sync().await?;
        let (mut live, mut dead) = (BTreeSet::new(), Vec::new());
        {
            let directory = self.directory();
            for stored in directory.all_subscriptions() {
                if directory.is_orphan(&stored.value) || stored.value.has_expired(self.messages().now()) {
                    dead.push((stored.key, stored.revision));
                }
                live.insert(stored.value.id);
            }
        }
        // These writes cause another pass, which finds their backlogs.
        for (key, revision) in dead {
            self.write(key, revision, None).await?;
        }
        self.delete_backlogs(queues, |id| !live.contains(&id)).await?;
        for (key, _) in positions {
            if self.directory().bytes_at(key) == 0 {
                self.write_positions(key, None).await?;
            }
        }
        for (id, _) in errors {
            if !live.contains(&ResourceId(id)) {
                self.write_error(ResourceId(id), None).await?;
            }
        }
        Ok(())
    }
}
