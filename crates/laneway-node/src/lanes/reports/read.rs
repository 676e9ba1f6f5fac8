//! One message and its state in each consumer group.

use std::ops::Range;
use std::sync::Arc;

use laneway_core::ids::{LaneId, Offset, PartitionId};
use laneway_core::reply::DeadLetter;
use laneway_core::settings::QueueRow;
use laneway_core::time::{LeaseTime, Stamps, WallTime};
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};

use crate::api::{MessageGroup, MessageInfo, MessageStatus, QUEUE_MODE_GROUP, RequestError};
use crate::lanes::Lanes;
use crate::lanes::resolve::resolve;
use crate::lanes::stored::read_some;
use crate::routing::AtLeader;

impl Lanes {
    /// One message with its status and each group's state. `None` if the lane has no message with this
    /// transaction id.
    pub(crate) async fn message(
        &self,
        lane: LaneId,
        transaction_id: &str,
    ) -> Result<Option<MessageInfo>, RequestError> {
        let transaction_id = transaction_id.into();
        let find = FindMessage { lane, transaction_id };
        let mut found = self.router.at_slot(lane.slot(), find).await?;
        if let Some(info) = &mut found {
            self.keyring.open_one(&mut info.message)?;
        }
        Ok(found)
    }
}

/// Asks a partition's leader to find and describe one message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindMessage {
    lane: LaneId,
    transaction_id: Arc<str>,
}

impl AtLeader for FindMessage {
    const WRITES: bool = false;
    type Answer = Option<MessageInfo>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        let (lane, id) = (self.lane, self.transaction_id);
        let wanted = Arc::clone(&id);
        let dead = partition.look(move |running| {
            let mut rows = running.machine.dead_letters_of_lane(lane);
            rows.by_ref()
                .filter(crate::lanes::dead_letters::has_transaction_id(&wanted))
                .last()
                .cloned()
        });
        let dead = dead.await?;
        let offset = match &dead {
            Some(row) => Some(row.offset),
            None => {
                let any_group: Arc<str> = QUEUE_MODE_GROUP.into();
                let found = resolve(replicas, partition, lane, &any_group, None, &[id])
                    .await?
                    .candidates;
                found.into_iter().flatten().next_back()
            }
        };
        match offset {
            Some(offset) => Ok(describe(partition, lane, offset, offset.plus(1)).await?.pop()),
            None => Ok(None),
        }
    }
}

/// Describes the messages in `[from, to)` that are still retained.
pub(in crate::lanes) async fn describe(
    partition: &Arc<PartitionHandle>,
    lane: LaneId,
    from: Offset,
    to: Offset,
) -> Result<Vec<MessageInfo>, RequestError> {
    let messages = read_some(partition, lane, from, to).await?;
    let add_state = move |running: &Running| {
        let infos = messages.into_iter().filter_map(|message| {
            let state = message_state(running, lane, message.offset)?;
            Some(MessageInfo {
                message,
                queue: state.queue,
                lane,
                lane_name: state.lane_name,
                status: state.status,
                retries_used: state.retries_used,
                dead_letter: state.dead_letter,
                groups: state.groups,
            })
        });
        infos.collect()
    };
    partition.look(add_state).await
}

/// One message's state across the consumer groups.
struct MessageState {
    queue: QueueRow,
    lane_name: String,
    groups: Vec<MessageGroup>,
    dead_letter: Option<DeadLetter>,
    retries_used: u32,
    status: MessageStatus,
}

fn message_state(running: &Running, lane: LaneId, offset: Offset) -> Option<MessageState> {
    let view = running.machine.lane(lane)?;
    let queue = running.machine.queue(view.queue)?.clone();
    let now = running.now();
    let (mut groups, mut retries_used) = (Vec::new(), 0);
    for row in running.machine.groups_of(view.queue) {
        let name = row.name.as_str();
        let Some(group) = running.machine.group(lane, name) else {
            continue;
        };
        let live = group.lease.filter(|lease| now.lease < lease.deadline);
        if group.cursor == offset {
            retries_used = retries_used.max(group.retries_used);
        }
        groups.push(MessageGroup {
            name: name.to_owned(),
            cursor: group.cursor,
            consumed: offset < group.cursor,
            // A lease that an undecided transaction holds has no expiry time yet.
            lease_expires: live
                .filter(|lease| !lease.is_held())
                .map(|lease| as_wall(now, lease.deadline)),
        });
    }
    let dead_letter = running.machine.dead_letters_of_message(lane, offset).last();
    Some(MessageState {
        queue,
        lane_name: view.name.to_owned(),
        status: LaneProgress::of(running, lane).status(running, lane, offset),
        retries_used: dead_letter.map_or(retries_used, |row| row.retries_used),
        dead_letter: dead_letter.cloned(),
        groups,
    })
}

/// Converts a deadline in lease time to wall-clock time.
pub(in crate::lanes) fn as_wall(now: Stamps, deadline: LeaseTime) -> WallTime {
    WallTime(now.wall.0.saturating_add(deadline.0.saturating_sub(now.lease.0)))
}

/// The progress of all groups on one lane, from which the status of each of its messages follows.
pub(in crate::lanes) struct LaneProgress {
    /// The lowest cursor of the named groups, or queue mode's cursor if there are none. `None` if no group
    /// has state on the lane.
    settled: Option<Offset>,
    /// The batches under a live lease.
    pub(in crate::lanes) leased: Vec<Range<Offset>>,
    /// How many groups were examined, as a measure of the work done.
    pub(in crate::lanes) groups: usize,
}

impl LaneProgress {
    pub(in crate::lanes) fn of(running: &Running, lane: LaneId) -> Self {
        let now = running.now().lease;
        let (mut named, mut queue_mode): (Option<Offset>, Option<Offset>) = (None, None);
        let mut progress = Self {
            settled: None,
            leased: Vec::new(),
            groups: 0,
        };
        for (name, group) in running.machine.groups_on(lane) {
            let lowest = if name == QUEUE_MODE_GROUP {
                &mut queue_mode
            } else {
                &mut named
            };
            *lowest = Some(lowest.map_or(group.cursor, |lowest| lowest.min(group.cursor)));
            if let Some(lease) = group.lease.filter(|lease| now < lease.deadline) {
                progress.leased.push(group.cursor..lease.batch_end);
            }
            progress.groups += 1;
        }
        progress.settled = named.or(queue_mode);
        progress
    }

    /// The status of the message at `offset`. A dead letter counts as such even if every group has moved past
    /// it.
    pub(in crate::lanes) fn status(&self, running: &Running, lane: LaneId, offset: Offset) -> MessageStatus {
        let mut dead_letters = running.machine.dead_letters_of_message(lane, offset);
        if dead_letters.next().is_some() {
            MessageStatus::DeadLetter
        } else if self.settled.is_some_and(|settled| offset < settled) {
            MessageStatus::Completed
        } else if self.leased.iter().any(|leased| leased.contains(&offset)) {
            MessageStatus::Processing
        } else {
            MessageStatus::Pending
        }
    }
}
