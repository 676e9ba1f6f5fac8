//! Deletes all dead letters of a queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use laneway_core::ids::{DeadLetterId, PartitionId, QueueId};
use laneway_replica::Replicas;
use laneway_replica::partition::Running;
use laneway_replica::position::At;
use serde::{Deserialize, Serialize};

use super::delete_row;
use crate::api::RequestError;
use crate::lanes::Lanes;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Route, RouteError};

/// The most rows that one call to a leader deletes, so that the call does not time out.
const ROWS_PER_CALL: usize = 4_000;

/// Deletions that are proposed concurrently, so that they share log entries.
const ROWS_IN_FLIGHT: usize = 500;

impl Lanes {
    /// Deletes a queue's dead letters, or only those of `group`, and returns how many. `None` if the queue
    /// does not exist. Dead letters that are created meanwhile are kept.
    pub(crate) async fn purge_dead_letters(
        &self,
        queue: &str,
        group: Option<&str>,
    ) -> Result<Option<u64>, RequestError> {
        self.router.catalog_up_to_date().await?;
        let Some(row) = self.known_queue(queue) else {
            return Ok(None);
        };
        let purge = Purge {
            queue: row.id,
            group: group.map(Arc::from),
            up_to: None,
        };
        let rows = AtomicU64::new(0);
        let parts = self
            .router
            .on_each_partition(|route| self.purge_partition(route, purge.clone(), &rows));
        parts.await.into_iter().collect::<Result<(), _>>()?;
        Ok(Some(rows.into_inner()))
    }

    async fn purge_partition(
        &self,
        route: Route,
        mut purge: Purge,
        rows: &AtomicU64,
    ) -> Result<(), RouteError> {
        loop {
            let purged = self.router.at_route(route, purge.clone()).await?.noted();
            rows.fetch_add(purged.rows, Ordering::Relaxed);
            if purged.next_up_to.is_none() {
                return Ok(());
            }
            purge.up_to = purged.next_up_to;
        }
    }
}

/// Asks a partition to delete up to [`ROWS_PER_CALL`] dead letters of a queue, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Purge {
    queue: QueueId,
    group: Option<Arc<str>>,
    /// The newest dead letter to delete. `None` in the first call, which uses the newest that exists.
    up_to: Option<DeadLetterId>,
}

/// The result of one [`Purge`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Purged {
    rows: u64,
    /// The `up_to` for the next call, or `None` if nothing is left to delete.
    next_up_to: Option<DeadLetterId>,
}

impl AtLeader for Purge {
    const WRITES: bool = true;
    type Answer = At<Purged>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let _shared = partition.moving.read().await;
        let found = partition
            .look_linear_at(move |running| self.find(running))
            .await?;
        let (ids, next_up_to) = found.answer;
        let (mut position, mut rows) = (found.position, 0);
        for ids in ids.chunks(ROWS_IN_FLIGHT) {
            let deletions = try_join_all(ids.iter().map(|id| delete_row(partition, None, *id)));
            for deleted in deletions.await? {
                position = deleted.position;
                rows += u64::from(deleted.answer);
            }
        }
        let answer = Purged { rows, next_up_to };
        Ok(At { position, answer })
    }
}

impl Purge {
    /// The ids to delete in this call, and the `up_to` for the next one.
    fn find(&self, running: &Running) -> (Vec<DeadLetterId>, Option<DeadLetterId>) {
        let matching = || {
            let rows = running.machine.dead_letters(Some(self.queue));
            let of_group = rows.filter(|row| self.group.as_deref().is_none_or(|group| row.group == group));
            of_group.map(|row| row.id)
        };
        let newest = self.up_to.or_else(|| matching().next_back());
        let ids: Vec<DeadLetterId> = matching()
            .take_while(|id| Some(*id) <= newest)
            .take(ROWS_PER_CALL)
            .collect();
        let next_up_to = newest.filter(|newest| ids.len() == ROWS_PER_CALL && ids.last() != Some(newest));
        (ids, next_up_to)
    }
}
