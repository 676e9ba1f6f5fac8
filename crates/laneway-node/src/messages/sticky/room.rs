//! How far a partition is from the limits that sticky sends would otherwise reach sooner than scattered ones.

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::controls::CONTROLLED_MAX;
use laneway_core::messages::jobs::RECORDS_MAX;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::messages::leader::Leader;
use crate::routing::{AtLeader, Router};

/// The room under a limit of which nothing is used.
const ALL: u64 = 1_000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Room {
    /// The queue's messages in the partition.
    pub(super) backlog: u64,
    /// The free part of each limit, the most important first.
    free: [u64; 3],
}

impl Room {
    /// Whether no other partition can have twice as much.
    pub(super) fn is_ample(&self) -> bool {
        self.free.iter().all(|free| 2 * free >= ALL)
    }

    /// Whether it has twice the room of `other`, or else half the backlog. Near a limit any difference
    /// counts, and far from it none is worth a forward.
    pub(super) fn far_exceeds(&self, other: &Self) -> bool {
        let mut pairs = self.free.into_iter().zip(other.free);
        match pairs.find(|(own, other)| *own > 2 * other || *other > 2 * own) {
            Some((own, other)) => own > other,
            None => 2 * self.backlog < other.backlog,
        }
    }
}

/// How many messages of a standard queue one partition may have in flight.
pub(super) fn in_flight_share(replicas: &Replicas) -> u64 {
    replicas
        .settings
        .messages_in_flight_max
        .div_ceil(replicas.partition_count().into())
}

/// Asks a leader for its room. The response is only a hint, so it needs no quorum.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MeasureRoom(pub(super) QueueId);

impl AtLeader<Router> for MeasureRoom {
    const WRITES: bool = false;
    type Answer = Room;

    async fn run(self, router: &Router, group: PartitionId) -> Result<Room, RequestError> {
        let replicas = &*router.replicas;
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let counts = leader.query(move |tables, _| {
            (
                tables.counts(self.0).total(),
                tables.record_count() / tables.limit_factor(),
            )
        });
        let (backlog, records) = counts.await?;
        let free = |used: u64, limit: u64| ALL.saturating_sub(used.saturating_mul(ALL) / limit.max(1));
        let dedup = leader.stores.dedup.stats();
        let storage = free(records as u64, RECORDS_MAX as u64)
            .min(free(
                dedup.file_bytes + dedup.memory_bytes,
                replicas.limits.dedup_bytes_max,
            ))
            .min(free(
                router.memory.stored_bytes(),
                router.memory.stored_bytes_max(),
            ));
        Ok(Room {
            backlog,
            // Any message of the backlog may yet be retried, or be in flight.
            free: [
                storage,
                free(backlog, CONTROLLED_MAX),
                free(backlog, in_flight_share(replicas)),
            ],
        })
    }
}
