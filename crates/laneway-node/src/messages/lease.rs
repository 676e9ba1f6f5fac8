//! The leader's side of a receive.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::messages::controls::{ControlOp, Grant};
use laneway_core::messages::jobs::Recipient;
use laneway_core::messages::{
    Flag, MessageCommand, MessageReply, Operation, Queue, Receive, ReceivePlan, Received, Rejection, Settle,
};
use laneway_replica::Replicas;
use laneway_replica::ready::Consumer;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::leader::Leader;
use super::payloads::Stored;
use super::records::context::Delivered;
use super::{Error, ReceivedMessage, SettleAction};
use crate::api::RequestError;
use crate::routing::{AtLeader, RouteError, Router, Target};

/// What a receive wants from a queue.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(super) queue: QueueId,
    pub(super) version: CatalogVersion,
    pub(super) replay_key: Option<u128>,
    pub(super) receive: Receive,
    pub(super) bytes_max: u64,
    /// The visibility timeout is zero, so only a lenient settle can undo the receive.
    pub(super) expires_at_once: bool,
    /// Renews the reply that is recorded under `replay_key`, and leases nothing if that fails.
    pub(super) renews: bool,
}

/// Leases messages in one partition and reads them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    pub(crate) lease: Lease,
    /// The permission of the queue's dispatcher, if it has one.
    pub(crate) grant: Option<Grant>,
    pub(crate) worker: Recipient,
}

/// What a lease took, for the queue's dispatcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// How many messages were put in flight.
    pub(crate) messages: u32,
    /// What they cost the queue's rate beyond one token each.
    pub(crate) further_tokens: u32,
    /// The cost of the next job, if the grant did not cover it and so leased nothing. Otherwise 0.
    pub(crate) need: u32,
}

impl Tally {
    pub(crate) fn of(messages: u32) -> Self {
        Self {
            messages,
            ..Self::default()
        }
    }
}

impl LeaseRequest {
    /// Asks the partition's leader once, without waiting for an election.
    pub(super) async fn send(
        self,
        router: &Router,
        to: Target,
    ) -> Result<<Self as AtLeader>::Answer, RouteError> {
        router
            .at_target(&*router.replicas, Instant::now(), to, self)
            .await
    }
}

impl AtLeader for LeaseRequest {
    const WRITES: bool = true;
    /// What was put in flight, and the messages that were read, or `None` if nothing was
    /// leased. Errors after the commit are inside, so that the router does not retry them.
    type Answer = (Tally, Result<Option<Vec<Delivered>>, Error>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let Self { lease, grant, worker } = self;
        let leader = Leader::for_read(replicas, group, lease.queue, lease.version).await?;
        if leader.is_new(lease.queue) {
            return Ok((Tally::default(), Ok(None)));
        }
        if let Some(key) = lease.replay_key.filter(|_| lease.renews)
            && !Box::pin(lease.renew(&leader, key)).await?
        {
            return Ok((Tally::default(), Ok(None)));
        }
        let command = MessageCommand::Queue {
            queue: lease.queue,
            replay_key: lease.replay_key,
            operation: ReceivePlan::new(lease.receive, grant, worker).into_stored(),
        };
        Ok(match leader.propose(command, Bytes::new()).await? {
            MessageReply::Received(received) => {
                let mut leased =
                    Tally::of(u32::try_from(received.messages.len()).expect("at most one batch"));
                if grant.is_some_and(|grant| grant.token.is_some())
                    && let Some(tokens) = Box::pin(lease.price(&leader, &received)).await
                {
                    leased.further_tokens = tokens.saturating_sub(leased.messages);
                }
                (
                    leased,
                    lease.complete(&leader, &received).await.map_err(Error::from),
                )
            }
            MessageReply::Rejected(Rejection::NeedsTokens(need)) => (
                Tally {
                    need,
                    ..Tally::default()
                },
                Ok(None),
            ),
            other => (Tally::default(), Err(Error::of_reply(&other))),
        })
    }
}

impl Lease {
    /// The tokens that the messages took from the queue's rate. `None` unless that counts costs.
    async fn price(&self, leader: &Leader<'_>, received: &Received) -> Option<u32> {
        let id = self.queue;
        // This node's catalog may be behind the partition, and then cannot tell.
        let is_plain = |queue: &Arc<Queue>| queue.version >= self.version && !queue.has(Flag::Costs);
        if leader
            .replicas
            .catalog
            .machine()
            .messages()
            .queue(id)
            .is_some_and(is_plain)
        {
            return None;
        }
        let leased = received.messages.clone();
        let price = leader
            .query(move |tables, _| Some(tables.price_of(id, tables.queue(id)?.limit().rate?, &leased)));
        // If the partition has just closed, the dispatcher assumes the worst.
        price.await.unwrap_or(Some(u32::MAX))
    }

    async fn complete(
        &self,
        leader: &Leader<'_>,
        received: &Received,
    ) -> Result<Option<Vec<Delivered>>, RequestError> {
        let messages = if received.messages.is_empty() {
            None
        } else {
            Some(self.read(leader, received).await?)
        };
        // Clients expect an exhausted message to be in the dead-letter queue once a receive has passed it.
        if received.dead_letters_due
            && let Err(error) = Box::pin(leader.move_dead_letters(self.queue)).await
            && messages.is_none()
        {
            return Err(error);
        }
        Ok(messages)
    }

    /// Reads the leased messages. Deletes those that have expired, and releases those that do not fit or
    /// cannot be read.
    async fn read(&self, leader: &Leader<'_>, received: &Received) -> Result<Vec<Delivered>, RequestError> {
        let positions = received
            .messages
            .iter()
            .map(|leased| leased.receipt.position)
            .collect();
        let mut read = leader.read_corrected(positions, self.bytes_max).await;
        let has_jobs = read.iter().flatten().flatten().any(Stored::is_job);
        let mut contexts = BTreeMap::new();
        if has_jobs && let Ok(stored) = &mut read {
            match Box::pin(leader.contexts(self.queue, received, stored)).await {
                Ok(found) => contexts = found,
                Err(error) => read = Err(error),
            }
        }
        let (mut stored, error) = match read {
            Ok(stored) => (stored.into_iter(), None),
            Err(error) => (Vec::new().into_iter(), Some(error)),
        };

        let (mut messages, mut receipts) = (Vec::with_capacity(stored.len()), Vec::new());
        for (at, leased) in received.messages.iter().enumerate() {
            match stored.next() {
                None => receipts.push((leased.receipt, SettleAction::Release)),
                Some(None) => {}
                Some(Some(stored)) if stored.is_expired(received.retention_cutoff, received.at) => {
                    receipts.push((leased.receipt, SettleAction::Ack))
                }
                Some(Some(stored)) => messages.push(Delivered {
                    job: contexts.remove(&at),
                    received: ReceivedMessage {
                        message: stored.into_message(leased.receive_count),
                        receipt: leased.receipt,
                        first_received: leased.first_received,
                        visible_at: received.visible_at,
                    },
                }),
            }
        }
        if !receipts.is_empty() {
            let settle = Settle {
                receipts,
                lenient: self.expires_at_once,
            };
            let operation = if has_jobs {
                Operation::Control(ControlOp::SettleExpired(settle))
            } else {
                Operation::Settle(settle)
            };
            // If this fails, their visibility timeout returns them.
            drop(leader.run(self.queue, operation).await);
        }
        error.map_or(Ok(messages), Err)
    }
}

/// Asks, with a quorum's confirmation, what a [`LeaseRequest`] would find.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Probe(pub(super) Lease);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Found {
    Nothing,
    Work,
    RecordedReply,
}

impl AtLeader for Probe {
    const WRITES: bool = false;
    type Answer = Found;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Found, RequestError> {
        let Lease {
            queue,
            version,
            replay_key,
            ..
        } = self.0;
        let leader = Leader::for_read(replicas, group, queue, version).await?;
        let index = leader.partition.read_index().await?;
        let idle = leader
            .partition
            .occupancy
            .idle(&[(Consumer::Messages, Some(queue))], index);
        // A deleted queue is idle too, but a lease must report it.
        let exists_at = |version: CatalogVersion| {
            let catalog = replicas.catalog.machine();
            catalog.version() >= version && catalog.messages().queue(queue).is_some()
        };
        if replay_key.is_none() && idle.is_some_and(|idle| exists_at(idle.answer)) {
            return Ok(Found::Nothing);
        }
        let found = leader.partition.look(move |running| {
            match replay_key.and_then(|key| {
                running
                    .machine
                    .messages()
                    .recorded_reply(key, running.now().lease)
            }) {
                Some(_) => Found::RecordedReply,
                None if running.receive_has_work(queue, None) => Found::Work,
                None => Found::Nothing,
            }
        });
        found.await
    }
}
