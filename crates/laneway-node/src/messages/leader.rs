//! Getting a command into a partition's log, from any node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId, Slot};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::settlement::{NackReason, SettlePart};
use laneway_core::messages::{MessageCommand, MessageReply, Operation, Rejection};
use laneway_core::partition::MessageTables;
use laneway_core::reply::Reply;
use laneway_core::time::Stamps;
use laneway_replica::Replicas;
use laneway_replica::caller::WhoseOutcome;
use laneway_replica::memory::policy::Fullness;
use laneway_replica::partition::{Ask, PartitionHandle, Stores};
use serde::{Deserialize, Serialize};

use super::{Error, Messages, Queue, Receipt, SettleAction};
use crate::api::{ErrorClass, RequestError};
use crate::routing::{AtLeader, RetryDeadline, Route, RouteError, refused, unexpected};

/// A receipt and its index in the request.
pub(crate) type Indexed = (usize, Receipt);

/// A partition on the node that leads it.
pub(crate) struct Leader<'a> {
    pub(crate) replicas: &'a Replicas,
    pub(crate) partition: &'a PartitionHandle,
    pub(crate) stores: Arc<Stores>,
}

impl<'a> Leader<'a> {
    pub(crate) fn new(replicas: &'a Replicas, partition: &'a PartitionHandle) -> Result<Self, RequestError> {
        Ok(Self {
            replicas,
            partition,
            stores: partition.stores()?,
        })
    }

    /// Waits until the partition has the catalog version that the gateway saw, which can take a log entry.
    pub(crate) async fn at_version(
        replicas: &'a Replicas,
        id: PartitionId,
        version: CatalogVersion,
    ) -> Result<Self, RequestError> {
        let partition = replicas.own_partition(id)?;
        if *partition.catalog_version.borrow() < version.0 {
            let mut seen = partition.catalog_version.subscribe();
            let wait = Duration::from_millis(replicas.limits.leader_wait_ms);
            let mut leadership = partition.leadership.subscribe();
            partition.request_catalog(version.0);
            tokio::select! {
                biased;
                _ = seen.wait_for(|seen| *seen >= version.0) => {}
                // The next leader does not know of this request.
                _ = leadership.wait_for(|known| !known.is_self) => return Err(partition.not_taken_up()),
                () = tokio::time::sleep(wait) => return Err(partition.not_taken_up()),
            }
        }
        Self::new(replicas, partition)
    }

    /// [`Self::at_version`] for a read, which need not wait for a queue's first version: a partition that
    /// lacks it has no messages of the queue.
    pub(super) async fn for_read(
        replicas: &'a Replicas,
        id: PartitionId,
        queue: QueueId,
        version: CatalogVersion,
    ) -> Result<Self, RequestError> {
        let needed = if version.0 == queue.0 {
            CatalogVersion(0)
        } else {
            version
        };
        Self::at_version(replicas, id, needed).await
    }

    /// Whether the partition has yet to copy the queue's creation.
    pub(super) fn is_new(&self, queue: QueueId) -> bool {
        *self.partition.catalog_version.borrow() < queue.0
    }

    pub(crate) fn fullness(&self) -> Fullness {
        self.replicas.fullness(self.partition)
    }

    /// Reads the tables and the current time, without confirming leadership.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(&MessageTables, Stamps) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.partition
            .look(move |running| read(running.machine.messages(), running.now()))
            .await
    }

    /// Makes later queries reflect every acknowledged request and every deadline that has passed.
    pub(crate) async fn sync(&self) -> Result<(), RequestError> {
        // This comes first, so that the reads of one envelope share their confirmation.
        self.partition.read_index().await?;
        if self
            .query(|tables, now| {
                tables
                    .next_deadline()
                    .is_some_and(|deadline| deadline <= now.lease)
            })
            .await?
        {
            // If the tick fails, the read still reflects every acknowledged request.
            drop(
                self.partition
                    .ask(Ask::Command(Command::Tick, Bytes::new()), 0)
                    .await,
            );
        }
        Ok(())
    }

    pub(crate) async fn propose(
        &self,
        command: MessageCommand,
        blob: Bytes,
    ) -> Result<MessageReply, RequestError> {
        let bytes = blob.len();
        match self
            .partition
            .ask(Ask::Command(Command::Messages(command), blob), bytes)
            .await?
            .answer
        {
            Reply::Messages(reply) => Ok(reply),
            Reply::Refused(refusal) => Err(refused(refusal)),
            other => Err(unexpected(&other)),
        }
    }

    /// Whether up to `bytes` of finished work may move from memory to disk. That uses a low disk's reserve
    /// only while memory is short, because running jobs need it otherwise.
    pub(crate) fn may_move_to_disk(&self, bytes: usize) -> bool {
        !self.replicas.disk.is_low()
            || self.fullness().is_short() && self.replicas.check_disk_reserve(bytes).is_ok()
    }

    /// Proposes an operation that stores no payload.
    pub(super) async fn run(
        &self,
        queue: QueueId,
        operation: Operation,
    ) -> Result<MessageReply, RequestError> {
        self.propose(MessageCommand::on(queue, operation), Bytes::new())
            .await
    }
}

/// Proposes an operation as the gateway built it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Apply {
    queue: QueueId,
    /// The leader first waits for this catalog version.
    pub(super) version: CatalogVersion,
    replay_key: Option<u128>,
    operation: Operation,
    blob: Bytes,
}

impl Apply {
    pub(crate) fn new(queue: &Queue, replay_key: Option<u128>, operation: Operation) -> Self {
        Self {
            queue: queue.queue_id(),
            version: queue.version,
            replay_key,
            operation,
            blob: Bytes::new(),
        }
    }

    /// Adds the bytes that the operation's blocks refer to.
    pub(crate) fn with_blob(mut self, blob: Vec<u8>) -> Self {
        self.blob = blob.into();
        super::mapped::map_payloads(std::slice::from_mut(&mut self.blob), |blob| blob);
        self
    }

    fn only_acks(&self) -> bool {
        let settle = self.operation.as_settle();
        settle.is_some_and(|settle| {
            settle
                .receipts
                .iter()
                .all(|(_, action)| *action == SettleAction::Ack)
        })
    }

    /// Whether a job that was accepted needs it in order to end.
    fn finishes_work(&self) -> bool {
        self.operation.as_settle().is_some()
            || matches!(
                self.operation,
                Operation::Control(ControlOp::Wake(..) | ControlOp::WakeNamed(_))
            )
    }

    /// Whether applying it twice gives the same result as applying it once.
    fn is_idempotent(&self) -> bool {
        match self.operation.as_send() {
            Some(send) => send
                .lanes
                .iter()
                .flat_map(|lane| &lane.items)
                .all(|item| item.retry_key.is_some()),
            None => {
                self.replay_key.is_some()
                    || self.only_acks()
                    || matches!(self.operation, Operation::Control(ControlOp::Start(_)))
            }
        }
    }
}

impl AtLeader for Apply {
    const WRITES: bool = true;
    type Answer = MessageReply;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<MessageReply, RequestError> {
        let may_exhaust = !self.only_acks();
        match self.blob.len() {
            0 => {}
            bytes if self.finishes_work() => replicas.check_disk_reserve(bytes)?,
            _ => replicas.check_disk()?,
        }
        let is_dead_letter =
            |part: &&SettlePart| matches!(part, SettlePart::Reason(_, NackReason::DeadLetter));
        let dead_letters = self
            .operation
            .settle_parts()
            .iter()
            .filter(is_dead_letter)
            .count();
        let Self {
            queue,
            version,
            replay_key,
            operation,
            blob,
        } = self;
        let mut command = MessageCommand::Queue {
            queue,
            replay_key,
            operation,
        };
        if command
            .blocks_mut()
            .iter()
            .any(|block| block.at as usize + block.bytes as usize > blob.len())
        {
            return Err(unexpected(&"a block outside its blob"));
        }
        let leader = Leader::at_version(replicas, group, version).await?;
        let reply = leader.propose(command, blob).await?;
        if may_exhaust
            && matches!(
                reply,
                MessageReply::Settled {
                    dead_letters_due: true,
                    ..
                }
            )
        {
            // Clients look in the dead-letter queue next, and large messages take several moves. If one
            // fails, upkeep retries it.
            for _ in 0..dead_letters.max(1) {
                if !matches!(Box::pin(leader.move_dead_letters(queue)).await, Ok(true)) {
                    break;
                }
            }
        }
        Ok(reply)
    }

    fn take_payload(&mut self) -> Vec<Bytes> {
        vec![std::mem::take(&mut self.blob)]
    }

    fn set_payload(&mut self, payload: Bytes) -> bool {
        self.blob = payload;
        true
    }
}

impl Messages {
    /// [`Self::apply`] in the partition that owns `slot`.
    pub(crate) async fn apply_at(&self, slot: Slot, apply: Apply) -> Result<MessageReply, Error> {
        loop {
            let route = self.router.slots().route(slot);
            if let Some(result) = self.apply_by(route, apply.clone()).await {
                return result;
            }
        }
    }

    /// Like [`Self::apply`], but waits out a split. `None`: nothing was done, and the caller must route by
    /// the newer table.
    pub(super) async fn apply_by(&self, route: Route, apply: Apply) -> Option<Result<MessageReply, Error>> {
        let error = match Box::pin(self.apply(route, apply)).await {
            Ok(reply) => return Some(Ok(reply)),
            Err(error) => error,
        };
        // Any other class means that an earlier attempt may have taken effect.
        if self.router.await_new_route(&error).await && error.error().class == ErrorClass::Unavailable {
            return None;
        }
        Some(Err(error.into_error().into()))
    }

    /// Applies an operation in a partition. An idempotent one is retried when its outcome is unknown.
    pub(super) async fn apply(&self, route: Route, apply: Apply) -> Result<MessageReply, RouteError> {
        let mut backoff = RetryDeadline::new(&self.replicas.limits);
        let mut unknown = None;
        loop {
            let result = self.router.at_route(route, apply.clone()).await;
            let retry = match &result {
                Err(RouteError::Failed(error)) if error.class == ErrorClass::OutcomeUnknown => {
                    unknown = Some(error.clone());
                    apply.is_idempotent()
                }
                Err(_) => false,
                Ok(MessageReply::Rejected(rejection)) => *rejection == Rejection::KeyPending,
                Ok(reply) => {
                    self.count_reply(apply.queue, &apply.operation, reply);
                    return result;
                }
            };
            if !retry || !backoff.wait().await {
                return match (unknown, result) {
                    (None, result) => result,
                    (Some(unknown), Ok(_)) => Err(unknown.into()),
                    (Some(unknown), Err(error)) => Err(error.map(|_| unknown)),
                };
            }
        }
    }
}
