//! A read of KV keys that waits until one changes. As for a job's end, the gateway waits for a signal, so no
//! call to a peer stays open. Each partition is read at its own moment, which needs no log entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::PartitionId;
use laneway_core::reply::Reply;
use laneway_core::state::{Action, Key, Kind, Operation, StateReply};
use laneway_replica::partition::ends::key_id;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};

use super::sizes::row_bytes;
use super::{Fetch, Found, Response, State, StateStore};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::budget;
use crate::memory::{MemoryAccount, MemoryKind};
use crate::routing::fanout::batched;
use crate::routing::join::try_join_all;
use crate::routing::{AtLeader, Route, RouteTable, refused, unexpected};
use crate::transactions::state_part::StateTransact;
use crate::transactions::values::Read;

/// The pause between reads of all keys. An expiry, a split and a snapshot signal nothing.
const RECHECK: Duration = Duration::from_secs(1);

/// The pause after a signal that changed nothing, such as that of a write whose condition failed.
const SPURIOUS_PAUSE: Duration = Duration::from_millis(10);

/// The values of one response, besides one for each partition.
const VALUES_BYTES_MAX: u64 = 4 << 20;

/// A key's signal and the future that awaits it.
const WATCH_BYTES: usize = 768;

/// A key with the version that the caller has, or 0 if the caller takes it for missing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownKey {
    pub key: Key,
    pub version: u64,
}

/// The keys whose version is not the known one.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ChangedKeys {
    /// Values that did not fit are not read.
    pub found: Vec<Found>,
    pub missing: Vec<Key>,
}

impl ChangedKeys {
    fn is_empty(&self) -> bool {
        self.found.is_empty() && self.missing.is_empty()
    }
}

/// The bytes that waiting requests may still take.
#[derive(Debug)]
pub(super) struct WaitRoom(Semaphore);

impl WaitRoom {
    pub(super) fn new(memory: &MemoryAccount) -> Self {
        let bytes = usize::try_from(memory.plan().key_waits).unwrap_or(usize::MAX);
        Self(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS)))
    }

    fn take(&self, bytes: usize) -> Result<SemaphorePermit<'_>, RequestError> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.0.try_acquire_many(bytes).map_err(|_| {
            let message = "the requests that wait for keys have used their share of memory_bytes_max; retry after a moment, or wait for fewer keys";
            RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
        })
    }
}

impl<'a> StateStore<'a> {
    /// Returns as soon as a key has changed, or with nothing when `wait` is over or `stop` resolves.
    pub fn wait(
        self,
        keys: &'a [KnownKey],
        wait: Duration,
        stop: BoxFuture<'a, ()>,
    ) -> Response<'a, ChangedKeys> {
        Box::pin(async move {
            let lanes = &self.0.lanes;
            let weight = |known: &KnownKey| WATCH_BYTES + 2 * known.key.as_str().len();
            let bytes: usize = keys.iter().map(weight).sum();
            let _memory = lanes
                .replicas
                .memory()
                .try_charge(MemoryKind::Requests, bytes as u64)?;
            if wait.is_zero() {
                return self.0.read_changed(keys, false).await;
            }
            self.0
                .await_change(keys, bytes, Instant::now() + wait, stop)
                .await
        })
    }
}

impl State {
    async fn await_change(
        &self,
        keys: &[KnownKey],
        bytes: usize,
        deadline: Instant,
        mut stop: BoxFuture<'_, ()>,
    ) -> Result<ChangedKeys, RequestError> {
        let lanes = &self.lanes;
        let mut parking = None;
        loop {
            // The watches come before the read, so that no write falls between them.
            let mut signals = FuturesUnordered::new();
            for known in keys {
                let partition = lanes.router.partition_of_slot(known.key.slot());
                if let Some(handle) = lanes.replicas.handle(partition) {
                    let mut watch = handle.ends.watch(key_id(&known.key));
                    signals.push(async move {
                        watch.ended().await;
                        known.clone()
                    });
                }
            }
            match self.read_changed(keys, true).await {
                Ok(changed) if changed.is_empty() => {}
                // A wait outlasts an election or a burst. What it read before was true during the request.
                Err(error)
                    if parking.is_some() && (error.is_no_leader() || error.is(ErrorCode::Overloaded)) => {}
                result => return result,
            }
            if parking.is_none() {
                parking = Some((lanes.waiters.parking_slot()?, self.wait_room.take(bytes)?));
            }
            let mut signalled = tokio::select! {
                biased;
                () = &mut stop => return Ok(ChangedKeys::default()),
                () = sleep_until(deadline) => return Ok(ChangedKeys::default()),
                Some(known) = signals.next() => vec![known],
                () = sleep(RECHECK) => continue,
            };
            while let Some(Some(known)) = signals.next().now_or_never() {
                signalled.push(known);
            }
            match self.read_changed(&signalled, false).await {
                Ok(changed) if !changed.is_empty() => return Ok(changed),
                // The next read reports an error that lasts.
                Ok(_) | Err(_) => sleep(SPURIOUS_PAUSE).await,
            }
        }
    }

    fn read_changed<'a>(&'a self, keys: &'a [KnownKey], subscribes: bool) -> Response<'a, ChangedKeys> {
        let router = &self.lanes.router;
        let subscriber = subscribes.then(|| router.local.identity().node);
        Box::pin(router.routed(move |table: RouteTable| async move {
            let mut shares: BTreeMap<Route, Vec<KnownKey>> = BTreeMap::new();
            for known in keys {
                shares
                    .entry(table.route(known.key.slot()))
                    .or_default()
                    .push(known.clone());
            }
            // Each partition may exceed its room by one value.
            let row = row_bytes(Kind::Kv, Fetch::IfRoom);
            let partitions = shares.len() as u64;
            let least = partitions * row;
            let grant =
                budget::reserve(least..=(least + VALUES_BYTES_MAX).min(keys.len() as u64 * row)).await?;
            let room = 1 + grant.bytes().saturating_sub(least) / partitions.max(1);
            let mut calls = Vec::new();
            for (route, keys) in shares {
                let request = ReadChanged {
                    keys,
                    room,
                    subscriber,
                };
                calls.push(router.at_route_with(self, router.leader_deadline(), route, request));
            }
            let mut changed = ChangedKeys::default();
            for part in batched(try_join_all(calls)).await? {
                changed.found.extend(part.found);
                changed.missing.extend(part.missing);
            }
            grant.keep(changed.found.iter().map(Found::bytes).sum());
            Ok(changed)
        }))
    }
}

/// Reads those of one partition's keys that have changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadChanged {
    keys: Vec<KnownKey>,
    room: u64,
    /// The node to signal at the next write of each key.
    subscriber: Option<u16>,
}

impl AtLeader<State> for ReadChanged {
    const WRITES: bool = false;
    type Answer = ChangedKeys;

    async fn run(self, state: &State, group: PartitionId) -> Result<ChangedKeys, RequestError> {
        let lanes = &state.lanes;
        if let Some(node) = self
            .subscriber
            .filter(|node| *node != lanes.router.local.identity().node)
        {
            for known in &self.keys {
                lanes.waiters.add_end_subscriber(node, key_id(&known.key));
            }
        }
        let (reply, _) = Box::pin(self.transaction().run(&state.transactions, group)).await?;
        let (now, results) = match reply.answer {
            Reply::State(StateReply::Evaluated { now, results, .. }) => (now, results),
            Reply::Refused(refusal) => return Err(refused(refusal)),
            reply => return Err(unexpected(&reply)),
        };
        let mut records = Vec::new();
        let mut missing = Vec::new();
        for (known, result) in self.keys.into_iter().zip(results) {
            match result.records.first() {
                Some(record) if record.id.version != known.version => {
                    records.push((Arc::clone(record), Fetch::IfRoom))
                }
                None if known.version != 0 => missing.push(known.key),
                _ => {}
            }
        }
        let read = Read {
            records,
            now,
            room: self.room,
            frames: Bytes::new(),
        };
        let found = read.run(lanes.replicas.own_partition(group)?).await?;
        let found = found.into_iter().collect::<Result<_, _>>()?;
        Ok(ChangedKeys { found, missing })
    }
}

impl ReadChanged {
    /// As a transaction, the read waits for a prepared write of its keys, and commits an expiry that it sees.
    fn transaction(&self) -> StateTransact {
        let get = |known: &KnownKey| Operation {
            key: known.key.clone(),
            action: Action::Get,
            required: false,
        };
        StateTransact::of_operations(self.keys.iter().map(get).collect())
    }
}
