//! Traces are messages of two queues that no client can name: of one by the message that they are about, of the other once for
//! each of their names. The lanes go by hash, so that their number is bounded; the transaction id begins with what a trace is
//! found by.

mod reader;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use laneway_core::catalog::{Patch, SettingsPatch};
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId};
use laneway_core::settings::HIDDEN_QUEUE;
use laneway_core::time::WallTime;
use laneway_raft::run_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use laneway_storage::payload::{PayloadError, PayloadStore, StoredHeader};
use serde::{Deserialize, Serialize};

pub use self::reader::TraceReader;
use super::Lanes;
use super::pop::to_message;
use crate::api::{
    ConfigureRequest, PushItem, RequestError, Trace, TraceFilter, TraceName, TracePage, TransactOutcome,
    TransactRequest,
};
use crate::hash::content_hash;
use crate::routing::{AtLeader, unexpected, unreadable};

/// Lanes of each of the two queues.
const LANES: u64 = 256;

/// How long a trace is kept.
const RETENTION_SECONDS: u64 = 7 * 24 * 3600;

/// Traces of a lane that are looked at, the newest.
const LOOKED_AT_MAX: u64 = 100_000;

/// The same for a listing of names, which looks at all lanes.
const NAMES_LOOKED_AT_MAX: u64 = 5_000;

/// Headers read in one go.
const HEADERS_PER_READ: u64 = 1_000;

/// Ends what a trace is found by. No name has a control character.
const END: char = '\u{1f}';

impl Lanes {
    /// Keeps a trace for a week and says its id; `None` when there is no such lane.
    pub(crate) async fn record_trace(&self, trace: Trace) -> Result<Option<u128>, RequestError> {
        if !self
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
        match self.transact(request).await?.outcome {
            TransactOutcome::Committed { .. } => Ok(Some(id)),
            // There is nothing that could be refused.
            TransactOutcome::RolledBack(why) => Err(unexpected(&why)),
        }
    }

    /// A message of the queue `kind`, found by `key`.
    async fn trace_item(
        &self,
        kind: &str,
        key: &str,
        message: &str,
        id: u128,
        trace: &Trace,
    ) -> Result<PushItem, RequestError> {
        let queue = format!("{HIDDEN_QUEUE}{kind}");
        if self.known_queue(&queue).is_none() {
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
            self.configure(request).await?;
        }
        Ok(PushItem {
            queue: queue.into(),
            lane: lane_of(key).into(),
            transaction_id: format!("{key}{END}{message}").into(),
            trace_id: Some(id),
            producer: None,
            payload: trace.body.clone(),
        })
    }

    /// Traces of a message, or with a name, newest first. Of very many only the newest are looked at.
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
        self.router.catalog_up_to_date().await?;
        let (kind, key) = match filter {
            TraceFilter::Message(lane, id) => ("traces", key_of_message(lane, &id)),
            TraceFilter::Name(name) => ("trace-names", name.to_string()),
        };
        let queue = self.known_queue(&format!("{HIDDEN_QUEUE}{kind}"));
        let page = queue.map(|queue| FindTraces {
            queue: queue.id,
            lane: lane_of(&key),
            key: format!("{key}{END}"),
            skip,
            limit,
            bytes_max: self.replicas.limits.pop_bytes_max,
        });
        Ok(TraceReader::new(self.clone(), page))
    }

    /// Names of traces, the newest first, and how many there are. Of very many traces only the newest are looked at.
    pub(crate) async fn trace_names(
        &self,
        skip: usize,
        limit: usize,
    ) -> Result<(usize, Vec<TraceName>), RequestError> {
        self.router.catalog_up_to_date().await?;
        let Some(queue) = self.known_queue(&format!("{HIDDEN_QUEUE}trace-names")) else {
            return Ok((0, Vec::new()));
        };
        let parts = self.router.ask_all(ListTraceNames(queue.id)).await?;
        let mut names = parts.concat();
        names.sort_by(|one, other| {
            (Reverse(one.newest), &one.name).cmp(&(Reverse(other.newest), &other.name))
        });
        let total = names.len();
        Ok((total, names.into_iter().skip(skip).take(limit).collect()))
    }
}

/// What traces of a message are found by: a transaction id may be too long for it.
fn key_of_message(lane: LaneId, transaction_id: &str) -> String {
    format!("{lane}-{:016x}", content_hash(&[transaction_id.as_bytes()]))
}

fn lane_of(key: &str) -> String {
    (content_hash(&[key.as_bytes()]) % LANES).to_string()
}

/// Whether there is a lane.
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

/// A page of the traces of one lane that are found by a key.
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
        let span = move |running: &Running| {
            let lane = running.machine.lane_id(queue, &lane)?;
            let view = running.machine.lane(lane)?;
            Some((lane, view.head, view.tail))
        };
        let Some(span) = partition.look_linear(span).await? else {
            return Ok(TracePage::default());
        };
        read(partition, move |payloads| self.page(payloads, span)).await
    }
}

impl FindTraces {
    fn page(
        &self,
        payloads: &PayloadStore,
        (lane, head, tail): (LaneId, Offset, Offset),
    ) -> Result<TracePage, PayloadError> {
        let mut found = Vec::new();
        newest_first(payloads, (lane, head, tail), LOOKED_AT_MAX, |header| {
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

/// The names of the traces of a partition.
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
                newest_first(payloads, lane, NAMES_LOOKED_AT_MAX, |header| names.count(header))?;
            }
            Ok(names.0.into_values().map(|(name, _)| name).collect())
        })
        .await
    }
}

/// By name, with the messages that its traces are about.
#[derive(Default)]
struct Names(BTreeMap<String, (TraceName, HashSet<String>)>);

impl Names {
    fn count(&mut self, header: &StoredHeader) {
        let Some((name, message)) = header.transaction_id.split_once(END) else {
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

/// Shows the headers of a lane, but for those before its `count_max` newest.
fn newest_first(
    payloads: &PayloadStore,
    (lane, head, tail): (LaneId, Offset, Offset),
    count_max: u64,
    mut show: impl FnMut(&StoredHeader),
) -> Result<(), PayloadError> {
    let head = head.max(Offset(tail.0.saturating_sub(count_max)));
    let mut end = tail;
    while end > head {
        let from = head.max(Offset(end.0.saturating_sub(HEADERS_PER_READ)));
        payloads
            .headers(lane, from, end, usize::MAX)?
            .iter()
            .rev()
            .for_each(&mut show);
        end = from;
    }
    Ok(())
}

/// Reads where blocking is allowed.
async fn read<T: Send + 'static>(
    partition: &Arc<PartitionHandle>,
    read: impl FnOnce(&PayloadStore) -> Result<T, PayloadError> + Send + 'static,
) -> Result<T, RequestError> {
    let stores = partition.stores()?;
    let vfs = Arc::clone(&stores.vfs);
    run_blocking(&*vfs, move || read(&stores.payloads))
        .await
        .map_err(|error| unreadable(&error))?
        .map_err(|error| unreadable(&error))
}
