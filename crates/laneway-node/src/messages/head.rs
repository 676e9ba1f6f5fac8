//! The head of a FIFO group, or a single message: describing it, reading it, and acting on it.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use laneway_core::ids::{Offset, PartitionId, QueueId};
use laneway_core::messages::{
    DeliveryState, LaneName, MessageCommand, MessageReply, Operation, Position, Rejection, Settle,
};
use laneway_core::parking::{Intervened, MessageAction};
use laneway_core::partition::{MessageTables, MessageView};
use laneway_core::time::{LeaseTime, Stamps};
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::Stored;
use super::{BATCH_MESSAGES_MAX, DeadLetterInfo, Messages, Queue, SettleAction, WallTime};
use crate::api::RequestError;
use crate::routing::{AtLeader, unexpected};
use crate::stuck::{
    Head, HeadAction, HeadMessage, HeadState, REASON_OPERATOR, SHOWN_BYTES_MAX, conflict, is_done, not_found,
};

/// Whether the message has failed, or came back unsettled.
pub(crate) fn is_stuck(message: MessageView<'_>) -> bool {
    message.receive_count() > u32::from(matches!(message.state(), DeliveryState::InFlight(_)))
}

/// Describes an unsettled message of a live lane.
pub(crate) fn describe(tables: &MessageTables, now: Stamps, message: MessageView<'_>) -> Option<Head> {
    let Position { lane, offset } = message.position;
    let row = tables.live_lane(lane)?;
    let queue = tables.queue(row.queue)?;
    let parking = tables.parking(lane);
    let parked = parking
        .and_then(|parking| parking.parked.as_ref())
        .filter(|parked| parked.offset == offset);
    let wall = |time: LeaseTime| Some(WallTime(now.wall.0 + time.0.saturating_sub(now.lease.0)));
    let (state, available, lease_expires) = match message.state() {
        _ if parked.is_some() => (HeadState::Parked, None, None),
        DeliveryState::Held | DeliveryState::PREPARED => (HeadState::Leased, None, None),
        DeliveryState::InFlight(deadline) => (HeadState::Leased, None, wall(deadline)),
        DeliveryState::Exhausted => (HeadState::Exhausted, None, None),
        _ if message.due().is_some() => (
            HeadState::Delayed,
            tables
                .controls_at(message.position)
                .map(|job| job.due)
                .or_else(|| message.due()),
            None,
        ),
        DeliveryState::Delayed(until) if is_stuck(message) => (HeadState::Backoff, wall(until), None),
        DeliveryState::Delayed(until) => (HeadState::Delayed, wall(until), None),
        _ if queue.settings.paused => (HeadState::Paused, None, None),
        _ => (HeadState::Ready, None, None),
    };
    let (mut first, mut backlog) = (offset, 1);
    let is_in_group = queue.is_fifo() && !row.name.is_scheduled();
    if is_in_group {
        let start = Position::start_of(lane);
        first = tables.messages_from(start).next()?.position.offset;
        backlog = tables.group_backlog(lane);
    }
    let error = parked
        .map(|parked| parked.error.as_str())
        .or_else(|| message.last_error());
    Some(Head {
        queue: row.queue,
        lane,
        name: is_in_group.then(|| row.name.group.clone()),
        group: None,
        state,
        offset,
        first,
        newest: offset,
        backlog,
        attempts: message.receive_count(),
        error: error.map(str::to_owned),
        failed: parked.map(|parked| parked.at),
        failed_later: None,
        available,
        lease: lease_expires.map(|_| message.receipt().nonce.into()),
        lease_expires,
        corrected: parking
            .and_then(|parking| parking.correction.as_ref())
            .is_some_and(|correction| correction.offset == offset),
        message: None,
    })
}

fn position(head: &Head) -> Position {
    Position {
        lane: head.lane,
        offset: head.offset,
    }
}

impl Messages {
    /// The head of a FIFO group, or its message at `offset`. Dead letters that moved into the queue are in
    /// other lanes.
    pub(crate) async fn find_in_group(
        &self,
        queue: &Queue,
        group: &str,
        offset: Option<Offset>,
    ) -> Result<Option<Head>, RequestError> {
        let slot = queue.group_slot(group);
        let name = LaneName {
            slot,
            source: None,
            group: group.to_owned(),
        };
        let find = FindHead(queue.queue_id(), Place::Group(name, offset));
        self.router.at_slot(slot, find).await
    }

    pub(crate) async fn find_at(&self, queue: QueueId, at: Position) -> Result<Option<Head>, RequestError> {
        let find = FindHead(queue, Place::Position(at));
        self.router.at_slot(at.lane.slot(), find).await
    }

    pub(crate) async fn read_head(&self, head: &mut Head, with_payload: bool) -> Result<(), RequestError> {
        let read = ReadHead {
            position: position(head),
            with_payload,
        };
        head.message = self.router.at_slot(head.lane.slot(), read).await?;
        if let Some(body) = head.message.as_mut().and_then(|message| message.payload.as_mut()) {
            self.keyring.show_body(body);
        }
        Ok(())
    }

    /// Returns whether anything changed. `Skip` deletes the message.
    pub(crate) async fn act_on_head(
        &self,
        head: &Head,
        mut action: HeadAction,
    ) -> Result<bool, RequestError> {
        if let HeadAction::Resume(Some(body)) = &mut action
            && let Some(queue) = self.catalog(|catalog| catalog.queue(head.queue).cloned())
            && let Some(sealed) = self.keyring.seal_body(&queue.name, body, queue.is_encrypted())?
        {
            *body = sealed.into();
        }
        let act = ActOnHead {
            queue: head.queue,
            position: position(head),
            lease: head.lease,
            action,
        };
        is_done(self.router.at_slot(head.lane.slot(), act).await?)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindHead(QueueId, Place);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Place {
    Group(LaneName, Option<Offset>),
    Position(Position),
}

impl AtLeader for FindHead {
    const WRITES: bool = false;
    type Answer = Option<Head>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Option<Head>, RequestError> {
        let (leader, Self(queue, place)) = (Leader::new(replicas, replicas.own_partition(group)?)?, self);
        leader.sync().await?;
        let found = leader.query(move |tables, now| {
            let message = match place {
                Place::Position(position) => tables.message_at(queue, position),
                Place::Group(name, offset) => {
                    let lane = tables.lane_named(queue, &name)?;
                    match offset {
                        Some(offset) => tables.message_at(queue, Position { lane, offset }),
                        None => tables.messages_from(Position::start_of(lane)).next(),
                    }
                }
            };
            describe(tables, now, message?)
        });
        found.await
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadHead {
    position: Position,
    with_payload: bool,
}

impl AtLeader for ReadHead {
    const WRITES: bool = false;
    type Answer = Option<HeadMessage>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let stored = leader.read_corrected(vec![self.position], u64::MAX).await?;
        Ok(stored.into_iter().flatten().next().map(|stored| {
            let message = stored.into_message(0);
            HeadMessage {
                id: message.id.to_string(),
                sent: message.sent,
                payload: Some(message.body).filter(|body| self.with_payload && body.len() <= SHOWN_BYTES_MAX),
            }
        }))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ActOnHead {
    queue: QueueId,
    position: Position,
    /// The delivery that a release ends.
    lease: Option<u128>,
    action: HeadAction,
}

impl AtLeader for ActOnHead {
    const WRITES: bool = true;
    type Answer = Intervened;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Intervened, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        // Searches rely on dead letters being appended in the order of their failure times.
        let _one_mover = match self.action {
            HeadAction::DeadLetter => Some(leader.partition.dead_lettering.lock().await),
            _ => None,
        };
        let mut blob = Vec::new();
        let action = match self.action.clone() {
            HeadAction::Retry => MessageAction::Retry,
            HeadAction::Skip => MessageAction::Delete,
            HeadAction::Resume(body) => MessageAction::Resume(body),
            HeadAction::Release => return self.release(&leader).await,
            HeadAction::DeadLetter => match Box::pin(self.copy(&leader, &mut blob)).await? {
                Some(action) => action,
                None => return Ok(Intervened::HeadMoved),
            },
        };
        let command = MessageCommand::on(self.queue, Operation::Intervene(vec![(self.position, action)]));
        match leader.propose(command, Bytes::from(blob)).await? {
            MessageReply::Intervened(results) if results.len() == 1 => Ok(results[0]),
            other => Err(rejected(&other)),
        }
    }
}

impl ActOnHead {
    /// In a FIFO group the rest of the batch goes back too, or it would be processed before the head.
    async fn release(&self, leader: &Leader<'_>) -> Result<Intervened, RequestError> {
        let (queue, position, lease) = (self.queue, self.position, self.lease);
        let receipts = leader.query(move |tables, _| {
            tables
                .message_at(queue, position)
                .filter(|message| lease == Some(message.receipt().nonce.into()))?;
            let batch = if tables.queue(queue)?.is_fifo() {
                BATCH_MESSAGES_MAX as usize
            } else {
                1
            };
            let batch = tables.messages_from(position).take(batch);
            let in_flight = batch.filter(|message| matches!(message.state(), DeliveryState::InFlight(_)));
            Some(
                in_flight
                    .map(|message| (message.receipt(), SettleAction::Release))
                    .collect(),
            )
        });
        let settle = Settle {
            receipts: receipts.await?.unwrap_or_default(),
            lenient: false,
        };
        match leader.run(queue, Operation::Settle(settle)).await? {
            MessageReply::Settled { results, .. } if results.iter().any(Result::is_ok) => {
                Ok(Intervened::Done)
            }
            MessageReply::Settled { .. } => Ok(Intervened::Unneeded),
            other => Err(rejected(&other)),
        }
    }

    /// Writes the dead letter to `blob`. `None` if the message is gone.
    async fn copy(
        &self,
        leader: &Leader<'_>,
        blob: &mut Vec<u8>,
    ) -> Result<Option<MessageAction>, RequestError> {
        leader.replicas.check_disk()?;
        let (queue, position) = (self.queue, self.position);
        let found = leader.query(move |tables, now| {
            let (source, message) = (tables.queue(queue)?, tables.message_at(queue, position)?);
            let error = describe(tables, now, message)?.error;
            let info = DeadLetterInfo {
                source: source.id,
                source_name: source.name.clone(),
                at: now.wall,
                reason: error.unwrap_or_else(|| REASON_OPERATOR.to_owned()),
                receive_count: message.receive_count(),
            };
            Some((tables.dead_letter_target(queue), info))
        });
        let Some((target, info)) = found.await? else {
            return Ok(None);
        };
        let target = target.ok_or_else(no_dead_letter_queue)?;
        let stored = leader
            .read_dying(queue, vec![position], u64::MAX)
            .await?
            .pop()
            .flatten();
        Ok(stored.map(|mut stored| {
            stored.keep_times(None);
            (stored.envelope.retained_since, stored.envelope.dead_letter) = (None, Some(info));
            let block = stored.copy_to(blob);
            MessageAction::DeadLetter { target, block }
        }))
    }
}

fn no_dead_letter_queue() -> RequestError {
    conflict("the queue has no dead-letter queue with room: give it a redrive policy, or skip the message")
}

pub(super) fn rejected(reply: &MessageReply) -> RequestError {
    match reply {
        MessageReply::Rejected(Rejection::QueueGone) => not_found("the queue was deleted"),
        MessageReply::Rejected(Rejection::Outdated) => no_dead_letter_queue(),
        other => unexpected(other),
    }
}

impl Leader<'_> {
    /// Like [`Self::read`], with an operator's corrected bodies in place of the stored ones.
    pub(super) async fn read_corrected(
        &self,
        positions: Vec<Position>,
        bytes_max: u64,
    ) -> Result<Vec<Option<Stored>>, RequestError> {
        if !self.partition.has_corrections.load(Ordering::Acquire) {
            return self.read(positions, bytes_max).await;
        }
        let wanted = positions.clone();
        let bodies = self.query(move |tables, _| {
            let body_at = |Position { lane, offset }| {
                let correction = tables.parking(lane)?.correction.as_ref()?;
                (correction.offset == offset).then(|| correction.payload.clone())
            };
            wanted.into_iter().map(body_at).collect::<Vec<_>>()
        });
        let bodies = bodies.await?;
        let mut messages = Box::pin(self.read(positions, bytes_max)).await?;
        for (message, body) in messages.iter_mut().zip(bodies) {
            if let (Some(message), Some(body)) = (message, body) {
                message.body = body;
            }
        }
        Ok(messages)
    }
}
