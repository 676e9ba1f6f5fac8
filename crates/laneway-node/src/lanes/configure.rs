//! Configures and deletes queues. A change is committed in the catalog's log, and then copied into every
//! partition's.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::catalog::{CatalogCommand, CatalogReply, Patch};
use laneway_core::registry::Write;
use laneway_core::registry::tables::RENEWED_MAX_WAITS;
use laneway_core::settings::QueueRow;

use super::Lanes;
use crate::api::{ConfigureRequest, ErrorClass, ErrorCode, RequestError};
use crate::migrate::inherited::is_max_wait_inert;
use crate::registry::Registry;
use crate::routing::unexpected;

impl Lanes {
    /// Creates or changes a queue. Returns once every partition has applied the change.
    pub(crate) async fn configure(&self, request: ConfigureRequest) -> Result<QueueRow, RequestError> {
        self.check_names(&request.queue, &[])?;
        let name = request.queue.to_string();
        let sets_max_wait = matches!(request.patch.wait_seconds_max, Patch::Set(1..));
        let patch = if request.merge {
            request.patch
        } else {
            request.patch.into_replacement()
        };
        let command = CatalogCommand::Configure {
            name,
            patch,
            merge: true,
        };
        let row = match self.router.propose_to_catalog(command).await?.noted() {
            (CatalogReply::Queue { row, .. }, _) => row,
            (reply, _) => return Err(unexpected(&reply)),
        };
        if sets_max_wait {
            // Only now, because the previous value must never take effect.
            let registry = Registry {
                router: Arc::clone(&self.router),
            };
            Box::pin(renew_max_wait(&registry, &row)).await?;
        }
        self.router.taken_everywhere(row.version.0).await?;
        Ok(row)
    }

    /// Deletes a queue and all its data, and returns whether it existed. By then every partition rejects
    /// requests for it. Idempotent.
    pub(crate) async fn delete_queue(&self, queue: &str) -> Result<bool, RequestError> {
        self.check_names(queue, &[])?;
        let command = CatalogCommand::DeleteQueue {
            name: queue.to_owned(),
        };
        let (existed, version) = match self.router.propose_to_catalog(command).await?.noted() {
            (CatalogReply::Deleted { existed, .. }, version) => (existed, version),
            (reply, _) => return Err(unexpected(&reply)),
        };
        self.router.taken_everywhere(version).await?;
        Ok(existed)
    }
}

/// Records that the queue's `maxWaitTimeSeconds` has just been set, so that it does not count as inherited.
async fn renew_max_wait(registry: &Registry, queue: &QueueRow) -> Result<(), RequestError> {
    if !is_max_wait_inert(&registry.router.replicas.catalog.machine(), queue) {
        return Ok(());
    }
    let write = Write {
        table: RENEWED_MAX_WAITS,
        key: queue.id.0.into(),
        value: Some(Bytes::new()),
        if_revision: None,
        ttl_seconds: None,
    };
    registry.write(write).await?.map_err(|error| {
        let message = format!("maxWaitTimeSeconds is stored but cannot be enforced: {error}");
        RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message)
    })
}
