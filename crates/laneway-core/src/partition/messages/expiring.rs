//! A table whose rows are evicted in order of expiry.
//!
//! Rows with neighbouring keys share a sorted array, and only its oldest row is indexed by expiry. So a row
//! takes little more memory than its fields.

use std::collections::{BTreeMap, BTreeSet};

use crate::messages::MessageKey;
use crate::rows::RowKey;
use crate::time::LeaseTime;

const CHUNK_ROWS_MAX: usize = 64;

/// A chunk grows by this many rows, and shrinks when it has twice as many to spare.
const SPARE_ROWS: usize = 4;

/// A `u128` whose alignment does not pad a row.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(8))]
pub(super) struct Unpadded(pub(super) u128);

#[derive(Debug)]
struct Row<V> {
    key: Unpadded,
    expires: LeaseTime,
    value: V,
}

#[derive(Debug)]
pub(super) struct Expiring<V> {
    /// By the highest key that each may hold. None is empty.
    chunks: BTreeMap<u128, Vec<Row<V>>>,
    /// The oldest row of each chunk.
    by_expiry: BTreeSet<(LeaseTime, u128)>,
    len: usize,
}

impl<V> Default for Expiring<V> {
    fn default() -> Self {
        Self {
            chunks: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            len: 0,
        }
    }
}

impl<V> Expiring<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: u128) -> Option<(LeaseTime, &V)> {
        let (_, rows) = self.chunks.range(key..).next()?;
        let row = &rows[search(rows, key).ok()?];
        Some((row.expires, &row.value))
    }

    /// The keys beyond `after`, which may be a key of any table.
    pub(super) fn keys_after(
        &self,
        after: Option<RowKey>,
        variant: fn(u128) -> MessageKey,
    ) -> impl Iterator<Item = RowKey> {
        let row_key = move |key| RowKey::Messages(variant(key));
        let chunks = self
            .chunks
            .iter()
            .skip_while(move |(bound, _)| Some(row_key(**bound)) <= after);
        let keys = chunks
            .flat_map(|(_, rows)| rows)
            .map(move |row| row_key(row.key.0));
        keys.skip_while(move |key| Some(*key) <= after)
    }

    pub(super) fn insert(&mut self, key: u128, expires: LeaseTime, value: V) {
        let row = Row {
            key: Unpadded(key),
            expires,
            value,
        };
        self.edit_chunk(key, |rows| match search(rows, key) {
            Ok(at) => rows[at] = row,
            Err(at) => {
                if rows.len() == rows.capacity() {
                    rows.reserve_exact(SPARE_ROWS);
                }
                rows.insert(at, row);
            }
        });
    }

    pub(super) fn remove(&mut self, key: u128) {
        self.edit_chunk(key, |rows| {
            if let Ok(at) = search(rows, key) {
                rows.remove(at);
            }
        });
    }

    /// The oldest key, if it has expired or the table is over `rows_max`.
    pub(super) fn evictable(&self, now: LeaseTime, rows_max: usize) -> Option<u128> {
        let &(expires, key) = self.by_expiry.first()?;
        (expires <= now || self.len() > rows_max).then_some(key)
    }

    fn edit_chunk(&mut self, key: u128, edit: impl FnOnce(&mut Vec<Row<V>>)) {
        let (bound, rows) = match self.chunks.range_mut(key..).next() {
            Some((bound, rows)) => (*bound, rows),
            None => (u128::MAX, self.chunks.entry(u128::MAX).or_default()),
        };
        let old = oldest(rows);
        self.len -= rows.len();
        edit(rows);
        self.len += rows.len();
        let mut lower = Vec::new();
        if rows.len() > CHUNK_ROWS_MAX {
            lower.extend(rows.drain(..CHUNK_ROWS_MAX / 2));
        }
        if rows.capacity() >= rows.len() + 2 * SPARE_ROWS {
            // A copy frees the spare capacity, which the allocator would keep after `shrink_to_fit`.
            let mut copy = Vec::with_capacity(rows.len());
            copy.append(rows);
            *rows = copy;
        }
        let new = oldest(rows);
        if old != new {
            if let Some(old) = old {
                self.by_expiry.remove(&old);
            }
            self.by_expiry.extend(new);
        }
        if let Some(last) = lower.last() {
            self.by_expiry.extend(oldest(&lower));
            self.chunks.insert(last.key.0, lower);
        } else if new.is_none() {
            self.chunks.remove(&bound);
        }
    }
}

fn search<V>(rows: &[Row<V>], key: u128) -> Result<usize, usize> {
    rows.binary_search_by_key(&key, |row| row.key.0)
}

/// Of equally old rows it is the one with the lowest key.
fn oldest<V>(rows: &[Row<V>]) -> Option<(LeaseTime, u128)> {
    let row = rows.iter().min_by_key(|row| row.expires)?;
    Some((row.expires, row.key.0))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_128;

    use super::*;

    fn hash(number: u64) -> u128 {
        xxh3_128(&number.to_le_bytes())
    }

    /// Replicas of earlier releases must evict the same rows.
    #[test]
    fn rows_are_found_listed_and_evicted_as_in_a_plain_map() {
        let mut table = Expiring::default();
        let mut model = BTreeMap::new();
        let row_key = |key: &u128| RowKey::Messages(MessageKey::Acks(*key));
        for step in 0..3_000 {
            let key = hash(step * step % 1_009);
            let now = LeaseTime(step / 8);
            assert_eq!(
                table.get(key).map(|(at, value)| (at, *value)),
                model.get(&key).copied()
            );
            table.insert(key, now, step);
            model.insert(key, (now, step));
            let listed = table.keys_after(Some(row_key(&key)), MessageKey::Acks);
            assert!(listed.eq(model.range(key..).skip(1).map(|(key, _)| row_key(key))));
            while model.len() > if step % 1_000 == 999 { 0 } else { 300 } {
                let (_, oldest) = model.iter().map(|(key, (at, _))| (*at, *key)).min().unwrap();
                assert_eq!(table.evictable(now, usize::MAX), Some(oldest));
                table.remove(oldest);
                model.remove(&oldest);
            }
            assert_eq!(table.len(), model.len());
        }
        assert!(table.chunks.is_empty() && table.by_expiry.is_empty());
    }

    #[test]
    fn remembered_acks_take_no_more_than_their_charge() {
        let mut table = Expiring::default();
        for step in 0..50_000 {
            table.insert(hash(step), LeaseTime(step), Unpadded(1));
            if let Some(old) = step.checked_sub(5_000) {
                table.remove(hash(old));
            }
        }
        // The allocator rounds up by an eighth, and the nodes of both trees may be half empty.
        let chunk_bytes = |rows: &Vec<_>| rows.capacity() * size_of::<Row<Unpadded>>() * 9 / 8 + 144;
        let bytes = table.chunks.values().map(chunk_bytes).sum::<usize>() / table.len();
        assert!(
            bytes as u64 <= crate::partition::messages::memory::ACKS_BYTES,
            "{bytes}"
        );
    }
}
