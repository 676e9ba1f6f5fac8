//! What a partition keeps outside its state machine: payloads, dedup rows and the ids of leased messages.

use std::sync::Arc;

use laneway_core::time::WallTime;
use laneway_storage::DamagedFile;
use laneway_storage::dedup::{DedupStore, FrozenDedup};
use laneway_storage::payload::{PayloadCut, PayloadStore};
use laneway_storage::vfs::Vfs;

use crate::span_cache::SpanCache;

/// A partition's stores outside its state machine, shared with request tasks.
#[derive(Debug)]
pub struct Stores {
    /// The file system that they are on.
    pub vfs: Arc<dyn Vfs>,
    pub payloads: PayloadStore,
    pub dedup: DedupStore,
    /// The transaction ids of leased batches, so that an ack finds its offsets without a disk read.
    pub spans: SpanCache,
}

impl Stores {
    /// Verifies every backlog and dedup file in use. [`Self::damaged`] then lists the corrupt ones. Blocking.
    pub(crate) fn scrub(&self) {
        self.payloads.scrub(&mut self.payloads.begin_scrub(), u64::MAX);
        self.dedup.scrub(&mut self.dedup.begin_scrub(), u64::MAX);
    }

    /// The damaged files that are still needed.
    pub fn damaged(&self) -> Vec<DamagedFile> {
        let mut damaged = self.payloads.damaged();
        damaged.extend(self.dedup.damaged());
        damaged
    }
}

/// The stores as of the entry at which a checkpoint begins.
pub(crate) struct StoresCut {
    pub(crate) stores: Arc<Stores>,
    pub(crate) payloads: PayloadCut,
    pub(crate) dedup: FrozenDedup,
    /// Older dedup rows can expire: no dedup window and no retried push reaches further back.
    pub(crate) dedup_from: WallTime,
    /// The wall time of that entry.
    pub(crate) wall: WallTime,
}
