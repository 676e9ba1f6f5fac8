//! Finds the commit index that each group had at one moment.
//!
//! Every partition's index is read twice, and the catalog's in between. If no partition's index changed, all held at the time of
//! the catalog's read. Pausing the leaders only makes that likely: correctness depends on no clock and on no leader staying.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::interrupted;
use crate::api::RequestError;
use crate::routing::join::join_all;
use crate::routing::{AtLeader, Router};

/// How long each attempt may pause writes. All are below the default `leader_wait_ms`, so that no request fails.
const PAUSE_LIMITS_MS: [u64; 4] = [250, 500, 1000, 2000];

/// Returns the indexes of the partitions, then the catalog's.
pub(super) async fn find(router: &Router, partitions: u16) -> Result<Vec<u64>, RequestError> {
    let ask_all =
        |request: Cut| join_all((0..partitions).map(move |id| router.at_group(PartitionId(id), request)));
    for limit in PAUSE_LIMITS_MS.map(Duration::from_millis) {
        let id = rand::random();
        let before = ask_all(Cut::Pause { id, limit }).await;
        let catalog = router.at_group(PartitionId::CATALOG, Cut::Catalog).await;
        let after = ask_all(Cut::Resume { id }).await;
        if before == after {
            return after.into_iter().chain([catalog]).collect();
        }
        tokio::time::sleep(limit).await;
    }
    Err(interrupted("the leaders could not all pause at the same time"))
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
