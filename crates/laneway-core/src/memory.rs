//! Estimates of the memory that a machine takes, and that a command would add.
//!
//! They are not replicated, and `apply` never reads them. The leader uses them to reject a command before it is proposed.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

/// A row's key, its share of a tree node, and one index entry.
pub(crate) const ROW_BYTES: u64 = 128;

/// A string's header, and what the allocator adds.
const ALLOCATION_BYTES: u64 = 48;

/// An edit that adds more than this counts as new data.
const EDIT_BYTES_MAX: u64 = 128;

/// What a command may add to the memory of a replica, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It frees or moves data, delivers it, or is an operator's action. It is never rejected.
    None,
    /// It edits what exists or finishes accepted work, so it may use the reserve above the limit.
    Urgent(u64),
    New(u64),
}

impl Growth {
    /// Of an edit that changes a size from `old` to `new`.
    pub(crate) fn of_edit(old: u64, new: u64) -> Self {
        match new.saturating_sub(old) {
            0 => Self::None,
            bytes @ ..=EDIT_BYTES_MAX => Self::Urgent(bytes),
            bytes => Self::New(bytes),
        }
    }

    pub fn bytes(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Urgent(bytes) | Self::New(bytes) => bytes,
        }
    }

    /// The growth of a command with both parts. The stricter rule applies.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let bytes = self.bytes() + other.bytes();
        match (self, other) {
            (Self::None, Self::None) => Self::None,
            (Self::New(_), _) | (_, Self::New(_)) => Self::New(bytes),
            (Self::Urgent(_), _) | (_, Self::Urgent(_)) => Self::Urgent(bytes),
        }
    }

    /// The same rule for another size.
    #[must_use]
    pub fn with_bytes(self, bytes: u64) -> Self {
        match self {
            Self::None => Self::None,
            Self::Urgent(_) => Self::Urgent(bytes),
            Self::New(_) => Self::New(bytes),
        }
    }
}

/// The sum of the weights of a machine's rows. Keeping it costs two weighings for each row that changes.
#[derive(Debug)]
pub(crate) struct Gauge<K> {
    /// Of all rows but those in `changing`.
    bytes: u64,
    changing: BTreeSet<K>,
}

impl<K> Gauge<K> {
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            bytes,
            changing: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Ord> Gauge<K> {
    /// Must be called before a row is made, changed or removed. `weight` is 0 for a row that does not exist.
    pub(crate) fn touch(&mut self, key: K, weight: impl FnOnce() -> u64) {
        if self.changing.insert(key) {
            self.bytes = self.bytes.saturating_sub(weight());
        }
    }

    /// Weighs the rows that were touched, and returns the sum.
    pub(crate) fn settle(&mut self, weight: impl Fn(K) -> u64) -> u64 {
        let changed = std::mem::take(&mut self.changing);
        self.bytes += changed.into_iter().map(weight).sum::<u64>();
        self.bytes
    }

    /// Panics if a row was changed without [`Self::touch`].
    #[cfg(test)]
    pub(crate) fn check(&self, keys: impl Iterator<Item = K>, weight: impl Fn(K) -> u64) {
        let settled = keys.filter(|key| !self.changing.contains(key));
        assert_eq!(self.bytes, settled.map(weight).sum::<u64>(), "the gauge is off");
    }
}

pub(crate) fn count(items: usize) -> u64 {
    items as u64
}

/// The weight of a row that has no large indexes, or 0 if it does not exist.
pub(crate) fn row_bytes<T: Hash>(row: Option<&T>) -> u64 {
    row.map_or(0, |row| ROW_BYTES + content_bytes(row).max(count(size_of::<T>())))
}

/// The size of a value with all that it points to. A derived `Hash` visits every field, so a new field is counted too.
pub(crate) fn content_bytes<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut counter = ByteCounter(0);
    value.hash(&mut counter);
    counter.finish()
}

/// Adds up lengths, and reads no bytes.
struct ByteCounter(u64);

impl Hasher for ByteCounter {
    fn write(&mut self, bytes: &[u8]) {
        self.0 += ALLOCATION_BYTES + count(bytes.len());
    }

    fn write_u8(&mut self, _: u8) {
        self.0 += 1;
    }

    fn write_u16(&mut self, _: u16) {
        self.0 += 2;
    }

    fn write_u32(&mut self, _: u32) {
        self.0 += 4;
    }

    fn write_u64(&mut self, _: u64) {
        self.0 += 8;
    }

    fn write_u128(&mut self, _: u128) {
        self.0 += 16;
    }

    fn write_usize(&mut self, _: usize) {
        self.0 += 8;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn content_grows_with_every_nested_string() {
        let of = |text: &str| content_bytes(&(1_u64, vec![Some(text.to_owned()); 3]));
        assert_eq!(of(&"x".repeat(1000)) - of(""), 3000);
    }

    #[test]
    fn only_rows_that_change_are_weighed() {
        let (mut gauge, weighings) = (Gauge::new(1_000_000), Cell::new(0));
        let weigh = |bytes| {
            weighings.set(weighings.get() + 1);
            bytes
        };
        for _ in 0..10 {
            gauge.touch(7, || weigh(100));
        }
        assert_eq!(gauge.settle(|_| weigh(30)), 999_930);
        assert_eq!(gauge.settle(|_| weigh(30)), 999_930);
        assert_eq!(weighings.get(), 2);
    }
}
