//! Finds where each lane of a queue stood at a point in time, for a seek or a new consumer group.

use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{LaneId, Offset, QueueId};
use laneway_core::lane_offsets::LaneOffsets;
use laneway_core::partition::{LaneScan, LaneView, Visit};
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_storage::payload::{PayloadError, PayloadStore};
use tokio::time::Instant;

use super::{RETRY_PAUSE, Unreadable, internal};
use crate::error::RequestError;
use crate::partition::{LaneVisitor, PartitionHandle, Running};

/// How long a new group waits for a damaged index to be rebuilt. Other catalog changes wait behind it.
const REBUILD_WAIT: Duration = Duration::from_secs(20);

/// The first offset pushed at or after `at`, in each lane of a queue or `only` one. 0 may be omitted.
pub async fn starts_at(
    partition: &Arc<PartitionHandle>,
    queue: QueueId,
    only: Option<LaneId>,
    at: WallTime,
    unreadable: Unreadable,
) -> Result<LaneOffsets, RequestError> {
    partition.read_index().await?;
    let mut scan = LaneScan::starting_at(queue, only.unwrap_or(LaneId(0)));
    let mut tails = Tails {
        only,
        at,
        ..Tails::default()
    };
    let mut starts = LaneOffsets::default();
    let mut waiting_since: Option<Instant> = None;
    while !scan.is_done() {
        tails = partition.scan_step(&mut scan, tails).await?.answer;
        while !tails.lanes.is_empty() {
            let stores = partition.stores()?;
            let vfs = Arc::clone(&stores.vfs);
            let may_wait = waiting_since.is_none_or(|since| since.elapsed() < REBUILD_WAIT);
            let resolve = move || tails.resolve(&stores.payloads, unreadable, may_wait);
            tails = scan_blocking(&*vfs, resolve)
                .await
                .map_err(internal)?
                .map_err(internal)?;
            if !tails.lanes.is_empty() {
                waiting_since.get_or_insert_with(Instant::now);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        starts.append(std::mem::take(&mut tails.starts));
        // This task and the actor wake each other, which would delay the worker's sockets and timers.
        tokio::task::yield_now().await;
    }
    Ok(starts)
}

/// Collects the tails of the lanes in one step of a scan, or of `only` one.
#[derive(Default)]
struct Tails {
    only: Option<LaneId>,
    at: WallTime,
    /// The lanes whose start must be looked up in the payload store, with their tails.
    lanes: Vec<(LaneId, Offset)>,
    /// The starts that are known.
    starts: Vec<(LaneId, Offset)>,
}

impl Tails {
    /// Looks up the starts of `lanes`. With `may_wait`, it stops at one whose index must be rebuilt first.
    fn resolve(
        mut self,
        payloads: &PayloadStore,
        unreadable: Unreadable,
        may_wait: bool,
    ) -> Result<Self, PayloadError> {
        while let Some(&(lane, tail)) = self.lanes.last() {
            match payloads.offset_at(lane, self.at, tail) {
                Ok(Offset(0)) => {}
                Ok(start) => self.starts.push((lane, start)),
                Err(error) if unreadable == Unreadable::Refuse => return Err(error),
                Err(PayloadError::Rows(_) | PayloadError::RowsMissing { .. }) if may_wait => return Ok(self),
                Err(error) => {
                    tracing::error!(%lane, %error, "a consumer group begins with the oldest message of a lane");
                }
            }
            self.lanes.pop();
        }
        self.starts.sort_unstable();
        Ok(self)
    }
}

impl LaneVisitor for Tails {
    fn visit(&mut self, _: &Running, lane: LaneId, view: LaneView<'_>) -> Visit {
        if self.only.is_some_and(|only| only != lane) {
            return Visit::Stop;
        }
        if view.newest < self.at {
            self.starts.push((lane, view.tail));
        } else if self.at > WallTime(0) && view.head.plus(1) < view.tail {
            self.lanes.push((lane, view.tail));
        } else if view.head > Offset(0) {
            self.starts.push((lane, view.head));
        }
        Visit::Next
    }
}
