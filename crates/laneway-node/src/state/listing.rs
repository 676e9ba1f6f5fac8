//! Listings and counts of the state store. Each partition is read at its own moment, so a page is not a
//! snapshot.

mod packed;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::ids::{BundleId, LaneId, PartitionId};
use laneway_core::partition::StateCounts;
use laneway_core::reply::Refusal;
use laneway_core::state::{Clock, Key, Kind, Record, StreamScope};
use laneway_core::time::{Stamps, WallTime};
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Running};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::packed::Packs;
use super::sizes::page_bytes;
use super::{Fetch, Found, Response, SCHEDULES_NAMESPACE, StateStore};
use crate::api::RequestError;
use crate::budget;
use crate::routing::{AtLeader, RetryDeadline, refused};
use crate::transactions::values::Read;

/// A page ends with the row that reaches this many bytes.
const PAGE_BYTES: u64 = 4 << 20;

/// The records that a partition examines for one page.
const EXAMINED_MAX: usize = 50_000;

/// Rows in key order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing<T> {
    pub rows: Vec<(String, T)>,
    /// If there may be more rows, they come after this name.
    pub next: Option<String>,
}

impl<T> Listing<T> {
    pub(super) fn empty() -> Self {
        Self {
            rows: Vec::new(),
            next: None,
        }
    }

    /// Keeps the first `count` rows.
    pub(super) fn truncate(&mut self, count: usize) {
        if count < self.rows.len() {
            self.rows.truncate(count);
            self.next = self.rows.last().map(|(name, _)| name.clone());
        }
    }

    /// Joins the pages of all partitions, as far as each of them reaches. `add` combines two rows of one
    /// name.
    pub(super) fn merge(pages: Vec<Self>, limit: usize, add: impl Fn(&mut T, T)) -> Self {
        let next = pages.iter().filter_map(|page| page.next.clone()).min();
        let mut rows = BTreeMap::new();
        for (name, row) in pages.into_iter().flat_map(|page| page.rows) {
            match rows.get_mut(&name) {
                Some(same) => add(same, row),
                None if next.as_ref().is_none_or(|next| name <= *next) => drop(rows.insert(name, row)),
                None => {}
            }
        }
        let mut merged = Self {
            rows: rows.into_iter().collect(),
            next,
        };
        merged.truncate(limit);
        merged
    }
}

impl Listing<Found> {
    fn truncate_to_bytes(&mut self, bytes_max: u64) {
        let mut bytes = 0;
        let starts_in_room = |(_, row): &&(String, Found)| {
            bytes += row.bytes();
            bytes - row.bytes() < bytes_max
        };
        let count = self.rows.iter().take_while(starts_in_room).count();
        self.truncate(count);
    }
}

/// A namespace, a queue with timers, or a lane with stream state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scope {
    pub records: u64,
    /// Of stream state: the lane's name, and its last write.
    pub lane: Option<(String, WallTime)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSummary {
    pub counts: StateCounts,
    /// For how long the first timer has been waiting to fire. A postponed one counts only while its next
    /// attempt is due.
    pub timer_lag_us: u64,
}

impl StateSummary {
    /// The sums of the counts, and the largest lag.
    pub fn total(parts: &[Self]) -> Self {
        let mut total = Self::default();
        for part in parts {
            total.counts += part.counts;
            total.timer_lag_us = total.timer_lag_us.max(part.timer_lag_us);
        }
        total
    }
}

impl<'a> StateStore<'a> {
    /// The live records whose keys start with `prefix`, by name. `limit` is at least 1.
    pub fn list(
        self,
        prefix: Key,
        after: Option<&str>,
        limit: usize,
        fetch: Fetch,
    ) -> Response<'a, Listing<Found>> {
        let (router, after) = (&self.0.lanes.router, after.map(str::to_owned));
        Box::pin(async move {
            let lane = prefix.lane();
            let sources = if lane.is_some() {
                1
            } else {
                u64::from(router.slots().count())
            };
            let room = PAGE_BYTES.min(4 * PAGE_BYTES / sources);
            let grant =
                budget::reserve_exactly(sources * page_bytes(prefix.kind(), fetch, limit, room)).await?;
            let request = ListRecords {
                prefix,
                after,
                limit,
                fetch,
                room,
            };
            let pages = match lane {
                Some(lane) => vec![router.at_slot(lane.slot(), request).await?],
                None => router.ask_all(request).await?,
            };
            let mut page = Listing::merge(pages, limit, |_, _| {});
            page.truncate_to_bytes(PAGE_BYTES);
            grant.keep(page.rows.iter().map(|(_, row)| row.bytes()).sum());
            Ok(page)
        })
    }

    /// As [`Self::list`], for a KV namespace as clients see it, which may also have the permits of locks.
    pub fn list_keys(
        self,
        prefix: Key,
        after: Option<&str>,
        limit: usize,
        fetch: Fetch,
    ) -> Response<'a, Listing<Found>> {
        let Some(permits) = prefix.among_permits() else {
            return self.list(prefix, after, limit, fetch);
        };
        let [permits, plain] = [permits, prefix].map(|prefix| self.list(prefix, after, limit, fetch));
        Box::pin(async move {
            let mut page = Listing::merge(vec![permits.await?, plain.await?], limit, |_, _| {});
            page.truncate_to_bytes(PAGE_BYTES);
            Ok(page)
        })
    }

    /// The namespaces, or the queues that have timers.
    pub fn scopes(self, kind: Kind, after: Option<&str>, limit: usize) -> Response<'a, Listing<Scope>> {
        let after = after.max((kind == Kind::Kv).then_some(SCHEDULES_NAMESPACE));
        self.list_scopes(ListScopes {
            prefix: kind.prefix().to_owned(),
            after: after.map(str::to_owned),
            limit,
            written_by: None,
        })
    }

    /// The lanes on which `scope`'s query has state, named by their ids. `scope.lane` is ignored.
    pub fn lanes_with_state(
        self,
        scope: StreamScope,
        after: Option<LaneId>,
        limit: usize,
        untouched_ms: Option<u64>,
    ) -> Response<'a, Listing<Scope>> {
        let request = ListScopes {
            prefix: format!("{}{}", Kind::Stream.prefix(), scope.of_all_lanes()),
            after: after.map(|lane| format!("{:016x}", lane.0)),
            limit,
            written_by: untouched_ms.map(|ms| WallTime(self.now().0.saturating_sub(ms.saturating_mul(1000)))),
        };
        Box::pin(async move {
            let mut listing = self.list_scopes(request).await?;
            for name in listing
                .rows
                .iter_mut()
                .map(|(name, _)| name)
                .chain(&mut listing.next)
            {
                *name = u64::from_str_radix(name, 16).unwrap_or_default().to_string();
            }
            Ok(listing)
        })
    }

    fn list_scopes(self, request: ListScopes) -> Response<'a, Listing<Scope>> {
        Box::pin(async move {
            let (limit, _memory) = (request.limit, budget::reserve_for_listing().await?);
            let pages = self.0.lanes.router.ask_all(request).await?;
            Ok(Listing::merge(pages, limit, |sum, part| {
                sum.records += part.records
            }))
        })
    }

    /// The summary of the whole cluster.
    pub fn summary(self) -> Response<'a, StateSummary> {
        Box::pin(async move { Ok(StateSummary::total(&self.partition_summaries().await?)) })
    }

    pub fn partition_summaries(self) -> Response<'a, Vec<StateSummary>> {
        Box::pin(self.0.lanes.router.ask_all(CountState))
    }

    /// How many timers this process has fired, and how many attempts it has postponed.
    pub fn timer_totals(self) -> (u64, u64) {
        let shared = self.0;
        (
            shared.timers_fired.load(Ordering::Relaxed),
            shared.timers_postponed.load(Ordering::Relaxed),
        )
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListRecords {
    prefix: Key,
    after: Option<String>,
    limit: usize,
    fetch: Fetch,
    room: u64,
}

impl AtLeader for ListRecords {
    const WRITES: bool = false;
    type Answer = Listing<Found>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let (partition, fetch, room) = (replicas.own_partition(group)?, self.fetch, self.room);
        let (page, packs, now) = self.find_after_commits(replicas, partition).await?;
        let Listing { rows, next } = self.add_packed(partition, page, packs, now).await?;
        let (names, records): (Vec<_>, _) = rows
            .into_iter()
            .map(|(name, record)| (name, (record, fetch)))
            .unzip();
        let found = Read {
            records,
            now,
            room,
            frames: Bytes::new(),
        }
        .run_to_show(replicas, partition)
        .await?;
        let rows = names
            .into_iter()
            .zip(found)
            .map(|(name, found)| Ok((name, found?)));
        let mut page = Listing {
            rows: rows.collect::<Result<_, RequestError>>()?,
            next,
        };
        page.truncate_to_bytes(room);
        Ok(page)
    }
}

impl ListRecords {
    /// Reads the page once the transactions that were in doubt at the start have ended. It ignores later
    /// ones, which were not decided when the listing began, so a stream of them cannot starve it.
    async fn find_after_commits(
        &self,
        replicas: &Replicas,
        partition: &PartitionHandle,
    ) -> Result<(Listing<Arc<Record>>, Packs, Stamps), RequestError> {
        // A gateway waits `leader_wait_ms` for a forwarded read, and the error should reach it before then.
        let timeout = Duration::from_millis(replicas.limits.leader_wait_ms / 4 * 3);
        let mut retry = RetryDeadline::new(&replicas.limits).no_longer_than(Instant::now() + timeout);
        let here = partition.id;
        let mut awaited: Option<Vec<BundleId>> = None;
        loop {
            let request = self.clone();
            let read = move |running: &Running| {
                let mut pending = awaited.unwrap_or_else(|| request.in_doubt(running, here));
                pending.retain(|id| running.machine.prepared(*id).is_some());
                if !pending.is_empty() {
                    return Err(pending);
                }
                let packs = running
                    .machine
                    .key_packs_to_list(&request.prefix, &request.start());
                Ok((request.find(running), packs, running.now()))
            };
            match partition.look_linear(read).await? {
                Ok(page) => return Ok(page),
                Err(pending) => awaited = Some(pending),
            }
            if !retry.wait().await {
                return Err(refused(Refusal::BundlePending));
            }
        }
    }

    /// The transactions that are prepared to write a listed KV key, and may have committed in another
    /// partition. One that this partition coordinates is still undecided.
    fn in_doubt(&self, running: &Running, here: PartitionId) -> Vec<BundleId> {
        let machine = &running.machine;
        let is_listed = |key: &Key| key.kind() == Kind::Kv && self.includes(key);
        let is_participant = |id: &BundleId| machine.prepared(*id).is_some_and(|part| part.decider != here);
        machine
            .prepared_writers(is_listed)
            .filter(is_participant)
            .collect()
    }

    fn includes(&self, key: &Key) -> bool {
        key.as_str().starts_with(self.prefix.as_str())
            && self.after.as_deref().is_none_or(|after| key.name() > after)
    }

    /// The lowest key that the page may have.
    fn start(&self) -> String {
        // No name lies between `after` and `after` with a NUL appended.
        let after = self
            .after
            .as_ref()
            .map(|after| format!("{}\0{after}\0", self.prefix.kind_and_scope()));
        after.unwrap_or_default().max(self.prefix.as_str().to_owned())
    }

    /// The page of the records in memory.
    fn find(&self, running: &Running) -> Listing<Arc<Record>> {
        let (prefix, now, mut page) = (&self.prefix, running.now(), Listing::empty());
        let records = running.machine.records_from(&self.start());
        for (examined, record) in
            (1..).zip(records.take_while(|record| record.key.as_str().starts_with(prefix.as_str())))
        {
            if !record.id.is_expired(now) {
                page.rows.push((record.key.name().to_owned(), Arc::clone(record)));
            }
            if page.rows.len() > self.limit || examined == EXAMINED_MAX {
                page.next = Some(record.key.name().to_owned());
                break;
            }
        }
        page.truncate(self.limit);
        page
    }
}

/// Names are what follows `prefix`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListScopes {
    prefix: String,
    after: Option<String>,
    limit: usize,
    /// Only stream state whose last write is no later.
    written_by: Option<WallTime>,
}

impl AtLeader for ListScopes {
    const WRITES: bool = false;
    type Answer = Listing<Scope>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        replicas
            .own_partition(group)?
            .look_linear(move |running| self.find(running))
            .await
    }
}

impl ListScopes {
    fn find(&self, running: &Running) -> Listing<Scope> {
        let (machine, mut page, mut examined) = (&running.machine, Listing::empty(), 0);
        let after = self.after.as_ref().map(|after| format!("{after}\0"));
        for (scope, size) in machine.scopes_from(&format!("{}{}", self.prefix, after.unwrap_or_default())) {
            let Some(name) = scope.strip_prefix(&self.prefix) else {
                break;
            };
            let mut records = machine
                .records_from(scope)
                .take_while(|record| record.key.kind_and_scope() == scope)
                .peekable();
            let lane = records.peek().and_then(|record| machine.lane(record.key.lane()?));
            let lane = lane.map(|lane| {
                let times = records.inspect(|_| examined += 1).map(|record| record.time);
                (lane.name.to_owned(), times.max().unwrap_or_default())
            });
            if self
                .written_by
                .is_none_or(|by| lane.as_ref().is_some_and(|(_, written)| *written <= by))
            {
                page.rows.push((
                    name.to_owned(),
                    Scope {
                        records: size.records,
                        lane,
                    },
                ));
            }
            examined += 1;
            if page.rows.len() > self.limit || examined >= EXAMINED_MAX {
                page.next = Some(name.to_owned());
                break;
            }
        }
        page.truncate(self.limit);
        page
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountState;

impl AtLeader for CountState {
    const WRITES: bool = false;
    type Answer = StateSummary;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<StateSummary, RequestError> {
        let count = |running: &Running| {
            let first = running.machine.records_by_deadline(Clock::Due).next();
            StateSummary {
                counts: running.machine.state_counts(),
                timer_lag_us: first.map_or(0, |timer| running.now().wall.0.saturating_sub(timer.id.deadline)),
            }
        };
        replicas.own_partition(group)?.look_linear(count).await
    }
}
