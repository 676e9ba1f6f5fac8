//! Records when this partition applied each deletion of a consumer group. If a waiting pop registers the
//! group again, it resumes from that time (see `propagator.rs`), and so misses no message pushed since. The
//! times are kept in the dedup store, only because its rows are checkpointed and expire by themselves.

use laneway_core::catalog::GROUP_DELETION_SECONDS;
use laneway_core::command::Command;
use laneway_core::ids::{CatalogVersion, Offset};
use laneway_core::time::WallTime;
use laneway_storage::dedup::{DedupError, DedupKey};

use super::{Running, Stores};

/// Seeds 0 and 1 belong to transaction ids and retried pushes.
const KEY_SEED: u64 = u64::from_le_bytes(*b"deletion");

fn key(deletion: CatalogVersion) -> DedupKey {
    DedupKey(xxhash_rust::xxh3::xxh3_128_with_seed(
        &deletion.0.to_le_bytes(),
        KEY_SEED,
    ))
}

impl Running {
    /// Call before applying `command`.
    pub(super) fn record_group_deletion(&self, command: &Command) {
        if let Command::DeleteGroup(delete) = command
            && delete.version > self.machine.catalog_version()
        {
            let stamp = self.machine.stamps().wall;
            self.stores
                .dedup
                .insert(key(delete.version), Offset(0), stamp, GROUP_DELETION_SECONDS);
        }
    }
}

impl Stores {
    /// When this partition applied the group deletion of that catalog version. Blocking.
    pub(crate) fn group_deleted_at(&self, deletion: CatalogVersion) -> Result<Option<WallTime>, DedupError> {
        Ok(self
            .dedup
            .get(key(deletion), WallTime(0))?
            .map(|(_, stamp)| stamp))
    }
}
