//! Reads the values of records from a partition's payload store.

use std::sync::Arc;

use bytes::Bytes;
use laneway_core::ids::{Offset, Slot};
use laneway_core::messages::jobs::PackId;
use laneway_core::state::{Clock, PackedValue, Record, TimerMessage, Value, value_lane};
use laneway_core::time::{Stamps, WallTime};
use laneway_raft::read_blocking;
use laneway_replica::Replicas;
use laneway_replica::partition::{PartitionHandle, Stores};
use laneway_storage::{Buffer, codec};

use super::request::{Fetch, Found};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::controls::deliver_at::clock_offset;
use crate::routing::unreadable;

/// Further values of one read share a [`Buffer`], because the allocator would keep them after the response,
/// once for each thread that has read.
const UNPACKED_BYTES_MAX: u64 = 1 << 20;

/// What to read, in order.
pub(crate) struct Read {
    pub(crate) records: Vec<(Arc<Record>, Fetch)>,
    pub(crate) now: Stamps,
    /// Once this many bytes are read, [`Fetch::IfRoom`] reads nothing.
    pub(crate) room: u64,
    /// The frames of the transaction that wrote the pending values.
    pub(crate) frames: Bytes,
}

impl Read {
    /// Like [`Self::run`], for a client: the due times of timers are converted to the cluster clock.
    pub(crate) async fn run_to_show(
        self,
        replicas: &Replicas,
        partition: &PartitionHandle,
    ) -> Result<Vec<Result<Found, RequestError>>, RequestError> {
        let mut all = self.run(partition).await?;
        let is_timer = |found: &&mut Found| found.record.id.clock == Clock::Due;
        let timers = Vec::from_iter(all.iter_mut().flatten().filter(is_timer));
        // The request may be committed already, so it must not fail here.
        if !timers.is_empty()
            && let Ok(offset) = clock_offset(replicas, partition).await
        {
            for timer in timers {
                timer.deadline = timer.deadline.map(|due| offset.to_clock(due));
            }
        }
        Ok(all)
    }

    /// One result for each record. The outer error means that nothing could be read.
    pub(crate) async fn run(
        self,
        partition: &PartitionHandle,
    ) -> Result<Vec<Result<Found, RequestError>>, RequestError> {
        let stores = partition.stores()?;
        let needs_disk = |(record, fetch): &(Arc<Record>, Fetch)| {
            *fetch != Fetch::Nothing
                && (record.value.offset().is_some() || matches!(record.value, Value::Packed { .. }))
        };
        if !self.records.iter().any(needs_disk) {
            return Ok(self.read_all(&stores));
        }
        let vfs = Arc::clone(&stores.vfs);
        read_blocking(&*vfs, move || self.read_all(&stores))
            .await
            .map_err(|error| unreadable(&error))
    }

    fn read_all(&self, stores: &Stores) -> Vec<Result<Found, RequestError>> {
        let mut used = 0;
        let (mut packed, mut places) = (Buffer::with_capacity(0), Vec::new());
        let read = |(index, (record, fetch)): (usize, &(Arc<Record>, Fetch))| {
            let stored = match fetch {
                Fetch::Nothing => None,
                Fetch::IfRoom if used >= self.room => None,
                Fetch::TimerHeader => self.frame(stores, record)?.map(without_payload).transpose()?,
                Fetch::Always | Fetch::IfRefused | Fetch::IfRoom => self.frame(stores, record)?,
            };
            let mut found = Found {
                record: Arc::clone(record),
                deadline: record.id.wall_deadline(self.now),
                stored,
            };
            let is_large_read = used > UNPACKED_BYTES_MAX;
            used += found.bytes();
            if is_large_read && let Some((_, value)) = &mut found.stored {
                let start = packed.as_ref().len();
                packed.extend(&std::mem::take(value));
                places.push((index, start..packed.as_ref().len()));
            }
            Ok(found)
        };
        let mut all: Vec<_> = self.records.iter().enumerate().map(read).collect();
        let packed = Bytes::from(packed);
        for (index, place) in places {
            if let Ok(Found {
                stored: Some((_, value)),
                ..
            }) = &mut all[index]
            {
                *value = packed.slice(place);
            }
        }
        all
    }

    fn frame(&self, stores: &Stores, record: &Record) -> Result<Option<(WallTime, Bytes)>, RequestError> {
        if let Value::Pending(block) = record.value {
            let rest = self.frames.slice(self.frames.len().min(block.at as usize)..);
            let frame = codec::frames(&rest)
                .next()
                .and_then(Result::ok)
                .ok_or_else(replaced)?;
            return Ok(Some((self.now.wall, frame.payload)));
        }
        let slot = record.id.slot;
        if let Value::Packed { frame, index } = record.value {
            let mut entries = read_key_pack(stores, PackId { slot, frame })?.into_iter();
            let entry = entries.nth(index.into()).ok_or_else(replaced)?;
            return Ok(Some((entry.time, entry.value)));
        }
        let offset = record.value.offset();
        offset.map(|offset| read_frame(stores, slot, offset)).transpose()
    }
}

fn read_frame(stores: &Stores, slot: Slot, offset: Offset) -> Result<(WallTime, Bytes), RequestError> {
    let read = stores
        .payloads
        .read(value_lane(slot), offset, offset.plus(1), u64::MAX);
    let message = read
        .map_err(|error| unreadable(&error))?
        .pop()
        .ok_or_else(replaced)?;
    Ok((message.wall, message.payload))
}

/// All entries of a key pack, which stays readable for some seconds after it is gone. It blocks.
pub(crate) fn read_key_pack(stores: &Stores, id: PackId) -> Result<Vec<PackedValue>, RequestError> {
    let (_, frame) = read_frame(stores, id.slot, id.frame)?;
    codec::decode(&frame).map_err(|error| unreadable(&error))
}

fn without_payload((wall, stored): (WallTime, Bytes)) -> Result<(WallTime, Bytes), RequestError> {
    let mut message = codec::decode(&stored).map_err(|error| unreadable(&error))?;
    let TimerMessage::Push { payload, .. } = &mut message;
    payload.clear();
    Ok((wall, codec::encode(&message).into()))
}

fn replaced() -> RequestError {
    let message = "a value was replaced before it could be read; retry";
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}
