//! Keeps `deliverAt` to the cluster clock while a partition's wall time differs from it.
//!
//! The machine orders scheduled messages by wall time, which is right for a delay. A message that was sent
//! for a time of day also has that time in its header, and the leader reschedules it if wall time would
//! release it early or late. See `docs/internals/time.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, Due, Requeue, RequeueTo};
use laneway_core::messages::jobs::{JobView, JobWait};
use laneway_core::messages::{MessageCommand, Operation, Position};
use laneway_raft::FeatureLevel;
use laneway_replica::Replicas;
use laneway_replica::clock::ClockOffset;
use laneway_replica::partition::PartitionHandle;
use parking_lot::Mutex;

use super::held_back::ROUND_MESSAGES_MAX;
use crate::api::RequestError;
use crate::messages::WallTime;
use crate::messages::leader::Leader;
use crate::messages::payloads::{MOVE_BYTES_MAX, Stored, requeue_for};
use crate::routing::features::feature_level;

/// A postponed message is checked again after this long, because the clock may be corrected once more.
const POSTPONE_SECONDS_MAX: u64 = 300;

/// Postponed times are rounded up to a multiple of this, so that messages for one time stay together.
const STEP_US: u64 = 100_000;

/// How far each of the two searches for overdue messages stays behind the clock. The second finds a message
/// whose send was committed after the first had passed its time.
const SEARCH_LAGS_US: [u64; 2] = [0, 30_000_000];

const SEARCH_PAUSE: Duration = Duration::from_millis(100);

/// The due time and position up to which a search has read a queue's scheduled messages.
type Cursor = Option<(WallTime, Position)>;

type Cursors = BTreeMap<QueueId, [Cursor; SEARCH_LAGS_US.len()]>;

pub(in crate::messages) type ByPartition = Mutex<BTreeMap<PartitionId, Cursors>>;

/// The time that a scheduled message's header should hold.
pub(in crate::messages) fn to_store(replicas: &Replicas, due: Due) -> Option<WallTime> {
    match due {
        Due::At(time) if feature_level(replicas) >= FeatureLevel::RELEASE_0_10 => Some(time),
        Due::At(_) | Due::AfterSeconds(_) => None,
    }
}

/// A copy of a message that is to be delivered when the clock shows `time`.
pub(super) fn reschedule(
    from: Position,
    stored: Stored,
    time: WallTime,
    offset: ClockOffset,
    blob: &mut Vec<u8>,
) -> Requeue {
    let due = if offset.is_future(time) && !offset.is_negligible() {
        let predicted = WallTime((offset.to_wall(time).0 + 1).next_multiple_of(STEP_US));
        let recheck = offset.wall.plus_seconds(POSTPONE_SECONDS_MAX);
        // While wall time is behind, the search finds the message at `time`.
        time.max(predicted.min(recheck))
    } else if offset.is_behind() {
        offset.wall
    } else {
        time
    };
    requeue_for(from, stored, RequeueTo::Later(Due::At(due)), Some(time), blob)
}

/// How the wall time of a partition that this node leads differs from the clock.
pub(crate) async fn clock_offset(
    replicas: &Replicas,
    partition: &PartitionHandle,
) -> Result<ClockOffset, RequestError> {
    let clock = Arc::clone(&replicas.clock);
    partition
        .look(move |running| clock.offset_of(running.now().wall))
        .await
}

impl Leader<'_> {
    pub(crate) async fn clock_offset(&self) -> Result<ClockOffset, RequestError> {
        clock_offset(self.replicas, self.partition).await
    }

    /// While wall time is behind, makes the messages due whose `deliverAt` the clock has reached. Returns the
    /// pause before the next search, if one is needed.
    pub(super) async fn advance_overdue(&self, all: &ByPartition) -> Result<Option<Duration>, RequestError> {
        let mut known = all.lock().remove(&self.partition.id).unwrap_or_default();
        let offset = self.clock_offset().await?;
        if !offset.is_behind() {
            return Ok(None);
        }
        let queues = self.query(move |tables, _| Vec::from_iter(tables.queues_due(offset.clock)));
        let (mut cursors, mut pause) = (Cursors::new(), SEARCH_PAUSE);
        for queue in queues.await? {
            let mut searches = known.remove(&queue).unwrap_or_default();
            for (cursor, lag_us) in searches.iter_mut().zip(SEARCH_LAGS_US) {
                let until = WallTime(offset.clock.0.saturating_sub(lag_us));
                if self.search_overdue(queue, cursor, until, offset).await? {
                    pause = Duration::ZERO;
                }
            }
            cursors.insert(queue, searches);
        }
        all.lock().insert(self.partition.id, cursors);
        Ok(Some(pause))
    }

    /// Advances one batch, and returns whether more may follow.
    async fn search_overdue(
        &self,
        queue: QueueId,
        cursor: &mut Cursor,
        until: WallTime,
        offset: ClockOffset,
    ) -> Result<bool, RequestError> {
        // A cursor beyond the clock means that the clock was set back.
        let after = cursor.filter(|(time, _)| *time <= offset.clock);
        // Those up to the wall time are due already.
        let after = after.max(Some((offset.wall, Position::MIN)));
        let due =
            self.query(move |tables, _| tables.messages_due_after(queue, after, until, ROUND_MESSAGES_MAX));
        let due = due.await?;
        *cursor = after;
        if due.is_empty() {
            return Ok(false);
        }
        let positions = due.iter().map(|(_, at)| *at).collect();
        let stored = self.read(positions, MOVE_BYTES_MAX).await?;
        let has_more = stored.len() < due.len() || due.len() == ROUND_MESSAGES_MAX;
        let (mut copies, mut blob) = (Vec::new(), Vec::new());
        for ((due, from), stored) in due.into_iter().zip(stored) {
            *cursor = Some((due, from));
            if let Some(stored) = stored
                && let Some(time) = stored.header().deliver_at
                && !offset.is_future(time)
            {
                copies.push(reschedule(from, stored, time, offset, &mut blob));
            }
        }
        if !copies.is_empty() {
            self.replicas.check_disk_reserve(blob.len())?;
            let command = MessageCommand::on(queue, Operation::Control(ControlOp::Requeue(copies)));
            self.propose(command, blob.into()).await?;
        }
        Ok(has_more)
    }

    /// What the clock will show when the message at `position` is delivered, which is `due` in wall time.
    pub(crate) async fn due_by_clock(
        &self,
        position: Position,
        due: WallTime,
        offset: ClockOffset,
    ) -> Result<WallTime, RequestError> {
        if offset.is_negligible() {
            return Ok(due);
        }
        let stored = self.read(vec![position], u64::MAX).await?.pop().flatten();
        let deliver_at = stored.and_then(|stored| stored.header().deliver_at);
        Ok(deliver_at.unwrap_or_else(|| offset.to_clock(due)))
    }

    /// Converts the times for which these jobs wait to the clock.
    pub(crate) async fn show_waits_by_clock(&self, jobs: Vec<&mut JobView>) -> Result<(), RequestError> {
        let mut known = None;
        for job in jobs {
            if let Some(JobWait::Time(due) | JobWait::Sleep(due) | JobWait::Retry(due)) = &mut job.wait
                && let Some(position) = job.record.position
            {
                let offset = match known {
                    Some(offset) => offset,
                    None => *known.insert(self.clock_offset().await?),
                };
                *due = Box::pin(self.due_by_clock(position, *due, offset)).await?;
                if let Some(details) = job.record.details.as_mut().filter(|_| !offset.is_negligible()) {
                    details
                        .spec
                        .waits
                        .map_deadlines(|deadline| offset.to_clock(deadline));
                }
            }
        }
        Ok(())
    }
}
