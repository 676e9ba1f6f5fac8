//! Reading a page of a job's list. All reads are linearizable.

use std::ops::Range;

use bytes::Bytes;
use laneway_core::ids::{LaneId, PartitionId, QueueId, Slot};
use laneway_core::messages::ReceiptError;
use laneway_core::messages::jobs::{JobId, JobLists, ListKind};
use laneway_core::partition::MessageTables;
use laneway_core::time::Stamps;
use laneway_replica::Replicas;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::append::ENTRY_BYTES_MAX;
use super::{Entry, Run};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::budget;
use crate::jobs::Jobs;
use crate::messages::error::failed;
use crate::messages::leader::Leader;
use crate::messages::{Receipt, SettleError, WallTime};
use crate::routing::{AtLeader, unexpected};

const PAGE_ENTRIES_MAX: u32 = 128;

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

impl AtLeader for ReadList {
    const WRITES: bool = false;
    type Answer = Result<Page<Bytes>, ReceiptError>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let whose = self.whose;
        let (lists, version) = match leader.query(move |tables, now| find(tables, whose, now)).await? {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };
        let mut page = Page {
            base: lists.as_ref().map(|lists| lists.base),
            version,
            ..Page::default()
        };
        let Some(lists) = lists else { return Ok(Ok(page)) };
        let (lane, list) = (lists.lane(self.kind), lists.list(self.kind));
        let is_replaced = self.base.is_some_and(|base| base != lists.base);
        let places = if is_replaced { 0..u32::MAX } else { self.places };
        let end = places.end.min(list.length);
        page.from = places.start;
        if page.from >= end {
            return Ok(Ok(page));
        }
        let from = list.offset(page.from);
        let to = list.offset(end.min(page.from.saturating_add(PAGE_ENTRIES_MAX)));
        let bytes_max = self.bytes_max;
        let mut found = match leader.stores.payloads.read_cached(lane, from, to, bytes_max) {
            Some(found) => found,
            None => {
                leader
                    .on_disk(move |store| store.read(lane, from, to, bytes_max))
                    .await?
            }
        };
        if found.is_empty() || (0..).zip(&found).any(|(at, it)| it.offset != from.plus(at)) {
            let message = "the job's entries were deleted while they were read; retry";
            return Err(RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::Retry,
                message,
            ));
        }
        if found[0].payload.len() as u64 > bytes_max {
            found.clear();
        }
        page.has_more = from.plus(found.len() as u64) < list.offset(end);
        page.entries = found
            .into_iter()
            .map(|it| Some((it.wall, Run::from_frame_id(&it.transaction_id)?, it.payload)))
            .collect::<Option<_>>()
            .ok_or_else(|| unexpected(&"an entry without its run"))?;
        Ok(Ok(page))
    }
}

fn find(tables: &MessageTables, whose: Whose, now: Stamps) -> Result<(Option<JobLists>, u64), ReceiptError> {
    let (queue, id) = match whose {
        Whose::Job(queue, id) => (queue, id),
        Whose::Delivery(queue, receipt) => {
            tables.check_receipt(queue, receipt, now.lease)?;
            let id = tables.job_id_at(queue, receipt.position);
            return Ok((id.and_then(|id| tables.job_lists(id)).cloned(), 0));
        }
    };
    let lists = tables.job_lists(id).filter(|lists| lists.queue == queue);
    let told = tables.job_view(id, now.wall).map(|job| {
        let run = job.record.details.as_ref().and_then(|it| it.attempts.last());
        (job.state, run.map(Run::of), job.record.values())
    });
    let version = xxh3_64(&codec::encode(&(told, lists.map(|lists| lists.base))));
    Ok((lists.cloned(), version))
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
