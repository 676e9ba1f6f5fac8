//! Finds the commit index that each group had at one moment.
//!
//! Every partition's index is read twice, and the catalog's in between. If no partition's index changed, all
//! held at the time of the catalog's read. Pausing the leaders only makes that likely: correctness depends on
//! no clock and on no leader staying.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::clock::Clock;
use serde::{Deserialize, Serialize};

use super::interrupted;
use crate::api::RequestError;
use crate::routing::join::join_all;
use crate::routing::{AtLeader, Router};

pub(super) const PAUSE_MIN: Duration = Duration::from_millis(250);

/// How long each attempt may pause writes. All are below the default `leader_wait_ms`, so that no request
/// fails.
pub(super) const GROWING_PAUSES: [Duration; 4] = [
    PAUSE_MIN,
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
];

/// The same for the archive's bases.
pub(super) const SHORT_PAUSES: [Duration; 4] = [PAUSE_MIN; 4];

/// One moment in all logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Everything that was acknowledged before this time is included.
    pub at: WallTime,
    /// The last index of each partition, then the catalog's.
    pub indexes: Vec<u64>,
}

pub(super) async fn find(
    router: &Router,
    partitions: u16,
    pauses: [Duration; 4],
) -> Result<Moment, RequestError> {
    for limit in pauses {
        if let Some(moment) = attempt(router, partitions, limit).await? {
            return Ok(moment);
        }
        tokio::time::sleep(limit).await;
    }
    Err(interrupted("the leaders could not all pause at the same time"))
}

/// `None` if some partition's index changed.
pub(super) async fn attempt(
    router: &Router,
    partitions: u16,
    limit: Duration,
) -> Result<Option<Moment>, RequestError> {
    let ask_all =
        |request: Cut| join_all((0..partitions).map(move |id| router.at_group(PartitionId(id), request)));
    let id = rand::random();
    let before = ask_all(Cut::Pause { id, limit }).await;
    let at = WallTime(router.replicas.clock.wall_us());
    let catalog = router.at_group(PartitionId::CATALOG, Cut::Catalog).await;
    let after = ask_all(Cut::Resume { id }).await;
    if before != after {
        return Ok(None);
    }
    let indexes = after.into_iter().chain([catalog]).collect::<Result<_, _>>()?;
    Ok(Some(Moment { at, indexes }))
}

/// Each variant responds with the group's commit index, confirmed by a quorum.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Cut {
    Pause { id: NonZeroU64, limit: Duration },
    Catalog,
    Resume { id: NonZeroU64 },
}

impl AtLeader for Cut {
    const WRITES: bool = false;
    type Answer = u64;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<u64, RequestError> {
        match self {
            Self::Pause { id, limit } => {
                let partition = replicas.own_partition(group)?;
                partition.pause(id, limit).await?;
                partition.read_index().await
            }
            Self::Catalog => {
                replicas.catalog.read_index().await?;
                Ok(replicas.catalog.applied_index.load(Ordering::Acquire))
            }
            Self::Resume { id } => {
                let partition = replicas.own_partition(group)?;
                let index = partition.read_index().await;
                partition.resume(id);
                index
            }
        }
    }
}
