//! Publishes the slot table, which maps slots to partitions, whenever a split raises the partition count. The
//! catalog stores that count as a [`Growth`] in its *registry*, a set of key-value tables.

use std::sync::Arc;

use laneway_core::catalog::CatalogMachine;
use laneway_core::registry::{Table, tables};
use laneway_core::slots::{Growth, SlotTable};
use laneway_storage::codec;

use super::CatalogHandle;

/// Holds one [`Growth`], under key 0.
pub const GROWTH_TABLE: Table = tables::GROWTH;

/// The newest slot table that this node knows.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) table: Arc<SlotTable>,
    /// The catalog's version when the table was published. A new partition serves only once it has reached
    /// that version, because earlier changes were acknowledged without waiting for it.
    pub(crate) catalog_version: u64,
}

/// `None` if the cluster never grew.
pub fn stored_growth(machine: &CatalogMachine) -> Option<Growth> {
    codec::decode(&machine.registry_entry(GROWTH_TABLE, 0)?.value).ok()
}

impl Published {
    pub(super) fn new(initial: u16, count: u16, catalog_version: u64) -> Self {
        Self {
            table: Arc::new(SlotTable::new(initial, count)),
            catalog_version,
        }
    }
}

impl CatalogHandle {
    pub fn slots(&self) -> Arc<SlotTable> {
        Arc::clone(&self.published.borrow().table)
    }

    /// The latest growth, as applied here.
    pub fn growth(&self) -> Growth {
        let count = self.slots().initial();
        stored_growth(&self.machine()).unwrap_or(Growth {
            from: count,
            count,
            target: count,
        })
    }

    /// Resolves when the slot table has more than `count` partitions.
    pub async fn grown_beyond(&self, count: u16) {
        // The sender is borrowed, so it cannot close.
        drop(
            self.published
                .subscribe()
                .wait_for(|published| published.table.count() > count)
                .await,
        );
    }

    /// Call after the machine has changed, before its version is announced.
    pub(super) fn refresh_slots(&self) {
        let (known, count) = (self.slots(), self.growth().count);
        if count > known.count() {
            let version = self.machine().version().0;
            self.progress.lock().make_due(version);
            self.published
                .send_replace(Published::new(known.initial(), count, version));
        }
    }
}
