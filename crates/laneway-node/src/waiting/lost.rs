//! Returns the messages of a receive whose response was lost, so that they do not wait for their lease to
//! end.
//!
//! A client gives each receive an id, from which the gateway derives the random numbers in its receipts and
//! lease ids. Any node can then find those leases by the id alone, and a receive that succeeds stores
//! nothing more. This is best effort: a lease that is not found expires as usual.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::{Command, ReleaseClaim};
use laneway_core::ids::{LeaseId, PartitionId, QueueId};
use laneway_core::messages::{BATCH_MESSAGES_MAX, MessageCommand, Operation, Settle, SettleAction};
use laneway_core::partition::PartitionMachine;
use laneway_replica::Replicas;
use laneway_replica::partition::Ask;
use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Waiters;
use crate::api::RequestError;
use crate::routing::join::join_all;
use crate::routing::liveness::SILENT_AFTER;
use crate::routing::{AtLeader, AtNode, Done};

/// A receipt's nonce has a lease's number above these bits, which hold the message's index in its batch.
const INDEX_BITS: u32 = 7;
const NUMBER_MASK: u64 = u64::MAX >> INDEX_BITS;

const _: () = assert!(BATCH_MESSAGES_MAX < 1 << INDEX_BITS);

const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// A lease can commit after its loss was reported, so every partition is searched this many times. That
/// outlasts a worker's poll of 10 s, which a proxy may keep open after the worker has given it up.
const SEARCHES: u8 = 24;

/// The search ends after this long even if a partition stays down.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(30);

/// Further reports are dropped. Together these bound the memory to about 16 MiB.
const QUEUES_MAX: usize = 1_024;
const PER_QUEUE_MAX: usize = 256;

/// The most messages or lanes that one search releases in a partition.
const RELEASES_MAX: usize = 10_000;

/// What a client says about its receives.
#[derive(Debug, Default)]
pub struct ReceiveIds {
    own: Option<u128>,
    /// Earlier receives from the same queue, whose responses did not arrive.
    lost: Vec<u128>,
    /// Starts at a random value, so that a client which repeats an id still gets new receipts.
    next_lease: AtomicU16,
}

impl ReceiveIds {
    pub fn new(own: Option<u128>, lost: Vec<u128>) -> Self {
        let next_lease = AtomicU16::new(rand::random());
        Self {
            own,
            lost,
            next_lease,
        }
    }

    pub(super) const fn none() -> Self {
        Self {
            own: None,
            lost: Vec::new(),
            next_lease: AtomicU16::new(0),
        }
    }

    /// The random part of a new lease id.
    pub(crate) fn new_lease_number(&self) -> u64 {
        self.derived_number().unwrap_or_else(rand::random)
    }

    /// The nonce for the receipts of a new lease.
    pub(crate) fn new_nonce(&self) -> u64 {
        self.derived_number()
            .map_or_else(rand::random, |number| number << INDEX_BITS)
    }

    fn derived_number(&self) -> Option<u64> {
        let first = Leases::of_receive(self.own?).first;
        Some(first + u64::from(self.next_lease.fetch_add(1, Ordering::Relaxed)))
    }
}

/// A range of lease numbers. Nodes exchange it, so its fields and their derivation are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Leases {
    first: u64,
    last: u64,
}

impl Leases {
    fn of_receive(id: u128) -> Self {
        let last = xxh3_64(&id.to_le_bytes()) & NUMBER_MASK | u64::from(u16::MAX);
        let first = last - u64::from(u16::MAX);
        Self { first, last }
    }
}

#[derive(Debug)]
struct Search {
    left: u8,
    until: Instant,
}

/// The leases that this node searches for. Each queue in it has one task, which serves all its reports.
#[derive(Debug, Default)]
pub(super) struct LostLeases(Mutex<BTreeMap<QueueId, BTreeMap<Leases, Search>>>);

impl Waiters {
    /// Releases, in the background, the receives that a request reports as lost.
    pub(crate) fn release_lost_receives(self: &Arc<Self>, queue: QueueId, ids: &ReceiveIds) {
        for &id in &ids.lost {
            self.release(queue, Leases::of_receive(id));
        }
    }

    /// Releases, in the background, a lease whose leader did not respond.
    pub(crate) fn release_unknown_lease(self: &Arc<Self>, queue: QueueId, nonce: u64) {
        let first = nonce >> INDEX_BITS;
        self.release(queue, Leases { first, last: first });
    }

    fn release(self: &Arc<Self>, queue: QueueId, leases: Leases) {
        let mut queues = self.lost.0.lock();
        if !queues.contains_key(&queue) {
            if queues.len() == QUEUES_MAX {
                return;
            }
            tokio::spawn(search_queue(Arc::downgrade(self), queue));
        }
        let searches = queues.entry(queue).or_default();
        if searches.len() < PER_QUEUE_MAX {
            searches.entry(leases).or_insert_with(|| Search {
                left: SEARCHES,
                until: Instant::now() + SEARCH_TIME_MAX,
            });
        }
    }

    /// Asks each partition once. Returns whether another search must follow.
    async fn search_once(self: Arc<Self>, queue: QueueId) -> bool {
        let leases = self.lost.0.lock()[&queue].keys().copied().collect();
        let request = ReleaseLost { queue, leases };
        let is_complete = self.ask_leaders(&request).await || self.ask_through_peer(&request).await;

        let mut queues = self.lost.0.lock();
        let searches = queues.get_mut(&queue).expect("only this task removes its queue");
        searches.retain(|leases, search| {
            search.left -= u8::from(is_complete && request.leases.contains(leases));
            search.left > 0 && Instant::now() < search.until
        });
        let is_done = searches.is_empty();
        if is_done {
            queues.remove(&queue);
        }
        !is_done
    }

    /// Returns whether all of them have responded.
    async fn ask_leaders(&self, request: &ReleaseLost) -> bool {
        // A partition without a leader must not hold up the next search of the others.
        let now = Instant::now();
        let searches = self
            .router
            .at_routes(now, self.router.slots().routes(), HoldsLost(request.clone()));
        let mut calls = Vec::new();
        for (route, holds) in searches {
            calls.push(async move {
                match holds.await {
                    Ok(true) => self.router.at_route_by(now, route, request.clone()).await.is_ok(),
                    other => other.is_ok(),
                }
            });
        }
        !join_all(calls).await.contains(&false)
    }

    /// The broken link that lost the response also keeps this node from that leader.
    async fn ask_through_peer(&self, request: &ReleaseLost) -> bool {
        let Some(peer) = self.router.answering_peers().into_iter().choose(&mut rand::rng()) else {
            return false;
        };
        self.router
            .ask_node(peer, SILENT_AFTER, &RelayLost(request.clone()))
            .await
            .is_ok()
    }
}

/// Asks a node to send a [`ReleaseLost`] to every partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RelayLost(ReleaseLost);

async fn search_queue(waiters: Weak<Waiters>, queue: QueueId) {
    while let Some(waiters) = waiters.upgrade()
        && waiters.search_once(queue).await
    {
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
}

/// Releases what a queue of either kind has under these leases, which uses no attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseLost {
    queue: QueueId,
    leases: Vec<Leases>,
}

impl ReleaseLost {
    fn covers(&self, number: u64) -> bool {
        self.leases
            .iter()
            .any(|it| (it.first..=it.last).contains(&number))
    }

    fn commands(&self, machine: &PartitionMachine) -> Vec<Command> {
        let in_flight = machine.messages().receipts_in_flight(self.queue);
        let receipts: Vec<_> = in_flight
            .filter(|receipt| self.covers(receipt.nonce >> INDEX_BITS))
            .take(RELEASES_MAX)
            .map(|receipt| (receipt, SettleAction::Release))
            .collect();
        let of_messages = receipts.chunks(BATCH_MESSAGES_MAX as usize).map(|receipts| {
            let settle = Settle {
                receipts: receipts.to_vec(),
                lenient: false,
            };
            Command::Messages(MessageCommand::on(self.queue, Operation::Settle(settle)))
        });

        let number = |id: LeaseId| u64::try_from(id.0 & u128::from(NUMBER_MASK)).expect("masked to 57 bits");
        let lanes: Vec<_> = machine
            .leased_lanes(self.queue)
            .filter(|(id, _)| self.covers(number(*id)))
            .take(RELEASES_MAX)
            .collect();
        let of_lanes = lanes.chunk_by(|a, b| a.0 == b.0).map(|lanes| {
            Command::ReleaseClaim(ReleaseClaim {
                lease_id: lanes[0].0,
                lanes: lanes.iter().map(|(_, lane)| (*lane, None)).collect(),
            })
        });
        of_messages.chain(of_lanes).collect()
    }
}

/// Asks whether a [`ReleaseLost`] would find anything. As a read, it can share one call to each node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HoldsLost(ReleaseLost);

impl AtLeader for HoldsLost {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let partition = replicas.own_partition(group)?;
        partition.read_index().await?;
        if !partition.occupancy.may_have_leases(self.0.queue) {
            return Ok(false);
        }
        partition
            .look(move |running| !self.0.commands(&running.machine).is_empty())
            .await
    }
}

impl AtLeader for ReleaseLost {
    const WRITES: bool = true;
    type Answer = ();

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<(), RequestError> {
        let partition = replicas.own_partition(group)?;
        let commands = partition.look_linear(move |running| self.commands(&running.machine));
        let propose = |command| partition.ask(Ask::Command(command, Bytes::new()), 0);
        let proposals: Vec<_> = commands.await?.into_iter().map(propose).collect();
        let replies = join_all(proposals).await;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }
}

impl AtNode for RelayLost {
    type Host = Waiters;
    type Answer = Done;

    async fn run(self, waiters: &Waiters, _: u16) -> Result<Done, String> {
        if waiters.ask_leaders(&self.0).await {
            Ok(Done)
        } else {
            Err("a partition is unavailable".to_owned())
        }
    }
}
