//! The *scrub* reads every backlog and dedup file once after a replica opens, and verifies its checksums, to
//! find corruption early. The maintenance thread runs it in small steps.
//!
//! A damaged file does not stop its partition: only requests that need its bytes fail. The node's readiness,
//! status and metrics report it until the file is no longer needed.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_storage::ScrubCursor;

use crate::partition::{PartitionHandle, Stores};
use crate::snapshot::SnapshotHub;

/// Bytes read for the scrub in one round, of all partitions together: 40 MiB per second.
const SCRUB_ROUND_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The scrubs of all partitions.
#[derive(Debug, Default)]
pub(super) struct Scrubs {
    scrubs: HashMap<PartitionId, Scrub>,
    /// Damaged files that were already logged.
    logged: BTreeSet<PathBuf>,
}

/// The progress through one actor's stores. A restarted actor has new stores, which are scrubbed again.
#[derive(Debug)]
struct Scrub {
    stores: Arc<Stores>,
    payloads: ScrubCursor,
    dedup: ScrubCursor,
}

impl Scrub {
    fn new(stores: &Arc<Stores>) -> Self {
        Self {
            stores: Arc::clone(stores),
            payloads: stores.payloads.begin_scrub(),
            dedup: stores.dedup.begin_scrub(),
        }
    }

    fn step(&mut self, bytes_max: u64) -> u64 {
        let mut read = self.stores.payloads.scrub(&mut self.payloads, bytes_max);
        if read < bytes_max {
            read += self.stores.dedup.scrub(&mut self.dedup, bytes_max - read);
        }
        read
    }
}

impl Scrubs {
    /// Releases the open files of replicas that are gone.
    pub(super) fn retain(&mut self, is_hosted: impl Fn(PartitionId) -> bool) {
        self.scrubs.retain(|id, _| is_hosted(*id));
    }

    /// Continues the scrubs, and logs new damage, whether a scrub or a request found it.
    pub(super) fn round(&mut self, partitions: &[Arc<PartitionHandle>], snapshots: &SnapshotHub) {
        let mut left = SCRUB_ROUND_BYTES_MAX;
        for partition in partitions {
            let Ok(stores) = partition.stores() else { continue };
            let scrub = self
                .scrubs
                .entry(partition.id)
                .or_insert_with(|| Scrub::new(&stores));
            if !Arc::ptr_eq(&scrub.stores, &stores) {
                *scrub = Scrub::new(&stores);
            }
            left = left.saturating_sub(scrub.step(left));
            let damaged = stores.damaged();
            if damaged.is_empty() {
                snapshots.forget_damage(partition.id);
            }
            for damaged in damaged {
                if self.logged.insert(damaged.file.clone()) {
                    tracing::error!(
                        partition = %partition.id,
                        file = %damaged.file.display(),
                        error = %damaged,
                        "a file is corrupt: requests that need it fail, all others are served"
                    );
                }
            }
        }
    }
}
