//! Which ids and labels a record pack may hold, in 18 bits for each.
//!
//! Each of `n` keys is reduced to a bucket below `n` and a 16-bit remainder, and the sorted list is stored in
//! Elias-Fano form. One absent key in 65,536 matches, which a Bloom filter needs 23 bits for.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Label;
use crate::ids::SLOTS;

/// The hash of an id or a label. Golden-tested: it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackKey(u64);

impl PackKey {
    /// It ignores the id's slot, which the reader of a chosen id may not know.
    pub fn id(id: u128) -> Self {
        Self(xxh3_64(&(id / u128::from(SLOTS)).to_le_bytes()))
    }

    pub fn label(label: Label) -> Self {
        Self(xxh3_64(&label.to_bytes()))
    }

    /// Its bucket and remainder. Their order is that of the keys.
    fn reduce(self, keys: usize) -> (usize, [u8; 2]) {
        let scaled = u128::from(self.0) * keys as u128;
        let bucket = usize::try_from(scaled >> 64).expect("below the number of keys");
        let bytes = scaled.to_le_bytes();
        (bucket, [bytes[6], bytes[7]])
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PackFilter {
    keys: u32,
    /// The remainders, and then 64-bit words with a one for each key and a zero after each bucket.
    bytes: Box<[u8]>,
}

fn bytes_for(keys: usize) -> usize {
    2 * keys + 8 * (2 * keys).div_ceil(64)
}

impl PackFilter {
    pub(crate) fn new(mut keys: Vec<PackKey>) -> Self {
        keys.sort_unstable();
        let mut bytes = vec![0; bytes_for(keys.len())];
        let (remainders, bits) = bytes.split_at_mut(2 * keys.len());
        for (at, key) in keys.iter().enumerate() {
            let (bucket, remainder) = key.reduce(keys.len());
            remainders[2 * at..][..2].copy_from_slice(&remainder);
            bits[(bucket + at) / 8] |= 1 << ((bucket + at) % 8);
        }
        Self {
            keys: u32::try_from(keys.len()).expect("a pack has few entries"),
            bytes: bytes.into(),
        }
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.bytes.len() == bytes_for(self.keys as usize)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn may_hold(&self, key: PackKey) -> bool {
        let (remainders, bits) = self.bytes.split_at(2 * self.keys as usize);
        let (bucket, remainder) = key.reduce(self.keys as usize);
        let is_key = |bit: &usize| bits.get(bit / 8).is_some_and(|byte| byte >> (bit % 8) & 1 == 1);
        let mut members = (after_zeros(bits, bucket)..).take_while(is_key);
        members.any(|bit| remainders.as_chunks().0.get(bit - bucket) == Some(&remainder))
    }
}

/// The position after so many zeros.
fn after_zeros(bits: &[u8], mut count: usize) -> usize {
    if count == 0 {
        return 0;
    }
    for (at, word) in bits.as_chunks().0.iter().enumerate() {
        let mut zeros = !u64::from_le_bytes(*word);
        let here = zeros.count_ones() as usize;
        if count <= here {
            (1..count).for_each(|_| zeros &= zeros - 1);
            return 64 * at + zeros.trailing_zeros() as usize + 1;
        }
        count -= here;
    }
    8 * bits.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u128) -> PackKey {
        PackKey::id(number << 10)
    }

    #[test]
    fn filter_holds_its_keys_and_few_others() {
        for count in [0, 1, 2, 31, 32, 33, 1_024] {
            let filter = PackFilter::new((0..count).map(key).collect());
            assert!(filter.is_sound());
            assert!((0..count).all(|number| filter.may_hold(key(number))), "{count}");
            let others = (count..count + 30_000).filter(|number| filter.may_hold(key(*number)));
            assert!(others.count() <= 4, "{count}");
        }
        assert_eq!(bytes_for(1_024) * 8, 18 * 1_024);
    }
}
