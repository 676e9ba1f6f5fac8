//! The packed form of a dedup *row*, which maps the hash of a message id to its offset and time, and the hash
//! tables that hold new rows until a checkpoint writes them to a file.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;

use laneway_core::ids::{OFFSET_MAX, Offset};
use laneway_core::time::WallTime;
use parking_lot::Mutex;

use super::DedupKey;
use super::purge::QueueTag;
use crate::sealed::FileError;

/// Bytes of a row, in memory and on disk: 16 for the key, 12 for the value and 4 for the queue.
pub(super) const ROW_BYTES: u64 = 32;

/// The key's top bits select one of several hash tables, so that no single resize takes long.
const SHARD_BITS: u32 = 7;

/// The room that a shard keeps for new rows after a lookup.
const UNINDEXED_KEPT_MAX: usize = 16;

const WALL_BITS: u32 = 52;
const OFFSET_BITS: u32 = 40;

/// A message's offset (40 bits), timestamp (52 bits) and dedup window class (4 bits).
///
/// The window, for which the row must be kept, is rounded up to 4^class seconds so that it fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowValue([u32; 3]);

/// The highest window class: 34 years.
const CLASS_MAX: u32 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: DedupKey,
    pub(super) value: RowValue,
    /// `None` if unknown: then only expiry drops the row.
    pub(super) queue: Option<QueueTag>,
}

impl RowValue {
    pub(super) fn new(offset: Offset, wall: WallTime, window_seconds: u64) -> Self {
        let offset = u128::from(offset.0.min(OFFSET_MAX));
        let wall = u128::from(wall.0.min((1 << WALL_BITS) - 1));
        let class = (0..CLASS_MAX)
            .find(|class| class_seconds(*class) >= window_seconds)
            .unwrap_or(CLASS_MAX);
        let bits = offset << (WALL_BITS + 4) | wall << 4 | u128::from(class);
        Self([low32(bits >> 64), low32(bits >> 32), low32(bits)])
    }

    fn bits(self) -> u128 {
        self.0.iter().fold(0, |bits, word| bits << 32 | u128::from(*word))
    }

    pub(super) fn offset(self) -> Offset {
        Offset(low64(self.bits() >> (WALL_BITS + 4)))
    }

    pub(super) fn wall(self) -> WallTime {
        WallTime(low64(self.bits() >> 4) & ((1 << WALL_BITS) - 1))
    }

    /// When the row may be dropped.
    pub(super) fn kept_until(self) -> WallTime {
        self.wall()
            .plus_seconds(class_seconds(low32(self.bits()) & CLASS_MAX))
    }

    pub(super) fn found(self) -> (Offset, WallTime) {
        (self.offset(), self.wall())
    }

    pub(super) fn to_bytes(self) -> [u8; 12] {
        let mut bytes = [0; 12];
        for (chunk, word) in bytes.chunks_exact_mut(4).zip(self.0) {
            chunk.copy_from_slice(&word.to_be_bytes());
        }
        bytes
    }

    pub(super) fn of_bytes(bytes: [u8; 12]) -> Self {
        let word = |at: usize| u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        Self([word(0), word(4), word(8)])
    }
}

const _: () = assert!(WALL_BITS + OFFSET_BITS + 4 == 96 && OFFSET_MAX == (1 << OFFSET_BITS) - 1);

fn class_seconds(class: u32) -> u64 {
    1 << (2 * class)
}

fn low32(bits: u128) -> u32 {
    u32::try_from(bits & u128::from(u32::MAX)).expect("masked to 32 bits")
}

fn low64(bits: u128) -> u64 {
    u64::try_from(bits & u128::from(u64::MAX)).expect("masked to 64 bits")
}

/// A key as four `u32`s. The alignment of `u128` would add padding to a table's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PackedKey([u32; 4]);

impl PackedKey {
    fn new(key: DedupKey) -> Self {
        Self([
            low32(key.0 >> 96),
            low32(key.0 >> 64),
            low32(key.0 >> 32),
            low32(key.0),
        ])
    }

    fn key(self) -> DedupKey {
        DedupKey(self.0.iter().fold(0, |bits, word| bits << 32 | u128::from(*word)))
    }
}

const _: () = assert!(size_of::<Entry>() == 32);

impl Hash for PackedKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // A key is a hash already; half of it will do.
        state.write_u64(u64::from(self.0[2]) << 32 | u64::from(self.0[3]));
    }
}

/// A hasher that passes its input through, because keys are hashes already.
#[derive(Debug, Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes
            .iter()
            .for_each(|byte| self.0 = self.0.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

type Table = HashMap<PackedKey, (RowValue, Option<QueueTag>), BuildHasherDefault<KeyHasher>>;

type Entry = (PackedKey, (RowValue, Option<QueueTag>));

/// Only a leader looks rows up. So new rows go to a list, and only a lookup moves them to the hash table.
#[derive(Debug, Default)]
struct Shard {
    table: Table,
    /// Oldest first.
    unindexed: Vec<Entry>,
}

impl Shard {
    fn index(&mut self) {
        self.table.reserve(self.unindexed.len());
        for (key, row) in self.unindexed.drain(..) {
            let newest = self.table.entry(key).or_insert(row);
            if newest.0.wall() <= row.0.wall() {
                *newest = row;
            }
        }
        self.unindexed.shrink_to(UNINDEXED_KEPT_MAX);
    }

    fn memory_bytes(&self) -> u64 {
        // A table is at most 7/8 full, and has one control byte per bucket.
        self.table.capacity() as u64 * (ROW_BYTES + 1) * 8 / 7 + self.unindexed.capacity() as u64 * ROW_BYTES
    }
}

/// Rows in memory. Of several with one key, the newest counts.
#[derive(Debug)]
pub(super) struct MemoryRows {
    shards: Vec<Mutex<Shard>>,
    /// The rows that were inserted, also those that a newer one has replaced.
    len: u64,
    /// At least one row names its queue.
    pub(super) has_tags: bool,
}

impl Default for MemoryRows {
    fn default() -> Self {
        Self {
            shards: (0..1 << SHARD_BITS).map(|_| Mutex::default()).collect(),
            len: 0,
            has_tags: false,
        }
    }
}

impl MemoryRows {
    fn shard(key: DedupKey) -> usize {
        usize::try_from(key.0 >> (128 - SHARD_BITS)).expect("a few bits")
    }

    pub(super) fn insert(&mut self, Row { key, value, queue }: Row) {
        self.has_tags |= queue.is_some();
        let shard = self.shards[Self::shard(key)].get_mut();
        shard.unindexed.push((PackedKey::new(key), (value, queue)));
        self.len += 1;
    }

    pub(super) fn get(&self, key: DedupKey) -> Option<(Offset, WallTime)> {
        let mut shard = self.shards[Self::shard(key)].lock();
        shard.index();
        let row = shard.table.get(&PackedKey::new(key));
        row.map(|(value, _)| value.found())
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.lock().memory_bytes()).sum()
    }
}

/// Calls `each` with the newest row of each key, in key order. It copies only one shard at a time.
pub(super) fn each_sorted(
    parts: &[Arc<MemoryRows>],
    each: &mut dyn FnMut(Row) -> Result<(), FileError>,
) -> Result<(), FileError> {
    for shard in 0..1 << SHARD_BITS {
        let mut rows: Vec<Row> = Vec::new();
        for part in parts {
            let shard = part.shards[shard].lock();
            let indexed = shard.table.iter().map(|(key, row)| (*key, *row));
            let all = indexed.chain(shard.unindexed.iter().copied());
            rows.extend(all.map(|(key, (value, queue))| Row {
                key: key.key(),
                value,
                queue,
            }));
        }
        // Stable, because the last of the rows with one time is the newest.
        rows.sort_by_key(|row| (row.key, row.value.wall()));
        let mut rows = rows.into_iter().peekable();
        while let Some(row) = rows.next() {
            if rows.peek().is_none_or(|next| next.key != row.key) {
                each(row)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_come_back() {
        for (offset, wall, window) in [
            (0, 0, 0),
            (OFFSET_MAX, (1 << 52) - 1, 3600),
            (77, 1_700_000_000_000_000, 1),
        ] {
            let value = RowValue::of_bytes(RowValue::new(Offset(offset), WallTime(wall), window).to_bytes());
            assert_eq!(value.found(), (Offset(offset), WallTime(wall)));
            assert!(value.kept_until() >= WallTime(wall).plus_seconds(window));
        }
        let kept = |window| RowValue::new(Offset(0), WallTime(0), window).kept_until();
        assert_eq!(kept(3600), WallTime(4_096_000_000));
        assert_eq!(kept(u64::MAX), WallTime(0).plus_seconds(1 << 30));
    }

    #[test]
    fn newest_row_of_a_key_is_kept() {
        let mut rows = MemoryRows::default();
        let key = DedupKey(u128::MAX - 5);
        for (offset, wall) in [(1, 10), (2, 20), (3, 15)] {
            let value = RowValue::new(Offset(offset), WallTime(wall), 60);
            rows.insert(Row {
                key,
                value,
                queue: None,
            });
        }
        let rows = [Arc::new(rows)];
        // The first pass finds the rows in the list, and the second in the table.
        for _ in 0..2 {
            let mut written = Vec::new();
            let mut write = |row: Row| {
                written.push(row.value.found());
                Ok(())
            };
            each_sorted(&rows, &mut write).unwrap();
            assert_eq!(written, [(Offset(2), WallTime(20))]);
            assert_eq!(rows[0].get(key), Some(written[0]));
        }
        assert_eq!(rows[0].get(DedupKey(7)), None);
    }
}
