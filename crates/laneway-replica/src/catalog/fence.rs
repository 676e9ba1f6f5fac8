//! Reads the *fence* from the catalog, and says which commands a fenced catalog still accepts. A cluster is
//! fenced, and serves no clients, once a standby takes its place (see `crate::fence`).

use std::sync::atomic::Ordering;

use laneway_core::access::AccessCommand;
use laneway_core::catalog::CatalogCommand;
use laneway_core::registry::tables;
use tokio::sync::watch;

use super::CatalogHandle;
use crate::fence::Fence;

impl CatalogHandle {
    pub fn fence(&self) -> Option<Fence> {
        *self.fence.current.borrow()
    }

    pub fn watch_fence(&self) -> watch::Receiver<Option<Fence>> {
        self.fence.current.subscribe()
    }

    /// The fence is stored under the cluster's id, which a new node learns only when it joins.
    pub fn set_cluster_id(&self, id: u64) {
        self.fence.cluster_id.store(id, Ordering::SeqCst);
        self.refresh_fence();
    }

    /// Fences this node until it stops, whatever the catalog says.
    pub fn supersede_locally(&self) {
        self.fence.saw_promotion.store(true, Ordering::SeqCst);
        self.refresh_fence();
    }

    /// Call after the machine has changed, before its version is announced.
    pub(super) fn refresh_fence(&self) {
        let version = self.machine().version().0;
        self.fence.current.send_if_modified(|current| {
            let fence = if self.fence.saw_promotion.load(Ordering::SeqCst) {
                Some(Fence::Superseded)
            } else {
                let key = self.fence.cluster_id.load(Ordering::SeqCst).into();
                let machine = self.machine();
                let row = machine.registry_entry(tables::ARCHIVE_FENCE, key);
                row.map(|row| Fence::decode(&row.value))
            };
            std::mem::replace(current, fence) != fence
        });
        self.fence.catalog_version.fetch_max(version, Ordering::SeqCst);
    }
}

/// Whether a fenced catalog accepts the command. Nodes must still restart and move, and backups are audited.
pub(super) fn passes_fence(command: &CatalogCommand) -> bool {
    match command {
        CatalogCommand::Registry(write) => [
            tables::ARCHIVE_FENCE,
            tables::FEATURE_LEVEL,
            tables::FENCED,
            tables::GROWTH,
            tables::LAYOUT,
            tables::LEADER_OVERRIDES,
            tables::PLACEMENT_UNDO,
            tables::SPLITS_SENT,
        ]
        .contains(&write.table),
        CatalogCommand::Access(AccessCommand::Record(_) | AccessCommand::LimitPerProject)
        | CatalogCommand::ForgetTombstones { .. }
        | CatalogCommand::Repair { .. }
        | CatalogCommand::Tick => true,
        _ => false,
    }
}
