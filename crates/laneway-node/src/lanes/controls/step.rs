//! One batch of a bulk task, on a partition's leader. Each dead letter is one atomic command, so a retry is harmless.

use std::sync::Arc;

use futures_util::future::try_join_all;
use laneway_core::ids::{DeadLetterId, PartitionId};
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};

use super::selection::Selection;
use super::{Action, Lanes};
use crate::api::{DeadLetterRef, ErrorClass, RequestError};
use crate::lanes::dead_letters::{Named, delete_row, has_replayed, named, prepare_replay};
use crate::routing::AtLeader;

/// A batch ends with the payload that passes this size.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(super) selection: Arc<Selection>,
    pub(super) action: Action,
    pub(super) first: DeadLetterId,
    pub(super) rows_max: usize,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stepped {
    pub(super) processed: u64,
    pub(super) next: Option<DeadLetterId>,
    /// Why a dead letter was left in place.
    pub(super) skipped: Option<String>,
}

impl AtLeader<Lanes> for Step {
    const WRITES: bool = true;
    type Answer = Stepped;

    async fn run(self, lanes: &Lanes, group: PartitionId) -> Result<Stepped, RequestError> {
        let (partition, action) = (lanes.replicas.own_partition(group)?, self.action);
        let find = move |running: &Running| {
            let mut rows = Vec::new();
            let next = self.selection.scan(running, self.first, self.rows_max, |row| {
                rows.extend(named(running, row))
            });
            (rows, next)
        };
        let (rows, next) = partition.look_linear(find).await?;
        let mut stepped = Stepped {
            next,
            ..Stepped::default()
        };
        match action {
            Action::Replay => stepped.replay(lanes, partition, &rows).await?,
            Action::Discard => {
                let _shared = partition.moving.read().await;
                let deleted =
                    try_join_all(rows.iter().map(|named| delete_row(partition, None, named.row.id)));
                stepped.processed = deleted.await?.len() as u64;
            }
        }
        Ok(stepped)
    }
}

impl Stepped {
    async fn replay(
        &mut self,
        lanes: &Lanes,
        partition: &Arc<PartitionHandle>,
        rows: &[Named],
    ) -> Result<(), RequestError> {
        lanes.replicas.check_disk()?;
        let shared = partition.moving.read().await;
        let (mut replays, mut interrupted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for named in rows {
            if bytes >= BATCH_BYTES {
                self.next = Some(named.row.id);
                break;
            }
            if has_replayed(partition, named).await? {
                interrupted.push(named.row.id);
            } else if let Some(prepared) = self.or_skip(prepare_replay(lanes, partition, named).await)? {
                bytes += prepared.frame.len();
                replays.push(prepared.commit(lanes, partition, None));
            }
        }
        // They are proposed in order, and share log entries.
        self.processed = try_join_all(replays)
            .await?
            .iter()
            .filter(|replayed| replayed.answer.is_some())
            .count() as u64;
        drop(shared);
        // An edited replay of these stopped halfway. A single replay knows how to finish it.
        for id in interrupted {
            let replayed = self.or_skip(Box::pin(lanes.replay(None, DeadLetterRef::Row(id))).await)?;
            self.processed += u64::from(replayed.is_some());
        }
        Ok(())
    }

    /// An error that a retry cannot fix must not hold up the other dead letters.
    fn or_skip<T>(&mut self, result: Result<Option<T>, RequestError>) -> Result<Option<T>, RequestError> {
        match result {
            Err(error)
                if matches!(
                    error.class,
                    ErrorClass::Conflict | ErrorClass::Internal | ErrorClass::Invalid | ErrorClass::TooLarge
                ) =>
            {
                self.skipped = Some(error.message);
                Ok(None)
            }
            result => result,
        }
    }
}
