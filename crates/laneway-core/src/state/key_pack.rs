//! KV entries on disk, of which the machine keeps only a filter.
//!
//! A *key pack* is one frame of a slot's value lane, with a list of [`PackedValue`]s. Its keys share a
//! [prefix](Key::result_prefix) and a lifetime. The machine never reads the frame; the leader does.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{Clock, Key, Record, RecordId, Value};
use crate::command::Block;
use crate::ids::{Offset, Slot};
use crate::messages::jobs::{PACK_BYTES_MAX, PACK_ENTRIES_MAX, PackFilter, PackId, PackKey};
use crate::time::WallTime;

/// What a pack takes in memory besides its filter. `apply` uses it, so it never changes.
const PACK_ROW_BYTES: u64 = 640;

/// One entry of a pack's frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedValue {
    pub key: Key,
    pub deadline: u64,
    pub version: u64,
    pub time: WallTime,
    pub value: Bytes,
}

impl PackedValue {
    pub fn new(record: &Record, value: Bytes) -> Self {
        Self {
            key: record.key.clone(),
            deadline: record.id.deadline,
            version: record.id.version,
            time: record.time,
            value,
        }
    }

    /// The record of this entry, which is at `index` in `pack`.
    pub fn record(&self, PackId { slot, frame }: PackId, index: u16) -> Arc<Record> {
        Arc::new(Record {
            id: RecordId {
                clock: Clock::Wall,
                deadline: self.deadline,
                slot,
                version: self.version,
            },
            key: self.key.clone(),
            time: self.time,
            value: Value::Packed { frame, index },
        })
    }

    /// About its size in a frame.
    pub fn bytes(&self) -> u64 {
        (32 + self.key.as_str().len() + self.value.len()) as u64
    }
}

/// The time to live of a write, in microseconds.
pub(crate) fn lifetime(time: WallTime, deadline: u64) -> u64 {
    if deadline == RecordId::NEVER {
        deadline
    } else {
        deadline.saturating_sub(time.0)
    }
}

/// A key pack as the machine has it: what a reader needs to skip its frame.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyPack {
    /// The lowest key.
    pub first: Key,
    pub(crate) last: Key,
    /// The length of the longest key.
    pub(crate) key_bytes_max: u32,
    pub(crate) lifetime: u64,
    /// The latest deadline.
    pub expires: u64,
    pub count: u16,
    /// The size of its frame.
    pub bytes: u32,
    filter: PackFilter,
    /// The indexes of the entries that were unpacked, ascending.
    removed: Vec<u16>,
}

impl KeyPack {
    /// `None` if there is no entry, or there are too many.
    pub fn new(entries: &[PackedValue], bytes: u32) -> Option<Self> {
        let (any, keys) = (entries.first()?, || entries.iter().map(|entry| &entry.key));
        Some(Self {
            first: keys().min()?.clone(),
            last: keys().max()?.clone(),
            key_bytes_max: keys().map(|key| key.as_str().len()).max()?.try_into().ok()?,
            lifetime: lifetime(any.time, any.deadline),
            expires: entries.iter().map(|entry| entry.deadline).max()?,
            count: entries.len().try_into().ok()?,
            bytes,
            filter: PackFilter::new(keys().map(filter_key).collect()),
            removed: Vec::new(),
        })
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.filter.is_sound()
            && self.first.result_prefix().is_some()
            && self.removed.is_sorted_by(|a, b| a < b)
            && self.removed.last() < Some(&self.count)
            && self.removed.len() < self.count.into()
    }

    pub fn slot(&self) -> Slot {
        self.first.slot()
    }

    pub(crate) fn prefix(&self) -> &str {
        self.first.result_prefix().unwrap_or_default()
    }

    /// The entries that were not unpacked. Some may have expired.
    pub fn remaining(&self) -> u16 {
        let removed = u16::try_from(self.removed.len()).unwrap_or(u16::MAX);
        self.count.saturating_sub(removed)
    }

    /// Their share of the frame.
    pub fn remaining_bytes(&self) -> u64 {
        u64::from(self.bytes) * u64::from(self.remaining()) / u64::from(self.count)
    }

    /// Whether it is less than half full.
    pub(crate) fn is_small(&self) -> bool {
        usize::from(self.remaining()) < PACK_ENTRIES_MAX / 2 && self.remaining_bytes() < PACK_BYTES_MAX / 2
    }

    /// What it counts for towards the limits and quotas, without its frame.
    pub(crate) fn weight(&self) -> u64 {
        PACK_ROW_BYTES + self.filter.bytes() as u64
    }

    pub fn holds(&self, index: u16) -> bool {
        index < self.count && self.removed.binary_search(&index).is_err()
    }

    pub(crate) fn may_hold(&self, key: &Key) -> bool {
        (&self.first..=&self.last).contains(&key) && self.filter.may_hold(filter_key(key))
    }

    /// Whether it may hold a key that starts with `prefix` and is not below `start`.
    pub(crate) fn may_list(&self, prefix: &Key, start: &str) -> bool {
        if prefix.as_str().len() >= self.key_bytes_max as usize {
            return self.may_hold(prefix);
        }
        start <= self.last.as_str()
            && (self.first < *prefix || self.first.as_str().starts_with(prefix.as_str()))
    }

    pub(crate) fn remove(&mut self, index: u16) {
        if let Err(at) = self.removed.binary_search(&index) {
            self.removed.insert(at, index);
        }
    }
}

/// Golden-tested: it never changes.
fn filter_key(key: &Key) -> PackKey {
    PackKey::id(xxh3_128(key.as_str().as_bytes()))
}

/// What the leader may put into one pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPackPlan {
    /// Oldest first.
    pub records: Vec<Arc<Record>>,
    /// The packs that it may merge with, newest first.
    pub small: Vec<(PackId, Arc<KeyPack>)>,
    /// The time of the last applied entry. A merge drops only what had expired by then, which no later
    /// leader's clock can bring back.
    pub now: WallTime,
}

/// Replaces records and packs, unless one of them has changed or expired since the leader read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKeyPack {
    pub records: Vec<RecordId>,
    /// The frames of packs in the same slot, each with its number of remaining entries.
    pub merged: Vec<(Offset, u16)>,
    pub pack: KeyPack,
    pub block: Block,
}

/// Nothing happens if the record's pack no longer holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpackedKey {
    /// Its value is [`Value::Packed`].
    pub record: Arc<Record>,
    /// The value as a frame of its own.
    pub block: Block,
}

/// What the leader has found in packs for one request. A frame never changes, so none of this goes stale.
#[derive(Clone, Debug, Default)]
pub struct KeyLookups(BTreeMap<(PackId, Key), Option<Arc<Record>>>);

impl KeyLookups {
    /// Looks for `key` among the entries of `pack`.
    pub fn search(&mut self, pack: PackId, entries: &[PackedValue], key: Key) {
        let found = (0..=u16::MAX).zip(entries).find(|(_, entry)| entry.key == key);
        let record = found.map(|(index, entry)| entry.record(pack, index));
        self.0.insert((pack, key), record);
    }

    /// `None` if it was not looked for.
    pub(crate) fn get(&self, place: &(PackId, Key)) -> Option<&Option<Arc<Record>>> {
        self.0.get(place)
    }
}
