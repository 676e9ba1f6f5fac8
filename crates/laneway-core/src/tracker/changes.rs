//! The set of rows that changed since a checkpoint.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use crate::ids::QueueId;
use crate::messages::MessageKey;
use crate::rows::RowKey;

/// So many consecutive keys share one entry, which would otherwise be larger than a kept reply itself.
const BLOCK_KEYS: u64 = 16;

pub(crate) trait TrackedKey: Copy + Ord {
    /// The number of a key whose rows are made in sequence. No other key may sort between two such keys.
    fn sequence(&mut self) -> Option<&mut u64> {
        None
    }
}

impl TrackedKey for RowKey {
    fn sequence(&mut self) -> Option<&mut u64> {
        let (Self::Request(number)
        | Self::Settled(number)
        | Self::Messages(MessageKey::Queue(QueueId(number)))) = self
        else {
            return None;
        };
        Some(number)
    }
}

/// Maps the key of each changed row to whether the row existed at the checkpoint.
#[derive(Debug)]
pub(super) struct Changes<K>(BTreeMap<K, Block>);

/// One bit for each key. `existed` is a subset of `changed`.
#[derive(Clone, Copy, Debug, Default)]
struct Block {
    changed: u16,
    existed: u16,
}

impl<K> Default for Changes<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: TrackedKey> Changes<K> {
    pub(super) fn get(&self, key: K) -> Option<bool> {
        let (first, bit) = locate(key);
        let block = self.0.get(&first)?;
        (block.changed & bit != 0).then_some(block.existed & bit != 0)
    }

    /// Only a key's first change counts.
    pub(super) fn add(&mut self, key: K, exists: impl FnOnce() -> bool) {
        let (first, bit) = locate(key);
        let block = self.0.entry(first).or_default();
        if block.changed & bit == 0 && exists() {
            block.existed |= bit;
        }
        block.changed |= bit;
    }

    /// Forgets a row that did not exist at the checkpoint. Returns false for any other.
    pub(super) fn remove_if_new(&mut self, key: K) -> bool {
        let (first, bit) = locate(key);
        let Entry::Occupied(mut entry) = self.0.entry(first) else {
            return false;
        };
        let block = entry.get_mut();
        let new = block.changed & !block.existed & bit;
        block.changed &= !new;
        if block.changed == 0 {
            entry.remove();
        }
        new != 0
    }

    /// Adds the changes since an earlier checkpoint, which then decides what existed.
    pub(super) fn merge_older(&mut self, older: Self) {
        for (first, older) in older.0 {
            let block = self.0.entry(first).or_default();
            block.existed = (block.existed & !older.changed) | older.existed;
            block.changed |= older.changed;
        }
    }

    pub(super) fn keys_after(&self, after: Option<K>) -> impl Iterator<Item = K> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Included(locate(key).0));
        let keys = self
            .0
            .range((from, Bound::Unbounded))
            .flat_map(|(&first, &block)| {
                let places = (0..=block.changed.ilog2()).filter(move |at| (block.changed >> at) & 1 == 1);
                places.map(move |at| {
                    let mut key = first;
                    if let Some(number) = key.sequence() {
                        *number += u64::from(at);
                    }
                    key
                })
            });
        keys.skip_while(move |key| Some(*key) <= after)
    }
}

/// The first key of a key's block, and its bit there.
fn locate<K: TrackedKey>(mut key: K) -> (K, u16) {
    let Some(number) = key.sequence() else {
        return (key, 1);
    };
    let at = *number % BLOCK_KEYS;
    *number -= at;
    (key, 1 << at)
}
