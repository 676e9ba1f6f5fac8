//! The table of all partitions' handles, by id. A handle is created on first use and never removed, so tasks
//! can keep it while replicas move. A partition is *hosted* while this node has a replica of it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use laneway_core::ids::PartitionId;
use laneway_raft::Leadership;
use tokio::sync::watch;

use super::PartitionHandle;
use crate::options::NodeLimits;

/// One partition per slot.
pub(crate) const PARTITIONS_MAX: u16 = 1024;

#[derive(Debug)]
pub(crate) struct PartitionTable {
    handles: Box<[OnceLock<Arc<PartitionHandle>>]>,
    /// In order of creation.
    pub(crate) created: watch::Sender<Vec<Arc<PartitionHandle>>>,
    limits: Arc<NodeLimits>,
}

/// What other nodes report about a partition.
#[derive(Debug, Default)]
pub struct Remote {
    pub leadership: watch::Sender<Leadership>,
    pub catalog_version: AtomicU64,
}

impl PartitionHandle {
    /// The newest catalog version that the partition is known to have applied, here or at its leader.
    pub fn known_catalog_version(&self) -> u64 {
        self.remote
            .catalog_version
            .load(Ordering::Acquire)
            .max(*self.catalog_version.borrow())
    }

    /// On the leader, starts to copy the catalog's changes up to `version`, also those that are deferred.
    pub fn request_catalog(&self, version: u64) {
        self.catalog_requested
            .send_modify(|requested| *requested = version.max(*requested));
    }

    fn is_hosted(&self) -> bool {
        self.hosted.load(Ordering::Acquire)
    }
}

impl PartitionTable {
    pub(crate) fn new(limits: Arc<NodeLimits>) -> Self {
        Self {
            handles: vec![OnceLock::new(); PARTITIONS_MAX.into()].into(),
            created: watch::Sender::default(),
            limits,
        }
    }

    pub(crate) fn handle(&self, id: PartitionId) -> Option<&Arc<PartitionHandle>> {
        Some(self.handles.get(usize::from(id.0))?.get_or_init(|| {
            let handle = PartitionHandle::new(id, &self.limits);
            self.created
                .send_modify(|created| created.push(Arc::clone(&handle)));
            handle
        }))
    }

    pub(crate) fn host(&self, id: PartitionId) -> Option<&Arc<PartitionHandle>> {
        self.handle(id)
            .inspect(|handle| handle.hosted.store(true, Ordering::Release))
    }

    /// The partition, if it is hosted.
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Arc<PartitionHandle>> {
        self.handles
            .get(usize::from(id.0))?
            .get()
            .filter(|handle| handle.is_hosted())
    }

    pub(crate) fn hosted(&self) -> Vec<Arc<PartitionHandle>> {
        let mut hosted: Vec<_> = self
            .created
            .borrow()
            .iter()
            .filter(|handle| handle.is_hosted())
            .cloned()
            .collect();
        hosted.sort_by_key(|handle| handle.id);
        hosted
    }
}
