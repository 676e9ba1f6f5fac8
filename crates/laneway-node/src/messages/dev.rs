//! What `laneway dev` does to message queues: ending a lease, and moving the waits that count in lease time,
//! which its clock's offset does not reach.

use std::sync::Arc;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, Due, RequeueTo};
use laneway_core::messages::{DeliveryState, MessageCommand, MessageReply, Operation, Position, Settle};
use laneway_core::partition::MessageTables;
use laneway_core::time::Stamps;
use laneway_replica::Replicas;
use serde::{Deserialize, Serialize};

use super::leader::Leader;
use super::payloads::{MOVE_BYTES_MAX, requeue};
use super::{
    BATCH_MESSAGES_MAX, Error, ErrorCode, MessageId, Messages, Queue, QueueRef, Receipt, SettleAction,
    SettleError, SettleRequest, WallTime,
};
use crate::api::RequestError;
use crate::routing::AtLeader;

/// For each queue, messages and the wall times at which their waits end.
pub(crate) type Waits = Vec<(Arc<Queue>, Vec<(Receipt, WallTime)>)>;

impl Messages {
    pub(crate) async fn id_of(&self, receipt: Receipt) -> Option<MessageId> {
        let position = receipt.position;
        self.router
            .at_slot(position.lane.slot(), ReadId(position))
            .await
            .ok()?
    }

    /// Releases a message, and returns whether its ack will now fail.
    pub(crate) async fn end_lease(&self, queue: &QueueRef, receipt: Receipt, is_lenient: bool) -> bool {
        let Ok(queue) = self.resolve(queue).await else {
            return false;
        };
        let end = EndLease {
            queue: queue.queue_id(),
            receipt,
            is_lenient,
        };
        self.router.at_slot(receipt.position.lane.slot(), end).await == Ok(true)
    }

    /// Turns short delays into scheduled messages, which follow the wall clock, and returns the backoffs.
    pub(crate) async fn prepare_advance(&self) -> Result<Waits, RequestError> {
        Ok(self.router.ask_all(PrepareAdvance).await?.concat())
    }

    /// Makes each backoff end at its wall time. A lenient nack of a delivery that has ended sets only the
    /// delay, and one of a message that was received again since does nothing.
    pub(crate) async fn shorten_backoffs(&self, backoffs: &Waits) -> Result<(), Error> {
        for (queue, backoffs) in backoffs {
            for batch in backoffs.chunks(BATCH_MESSAGES_MAX as usize) {
                let now = self.now();
                let nack = |(receipt, due): &(Receipt, WallTime)| {
                    let delay_seconds = u32::try_from(due.0.saturating_sub(now.0).div_ceil(1_000_000)).ok();
                    (
                        receipt.to_string(),
                        SettleAction::Nack {
                            delay_seconds,
                            error: None,
                        },
                    )
                };
                let request = SettleRequest {
                    receipts: batch.iter().map(nack).collect(),
                    lenient: true,
                    extras: Vec::new(),
                };
                let results = match self.settle(&QueueRef::from(&**queue), request, None).await {
                    Err(error) if error.code == ErrorCode::QueueNotFound => break,
                    results => results?,
                };
                for result in results {
                    if let Err(SettleError::Failed(error)) = result {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadId(Position);

impl AtLeader for ReadId {
    const WRITES: bool = false;
    type Answer = Option<MessageId>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let exists = leader.query(move |tables, _| {
            let lane = tables.live_lane(self.0.lane);
            lane.is_some_and(|lane| tables.message_at(lane.queue, self.0).is_some())
        });
        if !exists.await? {
            return Ok(None);
        }
        let stored = leader.read(vec![self.0], u64::MAX).await?.pop().flatten();
        Ok(stored.map(|stored| stored.id()))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EndLease {
    queue: QueueId,
    receipt: Receipt,
    is_lenient: bool,
}

impl EndLease {
    /// In a FIFO group the later messages in flight return too, which keeps their order.
    fn releases(self, tables: &MessageTables) -> Option<Vec<(Receipt, SettleAction)>> {
        let is_fifo = tables.queue(self.queue)?.is_fifo();
        let first = tables.message_at(self.queue, self.receipt.position)?;
        // A lenient ack would still delete a message that had an earlier attempt.
        if first.receipt() != self.receipt || self.is_lenient && !is_fifo && first.receive_count() > 1 {
            return None;
        }
        let leased = tables
            .messages_from(first.position)
            .take(if is_fifo { BATCH_MESSAGES_MAX as usize } else { 1 })
            .take_while(|message| matches!(message.state(), DeliveryState::InFlight(_)))
            .take_while(|message| message.state() != DeliveryState::PREPARED);
        Some(
            leased
                .map(|message| (message.receipt(), SettleAction::Release))
                .collect(),
        )
    }
}

impl AtLeader for EndLease {
    const WRITES: bool = true;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let receipts = leader.query(move |tables, _| self.releases(tables)).await?;
        let Some(receipts) = receipts.filter(|receipts| !receipts.is_empty()) else {
            return Ok(false);
        };
        let release = Operation::Settle(Settle {
            receipts,
            lenient: false,
        });
        let reply = leader.run(self.queue, release).await?;
        Ok(matches!(reply, MessageReply::Settled { results, .. } if results.first() == Some(&Ok(()))))
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PrepareAdvance;

impl AtLeader for PrepareAdvance {
    // It may be repeated, because it changes no due time.
    const WRITES: bool = false;
    type Answer = Waits;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Waits, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        for (queue, delays) in leader.query(|tables, now| waits(tables, now, false)).await? {
            // Moving a message of a FIFO queue would let a later one overtake it.
            let mut delays = if queue.is_fifo() { &[][..] } else { &delays[..] };
            while !delays.is_empty() {
                let batch = delays.iter().take(BATCH_MESSAGES_MAX as usize);
                let positions = batch.map(|(receipt, _)| receipt.position).collect();
                let stored = leader.read(positions, MOVE_BYTES_MAX).await?;
                let (batch, mut copies, mut blob);
                ((batch, delays), copies, blob) = (delays.split_at(stored.len()), Vec::new(), Vec::new());
                for ((receipt, due), stored) in batch.iter().zip(stored) {
                    let to = RequeueTo::Later(Due::At(*due));
                    copies.extend(stored.map(|stored| requeue(receipt.position, stored, to, &mut blob)));
                }
                let operation = Operation::Control(ControlOp::Requeue(copies));
                leader
                    .propose(MessageCommand::on(queue.queue_id(), operation), blob.into())
                    .await?;
            }
        }
        leader.query(|tables, now| waits(tables, now, true)).await
    }
}

/// The backoffs, or else the delays of messages that were never received.
fn waits(tables: &MessageTables, now: Stamps, is_backoff: bool) -> Waits {
    let of_queue = |queue: &Arc<Queue>| {
        let messages = tables.queue_messages_from(queue.queue_id(), Position::MIN);
        let waits = messages.filter_map(|message| match message.state() {
            DeliveryState::Delayed(until)
                if message.record?.due().is_none() && (message.receive_count() > 0) == is_backoff =>
            {
                let due = WallTime(now.wall.0 + until.0.saturating_sub(now.lease.0));
                Some((message.receipt(), due))
            }
            _ => None,
        });
        (Arc::clone(queue), waits.collect())
    };
    let queues = tables.queues();
    queues
        .filter(|queue| tables.counts(queue.queue_id()).delayed > 0)
        .map(of_queue)
        .collect()
}
