//! Which kind of queue has a name. Lane queues exist only in the default project.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use laneway_core::messages::{Queue, QueueKey};

use super::Node;
use crate::api::RequestError;
use crate::quotas::DEFAULT_PROJECT;

impl Node {
    /// Whether this node's catalog replica, which may lag, has the lane queue. One that only a pop has named
    /// does not count.
    pub fn has_lane_queue(&self, name: &str) -> bool {
        let catalog = self.inner.replicas.catalog.machine();
        catalog.queue(name).is_some_and(|row| row.listed)
    }

    /// Whether that lane queue encrypts its payloads. `None` if the replica does not have it.
    pub fn lane_queue_encrypts(&self, name: &str) -> Option<bool> {
        let catalog = self.inner.replicas.catalog.machine();
        catalog.queue(name).map(|row| row.settings.encryption_enabled)
    }

    /// The message queues that have one of these names while no lane queue has it.
    ///
    /// Sees every queue that was created before the call, at the cost of one round trip to the catalog's
    /// leader. Errors: `Unavailable` when the catalog has no leader. Cancel safe.
    pub fn only_message_queues<'a>(
        &'a self,
        names: &'a [&'a str],
    ) -> BoxFuture<'a, Result<Vec<Arc<Queue>>, RequestError>> {
        Box::pin(async move {
            self.inner.router.catalog_up_to_date().await?;
            let find = |name: &&str| {
                let catalog = self.inner.replicas.catalog.machine();
                let key = QueueKey::Name((*name).to_owned());
                catalog.messages().find(DEFAULT_PROJECT, &key).cloned()
            };
            let without_lanes = names.iter().filter(|name| !self.has_lane_queue(name));
            Ok(without_lanes.filter_map(find).collect())
        })
    }
}
