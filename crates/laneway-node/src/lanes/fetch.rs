//! Reading lanes from an offset on, without a lease or a cursor.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId, Slot};
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_replica::position::At;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::pop::to_message;
use super::{Lanes, payloads};
use crate::api::{FetchRead, FetchRefusal, FetchRequest, Fetched, RequestError};
use crate::budget::{self, Grant};
use crate::routing::{AtLeader, Route, RouteError, RouteTable, unreadable};

/// Messages that one answer holds.
const MESSAGES_MAX: usize = 10_000;

/// Pause between two looks at lanes that are waited for, while others of their partition are written to.
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// Pause when the replica here cannot say whether anything came.
const BLIND_PAUSE: Duration = Duration::from_millis(100);

/// How often a waiting fetch asks the leader of a partition that has no replica here.
const REMOTE_POLL: Duration = Duration::from_millis(100);

impl Lanes {
    /// Reads lanes, in the order asked. Waits until there is enough, a read is refused, or `stop_waiting` resolves.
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
        let mut slot = None;
        loop {
            let count = self.replicas.partition_count();
            let reads = &reads;
            let read = |table| async move {
                let parts = self.parts(&table, reads);
                let mut fetched = vec![Fetched::unknown_queue(); reads.len()];
                let grant = self.fetch_now(&parts, &mut fetched).await?;
                Ok((parts, fetched, grant))
            };
            let (parts, mut fetched, grant) = self.router.routed(read).await?;
            self.open_fetched(&mut fetched)?;
            // What is refused, or has more than fits, gains nothing by waiting.
            let is_done = fetched
                .iter()
                .any(|found| found.refusal.is_some() || found.is_cut());
            if reads.is_empty()
                || is_done
                || payload_bytes(&fetched) >= bytes_min
                || Instant::now() >= deadline
            {
                grant.keep(payload_bytes(&fetched));
                return Ok(fetched);
            }
            drop(grant);
            if slot.is_none() {
                slot = Some(self.waiters.parking_slot()?);
            }
            // They are read again: who waits keeps no memory but for that.
            fetched.iter_mut().for_each(|found| found.messages = Vec::new());
            tokio::select! {
                biased;
                // Then a last look, at the leaders.
                () = &mut stop_waiting => deadline = Instant::now(),
                () = tokio::time::sleep_until(deadline) => deadline = Instant::now(),
                () = self.replicas.catalog.grown_beyond(count) => {}
                () = self.written_to(&parts, &fetched) => {}
            }
        }
    }

    /// Decrypts what is sealed, up to the first message of each lane that cannot be read; it is an error when nothing can.
    fn open_fetched(&self, fetched: &mut [Fetched]) -> Result<(), RequestError> {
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
    fn parts(&self, table: &RouteTable, reads: &[FetchRead]) -> BTreeMap<Route, Vec<Part>> {
        let mut parts: BTreeMap<Route, Vec<Part>> = BTreeMap::new();
        for (place, read) in reads.iter().enumerate() {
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
            parts.entry(route).or_default().push(Part { place, read });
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
                fetched[part.place] = found;
            }
        }
        Ok(grant)
    }

    /// Resolves when the replicas here have more of a lane than was found.
    async fn written_to(&self, parts: &BTreeMap<Route, Vec<Part>>, fetched: &[Fetched]) {
        let waits = parts.iter().filter_map(|(route, parts)| {
            let partition = self.replicas.partition(route.partition())?;
            let tails = parts.iter().map(|part| Tail {
                queue: part.read.queue,
                lane: Arc::clone(&part.read.lane),
                seen: fetched[part.place].tail,
            });
            Some(grows(partition, tails.collect()))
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

/// Where a lane ended.
#[derive(Clone, Debug)]
pub(super) struct Tail {
    pub(super) queue: QueueId,
    pub(super) lane: Arc<str>,
    pub(super) seen: Offset,
}

/// Resolves when one of the lanes has grown in the replica here, or its queue is gone.
///
/// A replica that lags behind the leader has not grown: asking again at once would only load it.
pub(super) async fn grows(partition: &Arc<PartitionHandle>, tails: Arc<[Tail]>) {
    let mut stored = partition.stored.subscribe();
    loop {
        stored.borrow_and_update();
        let tails = Arc::clone(&tails);
        let look = move |running: &Running| {
            tails.iter().any(|tail| {
                let machine = &running.machine;
                let lane = machine.lane_id(tail.queue, &tail.lane);
                let now = lane.and_then(|lane| machine.lane(lane));
                machine.queue(tail.queue).is_none() || now.is_some_and(|now| now.tail > tail.seen)
            })
        };
        match partition.look(look).await {
            // The catalog here may know a deleted queue a little longer.
            Ok(true) => return tokio::time::sleep(LOOK_PAUSE).await,
            Ok(false) => {
                // An error would mean that the partition is gone, and so is the node.
                let _ = stored.changed().await;
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            Err(_) => return tokio::time::sleep(BLIND_PAUSE).await,
        }
    }
}

/// A read with its place in the request.
#[derive(Clone, Debug)]
struct Part {
    place: usize,
    read: LaneRead,
}

impl Fetched {
    /// There is more than the answer had room for.
    fn is_cut(&self) -> bool {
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

/// Reads of lanes of one partition.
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

/// What they found, in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FetchedPart {
    found: At<Vec<Fetched>>,
    /// Of each message in order, while the payloads travel by themselves.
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
                // Offsets below the start of a lane belong to reclaimed lanes: no message of this one is skipped.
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
            let mut room = Room {
                bytes: bytes_max,
                messages: messages_max,
            };
            let found = answer.into_iter().map(|(read, bounds)| match bounds {
                Some(bounds) => room.fill(&stores.payloads, &read, bounds),
                None => Ok(Fetched::default()),
            });
            found.collect::<Result<Vec<_>, _>>()
        };
        let answer = run_blocking(&*vfs, read)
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
        payloads::put_back(messages, payload_bytes, payload)
    }
}

/// What the answer may still take.
struct Room {
    bytes: u64,
    messages: usize,
}

impl Room {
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
