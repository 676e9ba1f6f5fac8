//! Validates a transaction's acks and sends on message queues, and divides them among partitions. The
//! `transactions` module commits them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{Rejection, SendBatch, Sent};
use laneway_core::reply::Pushed;
use laneway_core::state::{MessageFailure, MessagePart};
use laneway_replica::spans::Stage;

use super::leader::Leader;
use super::outgoing::Outgoing;
use super::records::repeats::SeenIds;
use super::routed::{IdSource, Routed, batch, sizes};
use super::{Error, ErrorCode, Messages, Queue, QueueRef, SettleError, spans};
use crate::api::RequestError;
use crate::messages::SentMessage;
use crate::quotas::Reservation;
use crate::routing::{Route, RouteTable};

/// An ack or a send in a transaction.
#[derive(Clone, Debug)]
pub struct MessageOp {
    pub queue: QueueRef,
    pub action: MessageOpAction,
}

#[derive(Clone, Debug)]
pub enum MessageOpAction {
    /// Acknowledges the delivery with this receipt.
    Ack(String),
    Send(Box<Outgoing>),
}

impl MessageOp {
    pub fn is_send(&self) -> bool {
        matches!(self.action, MessageOpAction::Send(_))
    }
}

/// Why a [`MessageOp`] rolled its transaction back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageRollback {
    QueueNotFound,
    Receipt(SettleError),
    /// Its dedup id is already stored.
    Duplicate,
}

/// Why a transaction's operations cannot be applied.
#[derive(Debug)]
pub(crate) enum MessageError {
    /// With the index of the operation.
    RolledBack(usize, MessageRollback),
    Failed(RequestError),
}

impl From<Error> for MessageError {
    fn from(Error { code, message }: Error) -> Self {
        Self::Failed(RequestError {
            class: code.class(),
            code: code.as_str(),
            message,
        })
    }
}

/// One attempt's operations, by partition.
#[derive(Default)]
pub(crate) struct MessagePlan {
    pub(crate) by_route: BTreeMap<Route, PartitionMessages>,
    /// Holds the sends' room in their quotas.
    reserved: Vec<Reservation>,
}

/// The operations for one partition.
#[derive(Default)]
pub(crate) struct PartitionMessages {
    /// One for each queue.
    pub(crate) parts: Vec<MessagePart>,
    /// The encoded messages, which `parts` refer to by range.
    pub(crate) frames: Vec<u8>,
    /// One for each of `parts`.
    origins: Vec<Origins>,
}

/// Maps the acks and sends of a [`MessagePart`] back to the indexes of their operations in the request.
#[derive(Default)]
struct Origins {
    acks: Vec<usize>,
    sends: Vec<SendOrigin>,
}

struct SendOrigin {
    index: usize,
    /// Later operations with the same dedup id.
    duplicates: Vec<usize>,
    ids: IdSource,
}

impl Messages {
    /// Validates and encrypts with the queues' settings as this node knows them. A partition that has newer
    /// settings rejects the plan.
    pub(crate) async fn plan(
        &self,
        table: &RouteTable,
        ops: &[MessageOp],
    ) -> Result<MessagePlan, MessageError> {
        let mut by_queue: BTreeMap<QueueId, (Arc<Queue>, Vec<usize>)> = BTreeMap::new();
        for (index, op) in ops.iter().enumerate() {
            let queue = match self.checked_queue(op).await {
                Err(error) if error.code == ErrorCode::QueueNotFound => {
                    return Err(MessageError::RolledBack(index, MessageRollback::QueueNotFound));
                }
                result => result?,
            };
            let (row, indexes) = by_queue
                .entry(queue.queue_id())
                .or_insert_with(|| (Arc::clone(&queue), Vec::new()));
            *row = queue;
            indexes.push(index);
        }
        let mut plan = MessagePlan::default();
        let mut seen = SeenIds::new();
        for (queue, indexes) in by_queue.into_values() {
            let (mut sends, mut messages) = (Vec::new(), Vec::new());
            for index in indexes {
                match &ops[index].action {
                    MessageOpAction::Ack(receipt) => plan.add_ack(table, &queue, index, receipt)?,
                    MessageOpAction::Send(send) => {
                        sends.push(index);
                        messages.push(Outgoing::clone(send));
                    }
                }
            }
            if sends.is_empty() {
                continue;
            }
            let queue = Box::pin(self.mark_used_ids(&queue, &mut messages, &mut seen)).await?;
            let queue = self.queue_for_send(queue, &messages).await?;
            let mut errors = vec![None; sends.len()];
            let routed = self.route(table, &queue, &messages, None, rand::random(), &mut errors);
            if let Some(error) = errors.into_iter().flatten().find_map(Result::err) {
                return Err(with_queue_name(&queue, &error).into());
            }
            let reserved = self.quotas.admit_send(&queue, sizes(&routed)).await;
            plan.reserved.extend(reserved.map_err(MessageError::Failed)?);
            let label_time = self.label_time(&routed);
            for (route, items) in &routed {
                let planned = plan.by_route.entry(*route).or_default();
                let send = batch(&queue, items, None, label_time, &mut planned.frames);
                planned.add_send(&queue, send, items, &sends);
            }
        }
        Ok(plan)
    }

    /// The operation's queue, if that accepts its message.
    async fn checked_queue(&self, op: &MessageOp) -> Result<Arc<Queue>, Error> {
        let queue = self.resolve(&op.queue).await?;
        let MessageOpAction::Send(send) = &op.action else {
            return Ok(queue);
        };
        if self.check_outgoing(&queue, send).is_ok() {
            return Ok(queue);
        }
        // No partition sees a rejected message, so nothing else would notice that the settings are stale.
        let queue = self.queue(&op.queue).await?;
        self.check_outgoing(&queue, send)
            .map_err(|error| with_queue_name(&queue, &error))?;
        Ok(queue)
    }

    /// At the leader, waits until the partition knows the queues of the parts.
    pub(crate) async fn await_queues(
        &self,
        partition: PartitionId,
        parts: &[MessagePart],
    ) -> Result<(), RequestError> {
        match parts.iter().map(|part| part.send.version).max() {
            Some(version) => Leader::at_version(&self.replicas, partition, version)
                .await
                .map(drop),
            None => Ok(()),
        }
    }

    /// Counts and traces the operations of a transaction that has committed.
    pub(crate) fn record_commit(
        &self,
        ops: &[MessageOp],
        sent: &BTreeMap<usize, SentMessage>,
        took: Duration,
    ) {
        let stored = sent.iter().filter(|(_, it)| !it.duplicate);
        for op in ops.iter().filter(|op| !op.is_send()) {
            self.count_named(&op.queue, 0, 1);
        }
        for (index, _) in stored.clone() {
            self.count_named(&ops[*index].queue, 1, 0);
        }
        let traced = stored.filter_map(|(index, sent)| {
            let MessageOp {
                queue,
                action: MessageOpAction::Send(send),
            } = &ops[*index]
            else {
                return None;
            };
            let attributes = send.message.stored_attributes();
            Some(
                spans::of(&attributes, Stage::Send, &self.find(queue).ok()?.name, sent.id)?
                    .with_duration(took),
            )
        });
        spans::record(&self.replicas, traced);
    }
}

impl MessagePlan {
    fn add_ack(
        &mut self,
        table: &RouteTable,
        queue: &Queue,
        index: usize,
        receipt: &str,
    ) -> Result<(), MessageError> {
        let malformed = MessageRollback::Receipt(SettleError::Malformed);
        let receipt: super::Receipt = receipt
            .parse()
            .map_err(|_| MessageError::RolledBack(index, malformed))?;
        let planned = self
            .by_route
            .entry(table.route(receipt.position.lane.slot()))
            .or_default();
        let (part, origins) = planned.part_of(queue);
        part.acks.push(receipt);
        origins.acks.push(index);
        Ok(())
    }
}

impl PartitionMessages {
    /// Queues are planned one after another, so only the last part can be this queue's.
    fn part_of(&mut self, queue: &Queue) -> (&mut MessagePart, &mut Origins) {
        if self
            .parts
            .last()
            .is_none_or(|part| part.queue != queue.queue_id())
        {
            self.parts.push(MessagePart {
                queue: queue.queue_id(),
                acks: Vec::new(),
                send: SendBatch {
                    version: queue.version,
                    idempotency: None,
                    lanes: Vec::new(),
                },
                controls: Vec::new(),
                keeps: Vec::new(),
            });
            self.origins.push(Origins::default());
        }
        let last = self.parts.len() - 1;
        (&mut self.parts[last], &mut self.origins[last])
    }

    /// `indexes` has the operation of each of the queue's messages.
    fn add_send(&mut self, queue: &Queue, send: SendBatch, items: &[Routed<'_>], indexes: &[usize]) {
        let keeps = items.iter().map(|item| item.keep(&mut self.frames)).collect();
        let (part, origins) = self.part_of(queue);
        (part.send, part.keeps) = (send, keeps);
        for item in items {
            part.controls.push(item.controls);
            origins.sends.push(SendOrigin {
                index: indexes[item.index],
                duplicates: item.duplicates.iter().map(|at| indexes[*at]).collect(),
                ids: item.id_source(queue),
            });
        }
    }

    /// Translates a partition's rejection of one of the parts.
    pub(crate) fn error(&self, part: u32, failure: MessageFailure) -> MessageError {
        let origins = self.origins.get(part as usize);
        let rollback = match failure {
            MessageFailure::Queue(rejection) => return Error::from(rejection).into(),
            MessageFailure::Receipt(at, error) => origins
                .and_then(|origins| origins.acks.get(at as usize))
                .map(|index| (*index, MessageRollback::Receipt(SettleError::Rejected(error)))),
            MessageFailure::Duplicate(at) => origins
                .and_then(|origins| origins.sends.get(at as usize))
                .map(|origin| (origin.index, MessageRollback::Duplicate)),
        };
        match rollback {
            Some((index, why)) => MessageError::RolledBack(index, why),
            None => Error::from(Rejection::Outdated).into(),
        }
    }

    /// Adds the partition's results, one for each part, by the index of their operation.
    pub(crate) fn collect(&self, results: &[Option<Pushed>], all: &mut BTreeMap<usize, SentMessage>) {
        for (origins, pushed) in self.origins.iter().zip(results) {
            let items = pushed.iter().flat_map(|pushed| &pushed.items);
            for (origin, item) in origins.sends.iter().zip(items) {
                let sent = Sent {
                    offset: item.offset,
                    wall: item.wall,
                    duplicate: item.duplicate,
                };
                all.insert(origin.index, origin.ids.accepted(sent, false));
                let repeat = origin.ids.accepted(sent, true);
                all.extend(origin.duplicates.iter().map(|index| (*index, repeat)));
            }
        }
    }
}

fn with_queue_name(queue: &Queue, error: &Error) -> Error {
    let text = format!(
        "a message for the message queue {:?}: {error}; nothing was done",
        queue.name
    );
    Error::new(error.code, text)
}
