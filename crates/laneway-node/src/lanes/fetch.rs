//! Fetch: reads lanes from given offsets, without a lease or a cursor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId, Slot};
use laneway_raft::read_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::stored::to_message;
use super::{Lanes, payloads};
use crate::api::{FetchRead, FetchRefusal, FetchRequest, Fetched, RequestError};
use crate::budget::{self, Grant};
use crate::routing::{AtLeader, Route, RouteError, RouteTable, unreadable};

/// The most messages in one response.
const MESSAGES_MAX: usize = 10_000;

/// The least time between two checks of the awaited lanes, which bounds the work while other lanes of the
/// partition are busy.
const CHECK_PAUSE: Duration = Duration::from_millis(5);

/// The pause before reading again when the local replica cannot be queried.
const REPLICA_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// How often a waiting fetch asks the leader of a partition that has no replica here.
const REMOTE_POLL: Duration = Duration::from_millis(100);

impl Lanes {
    /// Reads lanes, and returns the results in request order. Waits until it has `bytes_min` bytes, a read is
    /// refused, the wait ends, or `stop_waiting` resolves.
    pub(crate) async fn fetch(
        &self,
        request: FetchRequest,
        stop_waiting: BoxFuture<'static, ()>,
    ) -> Result<Vec<Fetched>, RequestError> {
        let FetchRequest {
            reads,
            wait,
            bytes_min,
        } = request;
        let mut deadline = Instant::now() + wait;
        self.router.catalog_up_to_date().await?;
        let mut stop_waiting = std::pin::pin!(stop_waiting);
        let mut parking_slot = None;
        loop {
            let count = self.replicas.partition_count();
            let reads = &reads;
            let read = |table| async move {
                let parts = self.group_by_route(&table, reads);
                let mut fetched = vec![Fetched::unknown_queue(); reads.len()];
                let grant = self.fetch_now(&parts, &mut fetched).await?;
                Ok((parts, fetched, grant))
            };
            let (parts, mut fetched, grant) = self.router.routed(read).await?;
            self.decrypt_fetched(&mut fetched)?;
            // Waiting does not help a read that was refused, or that already has more messages than fit.
            let is_done = fetched
                .iter()
                .any(|found| found.refusal.is_some() || found.is_truncated());
            if reads.is_empty()
                || is_done
                || payload_bytes(&fetched) >= bytes_min
                || Instant::now() >= deadline
            {
                grant.keep(payload_bytes(&fetched));
                return Ok(fetched);
            }
            drop(grant);
            if parking_slot.is_none() {
                parking_slot = Some(self.waiters.parking_slot()?);
            }
            // The messages are read again after the wait, so a waiting fetch holds no payloads.
            fetched.iter_mut().for_each(|found| found.messages = Vec::new());
            tokio::select! {
                biased;
                // When the wait ends, the loop reads from the leaders one last time.
                () = &mut stop_waiting => deadline = Instant::now(),
                () = tokio::time::sleep_until(deadline) => deadline = Instant::now(),
                () = self.replicas.catalog.grown_beyond(count) => {}
                () = self.wait_for_messages(&parts, &fetched) => {}
            }
        }
    }

    /// Decrypts each lane's messages up to the first one that cannot be decrypted. Fails only if that leaves
    /// no message at all.
    fn decrypt_fetched(&self, fetched: &mut [Fetched]) -> Result<(), RequestError> {
        let mut unreadable = None;
        for found in fetched.iter_mut() {
            if let Err(error) = self.keyring.open_in_order(&mut found.messages) {
                unreadable = Some(error);
            }
        }
        match unreadable {
            Some(error) if payload_bytes(fetched) == 0 => Err(error),
            _ => Ok(()),
        }
    }

    /// Groups the reads by route, leaving out those of unknown queues.
    fn group_by_route(&self, table: &RouteTable, reads: &[FetchRead]) -> BTreeMap<Route, Vec<Part>> {
        let mut parts: BTreeMap<Route, Vec<Part>> = BTreeMap::new();
        for (index, read) in reads.iter().enumerate() {
            let Some(row) = self.known_queue(&read.queue) else {
                continue;
            };
            let route = table.route(Slot::of(row.id, &read.lane));
            let read = LaneRead {
                queue: row.id,
                lane: Arc::clone(&read.lane),
                from: read.from,
                bytes_max: read.bytes_max,
            };
            parts.entry(route).or_default().push(Part { index, read });
        }
        parts
    }

    async fn fetch_now(
        &self,
        parts: &BTreeMap<Route, Vec<Part>>,
        fetched: &mut [Fetched],
    ) -> Result<Grant, RouteError> {
        let share = parts.len().max(1);
        let ask = |bytes: u64, strict| {
            try_join_all(parts.iter().map(move |(route, parts)| {
                let fetch = Fetch {
                    reads: parts.iter().map(|part| part.read.clone()).collect(),
                    bytes_max: bytes / share as u64,
                    strict,
                    messages_max: (MESSAGES_MAX / share).max(1),
                };
                self.router.at_route(*route, fetch)
            }))
        };
        let (responses, grant) = budget::read(self.replicas.limits.pop_bytes_max, ask).await?;
        for (parts, found) in parts.values().zip(responses) {
            for (part, found) in parts.iter().zip(found.found.noted()) {
                fetched[part.index] = found;
            }
        }
        Ok(grant)
    }

    /// Resolves when a local replica has new messages in one of the lanes, or when it is time to poll a
    /// remote partition.
    async fn wait_for_messages(&self, parts: &BTreeMap<Route, Vec<Part>>, fetched: &[Fetched]) {
        let waits = parts.iter().filter_map(|(route, parts)| {
            let partition = self.replicas.partition(route.partition())?;
            let tails = parts.iter().map(|part| Tail {
                queue: part.read.queue,
                lane: Arc::clone(&part.read.lane),
                seen: fetched[part.index].tail,
            });
            Some(wait_for_growth(partition, tails.collect()))
        });
        let mut waits: FuturesUnordered<_> = waits.collect();
        let remote_is_due = async {
            loop {
                tokio::time::sleep(REMOTE_POLL).await;
                if !parts.keys().all(|route| self.router.is_local(route.partition())) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            Some(()) = waits.next() => {}
            () = remote_is_due => {}
        }
    }
}

/// A lane's tail, as its leader last reported it.
#[derive(Clone, Debug)]
pub(super) struct Tail {
    pub(super) queue: QueueId,
    pub(super) lane: Arc<str>,
    pub(super) seen: Offset,
}

/// Resolves when one of the lanes has grown past its tail in the local replica, or its queue is deleted.
///
/// A replica that is only catching up to that tail does not count, because the leader would return nothing
/// new.
pub(super) async fn wait_for_growth(partition: &Arc<PartitionHandle>, tails: Arc<[Tail]>) {
    let mut stored = partition.stored.subscribe();
    loop {
        stored.borrow_and_update();
        let tails = Arc::clone(&tails);
        let has_grown = move |running: &Running| {
            tails.iter().any(|tail| {
                let machine = &running.machine;
                let lane = machine.lane_id(tail.queue, &tail.lane);
                let now = lane.and_then(|lane| machine.lane(lane));
                machine.queue(tail.queue).is_none() || now.is_some_and(|now| now.tail > tail.seen)
            })
        };
        match partition.look(has_grown).await {
            // Pause, because the local catalog may list a deleted queue a little longer, and the fetch would
            // spin.
            Ok(true) => return tokio::time::sleep(CHECK_PAUSE).await,
            Ok(false) => {
                // An error means that the partition is gone, which happens only when the node stops.
                let _ = stored.changed().await;
                tokio::time::sleep(CHECK_PAUSE).await;
            }
            Err(_) => return tokio::time::sleep(REPLICA_ERROR_PAUSE).await,
        }
    }
}

/// A read and its index in the request.
#[derive(Clone, Debug)]
struct Part {
    index: usize,
    read: LaneRead,
}

impl Fetched {
    /// Whether the lane has more messages than the response had room for.
    fn is_truncated(&self) -> bool {
        let last = self.messages.last();
        last.is_some_and(|last| last.offset.plus(1) < self.tail)
    }

    fn unknown_queue() -> Self {
        Self {
            refusal: Some(FetchRefusal::UnknownQueue),
            ..Self::default()
        }
    }
}

fn payload_bytes(fetched: &[Fetched]) -> u64 {
    let messages = fetched.iter().flat_map(|found| &found.messages);
    messages.map(|message| message.payload.len().max(1) as u64).sum()
}

/// Asks a partition's leader to read some of its lanes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fetch {
    reads: Vec<LaneRead>,
    bytes_max: u64,
    /// Even the first message of each lane must fit into `bytes_max`.
    strict: bool,
    messages_max: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct LaneRead {
    queue: QueueId,
    lane: Arc<str>,
    from: Offset,
    bytes_max: u64,
}

/// The results of a [`Fetch`], in the order of its reads.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FetchedPart {
    found: At<Vec<Fetched>>,
    /// The length of each payload, in order. Set only between nodes, where payloads are sent apart from the
    /// other fields.
    payload_bytes: Vec<u32>,
}

impl AtLeader for Fetch {
    const WRITES: bool = false;
    type Answer = FetchedPart;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<FetchedPart, RequestError> {
        let partition = replicas.own_partition(group)?;
        let Self {
            reads,
            bytes_max,
            strict,
            messages_max,
        } = self;
        let bounds = move |running: &Running| {
            let bounded = reads.into_iter().map(|mut read| {
                let machine = &running.machine;
                let lane = machine.lane_id(read.queue, &read.lane);
                let view = lane.and_then(|lane| Some((lane, machine.lane(lane)?)));
                // Offsets below the start of a lane belong to reclaimed lanes: no message of this one is
                // skipped.
                read.from = lane.map_or(read.from, |lane| read.from.max(machine.lane_start(lane)));
                (read, view.map(|(lane, view)| (lane, view.head, view.tail)))
            });
            bounded.collect::<Vec<_>>()
        };
        let At { position, answer } = partition.look_linear_at(bounds).await?;
        let stores = partition.stores()?;
        let mut first_bytes = answer.iter().filter_map(|(read, bounds)| {
            let (lane, ..) = bounds.filter(|(_, head, tail)| (*head..*tail).contains(&read.from))?;
            Some(stores.payloads.bytes(lane, read.from, read.from.plus(1)))
        });
        if strict && first_bytes.any(|bytes| bytes > bytes_max) {
            return Err(budget::message_over_grant());
        }
        let vfs = Arc::clone(&stores.vfs);
        let read = move || {
            let mut capacity = Capacity {
                bytes: bytes_max,
                messages: messages_max,
            };
            let found = answer.into_iter().map(|(read, bounds)| match bounds {
                Some(bounds) => capacity.fill(&stores.payloads, &read, bounds),
                None => Ok(Fetched::default()),
            });
            found.collect::<Result<Vec<_>, _>>()
        };
        let answer = read_blocking(&*vfs, read)
            .await
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))?;
        Ok(FetchedPart {
            found: At { position, answer },
            payload_bytes: Vec::new(),
        })
    }

    fn take_answer_payload(answer: &mut FetchedPart) -> Vec<Bytes> {
        let messages = answer
            .found
            .answer
            .iter_mut()
            .flat_map(|found| &mut found.messages);
        let (taken, payload_bytes) = payloads::take(messages);
        answer.payload_bytes = payload_bytes;
        taken
    }

    fn set_answer_payload(answer: &mut FetchedPart, payload: Bytes) -> bool {
        let payload_bytes = std::mem::take(&mut answer.payload_bytes);
        let messages = answer
            .found
            .answer
            .iter_mut()
            .flat_map(|found| &mut found.messages);
        payloads::restore(messages, payload_bytes, payload)
    }
}

/// What the response still has room for.
struct Capacity {
    bytes: u64,
    messages: usize,
}

impl Capacity {
    fn fill(
        &mut self,
        payloads: &PayloadStore,
        read: &LaneRead,
        (lane, head, tail): (LaneId, Offset, Offset),
    ) -> Result<Fetched, PayloadError> {
        let mut found = Fetched {
            head,
            tail,
            ..Fetched::default()
        };
        if read.from < head || read.from > tail {
            found.refusal = Some(FetchRefusal::OutOfRange);
            return Ok(found);
        }
        if self.bytes == 0 {
            return Ok(found);
        }
        let to = tail.min(read.from.plus(self.messages as u64));
        let stored = payloads.read(lane, read.from, to, read.bytes_max.min(self.bytes))?;
        for message in stored {
            let bytes = (message.transaction_id.len() + message.payload.len()) as u64;
            self.bytes = self.bytes.saturating_sub(bytes);
            self.messages -= 1;
            found.messages.push(to_message(lane, message));
        }
        Ok(found)
    }
}
