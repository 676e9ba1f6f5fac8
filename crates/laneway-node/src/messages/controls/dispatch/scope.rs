//! Limits a survey to the partitions that matter, so that a lone job costs the same in any cluster.
//!
//! Priorities need only the partitions whose messages have been waiting, and leaders report those. Limits
//! need only the partition that gets the grant, because the ledger never counts too few for the others.

use std::collections::BTreeSet;

use laneway_core::ids::{CatalogVersion, PartitionId};
use laneway_core::messages::Flag;
use laneway_replica::ready::{Consumer, ReadyKey};
use tokio::time::Instant;

use super::SURVEY_AGE_MAX;
use crate::messages::{Messages, Queue};
use crate::waiting::{REPORT_AFTER, ROUND_TRIP_MAX};

// A higher priority is noticed within 100 ms. Its report may wait for an earlier notice, and then the report,
// the dispatch, the survey and the lease travel.
const _: () = assert!(
    REPORT_AFTER.as_millis() + SURVEY_AGE_MAX.as_millis() + 7 * ROUND_TRIP_MAX.as_millis() / 2 <= 100
);

/// The partitions that a gateway had reason to ask.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) partitions: BTreeSet<PartitionId>,
    /// Of the queue's settings.
    version: CatalogVersion,
    pub(super) chosen: Instant,
    /// Also asks the partitions that may have messages in flight.
    pub(super) recounts: bool,
}

impl Scope {
    pub(super) fn is_valid_for(&self, queue: &Queue) -> bool {
        self.version == queue.version && self.chosen.elapsed() <= SURVEY_AGE_MAX
    }

    pub(super) fn new(partitions: BTreeSet<PartitionId>, version: CatalogVersion) -> Self {
        Self {
            partitions,
            version,
            chosen: Instant::now(),
            recounts: false,
        }
    }
}

impl Messages {
    /// The scope for a receive that expects messages in `hint`. `None` stands for all partitions.
    pub(super) fn scope(&self, queue: &Queue, hint: PartitionId) -> Option<BTreeSet<PartitionId>> {
        self.router.peers.as_ref()?;
        let key = ReadyKey {
            consumer: Consumer::Messages,
            queue: queue.queue_id(),
        };
        let ready = self.waiters.ready_partitions(&key).into_iter();
        let mut partitions: BTreeSet<_> = ready.map(|(id, _)| id).chain([hint]).collect();
        if queue.has(Flag::Priorities) {
            // Nobody reports the messages that a split has moved until their new partition has a leader.
            if self.replicas.catalog.growth().is_running() {
                return None;
            }
            partitions.extend(self.waiters.maybe_waiting(key.queue));
        }
        Some(partitions)
    }
}
