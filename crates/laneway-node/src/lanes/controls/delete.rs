//! Deletes one message of a lane, for every consumer group.
//!
//! A lane is a log that loses messages only from its start, so the earlier messages that it still stores go
//! too.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::reply::Reply;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, PartitionHandle, Running};
use serde::{Deserialize, Serialize};

use super::Purged;
use crate::api::{QUEUE_MODE_GROUP, RequestError};
use crate::lanes::resolve::resolve;
use crate::routing::{AtLeader, refused};
use crate::stuck::{conflict, not_found};

/// Names the message by its offset, its transaction id, or both.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeleteThrough {
    pub(crate) queue: QueueId,
    pub(crate) lane: String,
    pub(crate) offset: Option<Offset>,
    pub(crate) transaction_id: Option<String>,
    pub(crate) with_earlier: bool,
    pub(crate) dry_run: bool,
}

impl AtLeader for DeleteThrough {
    const WRITES: bool = true;
    /// `pending` counts the earlier messages that some group has not settled.
    type Answer = Purged;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let partition = replicas.own_partition(group)?;
        let (queue, name) = (self.queue, self.lane.clone());
        let lane = partition.look_linear(move |running| running.machine.lane_id(queue, &name));
        let lane = lane.await?.ok_or_else(no_such_message)?;
        let offset = self.locate(replicas, partition, lane).await?;
        let purged = partition.look(move |running| count(running, lane, offset));
        let purged = purged.await?.ok_or_else(no_such_message)?;
        if self.dry_run {
            return Ok(purged);
        }
        if purged.messages > 1 && !self.with_earlier {
            return Err(conflict(&format!(
                "the lane stores {} earlier message(s), which would be deleted too: allow that with withEarlier (--with-earlier), or skip the message",
                purged.messages - 1
            )));
        }
        let purge = Command::Controls(ControlCommand::Purge(queue, vec![(lane, offset.plus(1))]));
        if let Reply::Refused(refusal) = partition.ask(Ask::Command(purge, Bytes::new()), 0).await?.answer {
            return Err(refused(refusal));
        }
        // A purge stops short of what an undecided transaction holds.
        match partition.look(move |running| count(running, lane, offset)).await {
            Ok(Some(_)) => Err(conflict(
                "a pending transaction holds the message: retry after a moment",
            )),
            _ => Ok(purged),
        }
    }
}

impl DeleteThrough {
    async fn locate(
        &self,
        replicas: &Replicas,
        partition: &Arc<PartitionHandle>,
        lane: LaneId,
    ) -> Result<Offset, RequestError> {
        let Some(id) = &self.transaction_id else {
            return self.offset.ok_or_else(no_such_message);
        };
        let (any_group, ids) = (Arc::from(QUEUE_MODE_GROUP), [Arc::from(id.as_str())]);
        let found = resolve(replicas, partition, lane, &any_group, None, &ids).await?;
        let mut offsets: Vec<_> = found.candidates.into_iter().flatten().collect();
        offsets.retain(|offset| self.offset.is_none_or(|wanted| wanted == *offset));
        match offsets[..] {
            [] => Err(no_such_message()),
            [offset] => Ok(offset),
            _ => Err(conflict(
                "several messages have this transaction id: give the offset",
            )),
        }
    }
}

/// What deleting up to and including `offset` would delete. `None` if the lane does not store that message.
fn count(running: &Running, lane: LaneId, offset: Offset) -> Option<Purged> {
    let view = running.machine.lane(lane)?;
    let slowest = running
        .machine
        .groups_on(lane)
        .map(|(_, group)| group.cursor)
        .min();
    let unsettled_from = slowest.unwrap_or_default().max(view.head);
    (view.head..view.tail).contains(&offset).then(|| Purged {
        messages: offset.0 + 1 - view.head.0,
        pending: offset.0.saturating_sub(unsettled_from.0),
    })
}

fn no_such_message() -> RequestError {
    not_found("the lane has no such message")
}
