//! Traces, which are events that clients attach to messages.
//!
//! They are stored as messages in two hidden queues. `traces` has each trace once, keyed by the message that
//! it is about, and `trace-names` has it once for each of its names. A hash of the key picks the lane, which
//! bounds the number of lanes. The transaction id begins with the key, so a search reads only headers.

mod reader;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::settings::HIDDEN_QUEUE;
use laneway_core::time::WallTime;
use laneway_raft::scan_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_storage::payload::{PayloadError, PayloadStore, StoredHeader};
use serde::{Deserialize, Serialize};

pub use self::reader::TraceReader;
use crate::api::{
    ConfigureRequest, PushItem, RequestError, Trace, TraceFilter, TraceName, TracePage, TransactOutcome,
    TransactRequest,
};
use crate::hash::content_hash;
use crate::lanes::Lanes;
use crate::lanes::stored::to_message;
use crate::routing::{AtLeader, unexpected, unreadable};
use crate::state::State;

/// The number of lanes in each of the two queues.
const LANES: u64 = 256;

/// How long a trace is kept.
const RETENTION_SECONDS: u64 = 7 * 24 * 3600;

/// A search scans only this many of a lane's newest traces.
const SCANNED_MAX: u64 = 100_000;

/// The lower limit per lane for a listing of names, which scans every lane.
const NAMES_SCANNED_MAX: u64 = 5_000;

/// How many headers are read at a time.
const HEADERS_PER_READ: u64 = 1_000;

/// Ends the key in a transaction id. No name contains a control character.
const KEY_END: char = '\u{1f}';

impl State {
    /// Stores a trace for a week and returns its id. `None` if the lane does not exist.
    pub(crate) async fn record_trace(&self, trace: Trace) -> Result<Option<u128>, RequestError> {
        if !self
            .lanes
            .router
            .at_slot(trace.lane.slot(), HasLane(trace.lane))
            .await?
        {
            return Ok(None);
        }
        let id = rand::random();
        let message = key_of_message(trace.lane, &trace.transaction_id);
        let mut pushes = vec![self.trace_item("traces", &message, &message, id, &trace).await?];
        for name in &trace.names {
            pushes.push(self.trace_item("trace-names", name, &message, id, &trace).await?);
        }
        let request = TransactRequest {
            pushes,
            ..TransactRequest::default()
        };
        match self.transactions.transact(request).await?.outcome {
            TransactOutcome::Committed { .. } => Ok(Some(id)),
            // Without acks, leases or deduplication, nothing can roll the transaction back.
            TransactOutcome::RolledBack(why) => Err(unexpected(&why)),
        }
    }

    /// Builds the message that stores `trace` under `key` in the hidden queue `kind`. Creates that queue on
    /// first use.
    async fn trace_item(
        &self,
        kind: &str,
        key: &str,
        message: &str,
        id: u128,
        trace: &Trace,
    ) -> Result<PushItem, RequestError> {
        let queue = format!("{HIDDEN_QUEUE}{kind}");
        if self.lanes.known_queue(&queue).is_none() {
            let patch = SettingsPatch {
                retention_enabled: Patch::Set(true),
                retention_seconds: Patch::Set(RETENTION_SECONDS),
                dedup_window_seconds: Patch::Set(0),
                ..SettingsPatch::keep()
            };
            let request = ConfigureRequest {
                queue: queue.as_str().into(),
                patch,
                merge: false,
            };
            self.lanes.configure(request).await?;
        }
        Ok(PushItem {
            queue: queue.into(),
            lane: lane_of(key).into(),
            transaction_id: format!("{key}{KEY_END}{message}").into(),
            trace_id: Some(id),
            producer: None,
            payload: trace.body.clone(),
        })
    }

    /// The traces of a message, or those with a name, newest first. See [`SCANNED_MAX`] for the limit.
    pub(crate) async fn traces(
        &self,
        filter: TraceFilter,
        skip: usize,
        limit: usize,
    ) -> Result<TracePage, RequestError> {
        self.trace_reader(filter, skip, limit).await?.read().await
    }

    pub(crate) async fn trace_reader(
        &self,
        filter: TraceFilter,
        skip: usize,
        limit: usize,
    ) -> Result<TraceReader, RequestError> {
        self.lanes.router.catalog_up_to_date().await?;
        let (kind, key) = match filter {
            TraceFilter::Message(lane, id) => ("traces", key_of_message(lane, &id)),
            TraceFilter::Name(name) => ("trace-names", name.to_string()),
        };
        let queue = self.lanes.known_queue(&format!("{HIDDEN_QUEUE}{kind}"));
        let page = queue.map(|queue| FindTraces {
            queue: queue.id,
            lane: lane_of(&key),
            key: format!("{key}{KEY_END}"),
            skip,
            limit,
            bytes_max: self.lanes.replicas.limits.pop_bytes_max,
        });
        Ok(TraceReader::new(Lanes::clone(&self.lanes), page))
    }

    /// The number of trace names and a page of them, most recently used first. See [`NAMES_SCANNED_MAX`] for
    /// the limit.
    pub(crate) async fn trace_names(
        &self,
        skip: usize,
        limit: usize,
    ) -> Result<(usize, Vec<TraceName>), RequestError> {
        self.lanes.router.catalog_up_to_date().await?;
        let Some(queue) = self.lanes.known_queue(&format!("{HIDDEN_QUEUE}trace-names")) else {
            return Ok((0, Vec::new()));
        };
        let parts = self.lanes.router.ask_all(ListTraceNames(queue.id)).await?;
        let mut names = parts.concat();
        names.sort_by(|one, other| {
            (Reverse(one.newest), &one.name).cmp(&(Reverse(other.newest), &other.name))
        });
        let total = names.len();
        Ok((total, names.into_iter().skip(skip).take(limit).collect()))
    }
}

/// The key of a message's traces. The transaction id is hashed, because it may be too long for a key.
fn key_of_message(lane: LaneId, transaction_id: &str) -> String {
    format!("{lane}-{:016x}", content_hash(&[transaction_id.as_bytes()]))
}

fn lane_of(key: &str) -> String {
    (content_hash(&[key.as_bytes()]) % LANES).to_string()
}

/// Asks a partition's leader whether a lane exists.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HasLane(LaneId);

impl AtLeader for HasLane {
    const WRITES: bool = false;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let has = move |running: &Running| running.machine.lane(self.0).is_some();
        replicas.own_partition(group)?.look_linear(has).await
    }
}

/// Asks a partition's leader for a page of the traces that one lane holds under a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindTraces {
    queue: QueueId,
    lane: String,
    key: String,
    skip: usize,
    limit: usize,
    bytes_max: u64,
}

impl AtLeader for FindTraces {
    const WRITES: bool = false;
    type Answer = TracePage;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<TracePage, RequestError> {
        let partition = replicas.own_partition(group)?;
        let (queue, lane) = (self.queue, self.lane.clone());
        let bounds = move |running: &Running| {
            let lane = running.machine.lane_id(queue, &lane)?;
            let view = running.machine.lane(lane)?;
            Some((lane, view.head, view.tail))
        };
        let Some(bounds) = partition.look_linear(bounds).await? else {
            return Ok(TracePage::default());
        };
        read(partition, move |payloads| self.page(payloads, bounds)).await
    }
}

impl FindTraces {
    fn page(
        &self,
        payloads: &PayloadStore,
        (lane, head, tail): (LaneId, Offset, Offset),
    ) -> Result<TracePage, PayloadError> {
        let mut found = Vec::new();
        newest_first(payloads, (lane, head, tail), SCANNED_MAX, |header| {
            if header.transaction_id.starts_with(&self.key) {
                found.push(header.offset);
            }
        })?;
        let (mut traces, mut bytes) = (Vec::new(), 0);
        for offset in found.iter().skip(self.skip).take(self.limit) {
            if bytes >= self.bytes_max {
                break;
            }
            for message in payloads.read(lane, *offset, offset.plus(1), u64::MAX)? {
                bytes += message.payload.len() as u64;
                traces.push(to_message(lane, message));
            }
        }
        Ok(TracePage {
            total: found.len(),
            traces,
        })
    }
}

/// Asks a partition's leader for the names of its traces.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ListTraceNames(QueueId);

impl AtLeader for ListTraceNames {
    const WRITES: bool = false;
    type Answer = Vec<TraceName>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Vec<TraceName>, RequestError> {
        let partition = replicas.own_partition(group)?;
        let lanes = move |running: &Running| {
            let lanes = running.machine.lanes_of(self.0);
            lanes
                .map(|(lane, view)| (lane, view.head, view.tail))
                .collect::<Vec<_>>()
        };
        let lanes = partition.look_linear(lanes).await?;
        read(partition, move |payloads| {
            let mut names = Names::default();
            for lane in lanes {
                newest_first(payloads, lane, NAMES_SCANNED_MAX, |header| names.count(header))?;
            }
            Ok(names.0.into_values().map(|(name, _)| name).collect())
        })
        .await
    }
}

/// The counts for each trace name, and the distinct messages that its traces are about.
#[derive(Default)]
struct Names(BTreeMap<String, (TraceName, HashSet<String>)>);

impl Names {
    fn count(&mut self, header: &StoredHeader) {
        let Some((name, message)) = header.transaction_id.split_once(KEY_END) else {
            return;
        };
        let (found, messages) = self.0.entry(name.to_owned()).or_insert_with(|| {
            let none = TraceName {
                name: name.to_owned(),
                traces: 0,
                messages: 0,
                newest: WallTime(0),
            };
            (none, HashSet::new())
        });
        messages.insert(message.to_owned());
        found.traces += 1;
        found.messages = messages.len() as u64;
        found.newest = found.newest.max(header.wall);
    }
}

/// Calls `visit` with the newest `count_max` headers of a lane, newest first.
fn newest_first(
    payloads: &PayloadStore,
    (lane, head, tail): (LaneId, Offset, Offset),
    count_max: u64,
    mut visit: impl FnMut(&StoredHeader),
) -> Result<(), PayloadError> {
    let head = head.max(Offset(tail.0.saturating_sub(count_max)));
    let mut end = tail;
    while end > head {
        let from = head.max(Offset(end.0.saturating_sub(HEADERS_PER_READ)));
        payloads
            .headers(lane, from, end, usize::MAX)?
            .iter()
            .rev()
            .for_each(&mut visit);
        end = from;
    }
    Ok(())
}

/// Runs `read` on a blocking thread.
async fn read<T: Send + 'static>(
    partition: &Arc<PartitionHandle>,
    read: impl FnOnce(&PayloadStore) -> Result<T, PayloadError> + Send + 'static,
) -> Result<T, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    scan_blocking(&*vfs, move || read(&stores.payloads))
        .await
        .map_err(|error| unreadable(&error))?
        .map_err(|error| unreadable(&error))
}
