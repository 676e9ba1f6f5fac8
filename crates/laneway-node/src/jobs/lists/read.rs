//! Reading a page of a job's list. All reads are linearizable.

use std::ops::Range;

use bytes::Bytes;
use laneway_core::ids::{LaneId, Offset, PartitionId, QueueId, Slot};
use laneway_core::messages::ReceiptError;
use laneway_core::messages::jobs::{JobId, JobLists, ListKind, PackKey, PackView};
use laneway_core::partition::MessageTables;
use laneway_core::time::Stamps;
use laneway_replica::Replicas;
use laneway_storage::codec;
use laneway_storage::payload::StoredMessage;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::append::ENTRY_BYTES_MAX;
use super::packed::PackedLists;
use super::{Entry, Run, StoredEntry};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::budget;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::{Receipt, SettleError, WallTime};
use crate::routing::{AtLeader, unexpected};

const PAGE_ENTRIES_MAX: u32 = 128;

/// Lists may move to a pack, and that pack to another, between finding and reading them.
const READS_MAX: usize = 3;

/// What a page takes for each entry beside its frame, until it is in a response.
const ENTRY_BYTES: u64 = 256;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Whose {
    /// The gateway has checked that the caller may read this queue. A later job with the id may be in
    /// another.
    Job(QueueId, JobId),
    Delivery(QueueId, Receipt),
}

impl Whose {
    fn slot(self) -> Slot {
        match self {
            Self::Job(_, id) => id.slot(),
            Self::Delivery(_, receipt) => receipt.position.lane.slot(),
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadList {
    pub(super) whose: Whose,
    pub(super) kind: ListKind,
    /// The lists that `places` are in. If the job was replaced and has others, the page is their first.
    pub(super) base: Option<LaneId>,
    pub(super) places: Range<u32>,
    pub(super) bytes_max: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page<T> {
    pub(super) base: Option<LaneId>,
    pub(super) from: u32,
    pub(super) entries: Vec<(WallTime, Run, T)>,
    /// Whether more entries of the wanted places follow. If it has none, the first exceeds `bytes_max`.
    pub(super) has_more: bool,
    /// Changes whenever the job's record has an event to tell.
    pub(super) version: u64,
}

/// Where a job's lists are.
enum Location {
    Lanes(JobLists),
    /// The packs that may hold them.
    Packs(QueueId, JobId, Vec<PackView>),
    Nowhere,
}

impl AtLeader for ReadList {
    const WRITES: bool = false;
    type Answer = Result<Page<Bytes>, ReceiptError>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let mut page = self.read(&leader).await;
        for _ in 1..READS_MAX {
            if page.as_ref().is_err_and(|error| error.is(ErrorCode::Retry)) {
                page = self.read(&leader).await;
            }
        }
        page
    }
}

impl ReadList {
    async fn read(&self, leader: &Leader<'_>) -> Result<Result<Page<Bytes>, ReceiptError>, RequestError> {
        let whose = self.whose;
        let (location, told) = match leader.query(move |tables, now| find(tables, whose, now)).await? {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let mut page = match location {
            Location::Lanes(lists) => self.read_lane(leader, &lists).await?,
            Location::Packs(queue, id, views) => {
                let found = leader.packed_lists(views, queue, id).await?;
                found.map_or_else(Page::default, |(.., lists)| self.read_packed(&lists))
            }
            Location::Nowhere => Page::default(),
        };
        page.version = xxh3_64(&codec::encode(&(told, page.base)));
        Ok(Ok(page))
    }

    async fn read_lane(&self, leader: &Leader<'_>, lists: &JobLists) -> Result<Page<Bytes>, RequestError> {
        let (lane, list, bytes_max) = (lists.lane(self.kind), lists.list(self.kind), self.bytes_max);
        let places = self.places_in(lists.base, list.length);
        if places.is_empty() {
            return Ok(self.page(lists.base, places, []));
        }
        let end = places.end.min(places.start.saturating_add(PAGE_ENTRIES_MAX));
        let (from, to) = (list.offset(places.start), list.offset(end));
        let found = match leader.stores.payloads.read_cached(lane, from, to, bytes_max) {
            Some(found) => found,
            None => {
                leader
                    .on_disk(move |store| store.read(lane, from, to, bytes_max))
                    .await?
            }
        };
        Ok(self.page(lists.base, places, stored_entries(found, from)?))
    }

    fn read_packed(&self, lists: &PackedLists) -> Page<Bytes> {
        let list = lists.list(self.kind);
        let places = self.places_in(lists.base, u32::try_from(list.len()).unwrap_or(u32::MAX));
        let entries = list.iter().skip(places.start as usize).cloned();
        self.page(lists.base, places, entries)
    }

    /// The wanted places of a list with this base and length.
    fn places_in(&self, base: LaneId, length: u32) -> Range<u32> {
        if self.base.is_some_and(|wanted| wanted != base) {
            return 0..length;
        }
        self.places.start..self.places.end.min(length)
    }

    /// `entries` begin at the first of `places`.
    fn page(
        &self,
        base: LaneId,
        places: Range<u32>,
        entries: impl IntoIterator<Item = StoredEntry>,
    ) -> Page<Bytes> {
        let mut bytes = 0;
        let entries = entries
            .into_iter()
            .take(places.len().min(PAGE_ENTRIES_MAX as usize));
        let entries = Vec::from_iter(entries.take_while(|(.., sealed)| {
            bytes += sealed.len() as u64;
            bytes <= self.bytes_max
        }));
        Page {
            base: Some(base),
            from: places.start,
            has_more: entries.len() < places.len(),
            entries,
            version: 0,
        }
    }
}

/// The frames that a read of a list's lane has found. Fails unless they begin at `from` and have no gap.
pub(super) fn stored_entries(
    found: Vec<StoredMessage>,
    from: Offset,
) -> Result<Vec<StoredEntry>, RequestError> {
    if found.is_empty() || (0..).zip(&found).any(|(at, it)| it.offset != from.plus(at)) {
        let message = "the job's entries were moved or deleted while they were read; retry";
        return Err(RequestError::of(
            ErrorClass::Unavailable,
            ErrorCode::Retry,
            message,
        ));
    }
    found
        .into_iter()
        .map(|it| Some((it.wall, Run::from_frame_id(&it.transaction_id)?, it.payload)))
        .collect::<Option<_>>()
        .ok_or_else(|| unexpected(&"an entry without its run"))
}

/// Also returns a hash of what the job's record can tell, if that is in memory.
fn find(tables: &MessageTables, whose: Whose, now: Stamps) -> Result<(Location, Option<u64>), ReceiptError> {
    let (queue, id) = match whose {
        Whose::Job(queue, id) => (queue, id),
        Whose::Delivery(queue, receipt) => {
            tables.check_receipt(queue, receipt, now.lease)?;
            let id = tables.job_id_at(queue, receipt.position);
            let lists = id.and_then(|id| tables.job_lists(id)).cloned();
            return Ok((lists.map_or(Location::Nowhere, Location::Lanes), None));
        }
    };
    let told = tables.job_view(id, now.wall).map(|job| {
        let run = job.record.details.as_ref().and_then(|it| it.attempts.last());
        xxh3_64(&codec::encode(&(
            job.state,
            run.map(Run::of),
            job.record.sleep_state().sleeps,
            job.record.values(),
        )))
    });
    let location = match tables.job_lists(id) {
        Some(lists) if lists.queue == queue => Location::Lanes(lists.clone()),
        None if told.is_none() => Location::Packs(
            queue,
            id,
            tables.packs_with(id.slot(), PackKey::id(id.0), now.wall),
        ),
        _ => Location::Nowhere,
    };
    Ok((location, told))
}

impl Jobs {
    /// The page has an entry if there is any, even one that exceeds `bytes_max`.
    pub(super) async fn read_list(&self, mut read: ReadList) -> Result<Page<Entry>, RequestError> {
        loop {
            let grant = budget::reserve_exactly(read.bytes_max + ENTRY_BYTES * u64::from(PAGE_ENTRIES_MAX));
            let grant = grant.await?;
            let page = Box::pin(self.router.at_slot(read.whose.slot(), read.clone())).await?;
            let page = page.map_err(|why| failed(SettleError::Rejected(why).into()))?;
            if page.entries.is_empty() && page.has_more {
                if read.bytes_max >= ENTRY_BYTES_MAX {
                    return Err(unexpected(&"an entry above the limit"));
                }
                (read.bytes_max, read.places) = (ENTRY_BYTES_MAX, page.from..page.from + 1);
                read.base = page.base;
                continue;
            }
            let sizes = page
                .entries
                .iter()
                .map(|(.., frame)| frame.len() as u64 + ENTRY_BYTES);
            grant.keep(sizes.sum());
            // The read of one large entry cannot tell.
            let has_more = page.has_more || read.bytes_max == ENTRY_BYTES_MAX && !page.entries.is_empty();
            let entries = page
                .entries
                .into_iter()
                .map(|(at, run, sealed)| Ok((at, run, self.open_entry(sealed)?)));
            return Ok(Page {
                entries: entries.collect::<Result<_, RequestError>>()?,
                base: page.base,
                from: page.from,
                has_more,
                version: page.version,
            });
        }
    }

    fn open_entry(&self, mut sealed: Bytes) -> Result<Entry, RequestError> {
        self.keyring.open_body(&mut sealed)?;
        codec::decode(&sealed).map_err(|error| unexpected(&error))
    }
}
