//! Estimates of the memory that a machine takes, and that a command would add.
//!
//! They are not replicated, and `apply` never reads them. The leader uses them to reject a command before it
//! is proposed.

mod owner;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

pub(crate) use self::owner::Weight;
pub use self::owner::{BytesByStage, Owner, Stage};

/// A row's key, its share of a tree node, and one index entry.
pub(crate) const ROW_BYTES: u64 = 128;

/// What a message queue takes in a partition that has never had one of its messages.
pub const QUEUE_POINTER_BYTES: u64 = 16;

/// A string's header, and what the allocator adds.
const ALLOCATION_BYTES: u64 = 48;

/// An edit that adds more than this counts as new data.
const EDIT_BYTES_MAX: u64 = 128;

/// New data that expires within this time is [`Growth::Temporary`].
const TEMPORARY_SECONDS_MAX: u64 = 600;

/// What a command may add to the memory of a replica, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It frees or moves data, delivers it, or is an operator's action. It is never rejected.
    None,
    /// A running job cannot end without it, and adds it only once. Holding back deliveries therefore bounds
    /// it, and it may go furthest above the limit.
    Finishing(u64),
    /// It comes from a consumer whose work frees memory, perhaps in another partition: a transaction that
    /// acks, or the jobs that a running job adds to its workflow.
    Draining(u64),
    /// It edits what exists or finishes accepted work, so it may use the reserve above the limit.
    Urgent(u64),
    /// It expires soon, like the reply queue without which a worker cannot start. It may use half of the
    /// reserve.
    Temporary(u64),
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

    /// The growth of data that expires after `seconds`, if ever.
    pub(crate) fn lasting(self, seconds: Option<u64>) -> Self {
        match (self, seconds) {
            (Self::New(bytes), Some(..=TEMPORARY_SECONDS_MAX)) => Self::Temporary(bytes),
            (_, _) => self,
        }
    }

    /// Whether it adds a caller's new data.
    pub fn is_new(self) -> bool {
        matches!(self, Self::New(_) | Self::Temporary(_))
    }

    pub fn bytes(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Finishing(bytes)
            | Self::Draining(bytes)
            | Self::Urgent(bytes)
            | Self::Temporary(bytes)
            | Self::New(bytes) => bytes,
        }
    }

    /// The growth of a command with both parts. The stricter rule applies.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let bytes = self.bytes() + other.bytes();
        match (self, other) {
            (Self::None, Self::None) => Self::None,
            (Self::New(_), _) | (_, Self::New(_)) => Self::New(bytes),
            (Self::Temporary(_), _) | (_, Self::Temporary(_)) => Self::Temporary(bytes),
            (Self::Urgent(_), _) | (_, Self::Urgent(_)) => Self::Urgent(bytes),
            (Self::Draining(_), _) | (_, Self::Draining(_)) => Self::Draining(bytes),
            (Self::Finishing(_), _) | (_, Self::Finishing(_)) => Self::Finishing(bytes),
        }
    }

    /// The same rule for another size.
    #[must_use]
    pub fn with_bytes(self, bytes: u64) -> Self {
        match self {
            Self::None => Self::None,
            Self::Finishing(_) => Self::Finishing(bytes),
            Self::Draining(_) => Self::Draining(bytes),
            Self::Urgent(_) => Self::Urgent(bytes),
            Self::Temporary(_) => Self::Temporary(bytes),
            Self::New(_) => Self::New(bytes),
        }
    }
}

/// What a row holds, in the terms of an operator who must decide what to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowKind {
    /// Queues, groups and other definitions.
    Definitions,
    /// Lanes and FIFO groups.
    Lanes,
    /// The dead letters of lane queues.
    DeadLetters,
    /// Messages that are in flight, delayed, unique or moved.
    Messages,
    /// Job records and workflows.
    Jobs,
    /// KV keys, timers, locks and stream state.
    State,
    /// Errors of recent attempts, and parked lanes.
    Failures,
    /// Responses that are kept for retries, and open transactions.
    KeptResponses,
}

/// Bytes in the order of [`RowKind::ALL`].
pub type BytesByKind = [u64; RowKind::ALL.len()];

impl RowKind {
    pub const ALL: [Self; 8] = [
        Self::Definitions,
        Self::Lanes,
        Self::DeadLetters,
        Self::Messages,
        Self::Jobs,
        Self::State,
        Self::Failures,
        Self::KeptResponses,
    ];

    /// Its name in the overview and the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Definitions => "definitions",
            Self::Lanes => "lanes",
            Self::DeadLetters => "dead letters",
            Self::Messages => "messages",
            Self::Jobs => "job records",
            Self::State => "keys, timers and locks",
            Self::Failures => "failures",
            Self::KeptResponses => "kept responses",
        }
    }
}

/// The key of a row that a [`Gauge`] weighs.
pub(crate) trait WeighedKey: Copy + Ord {
    fn row_kind(self) -> RowKind;
}

/// The sums of the weights of a machine's rows. Keeping them costs two weighings for each row that changes.
#[derive(Debug)]
pub(crate) struct Gauge<K> {
    /// Of all rows but those in `changing`.
    bytes: BytesByKind,
    owners: BTreeMap<Owner, BytesByStage>,
    changing: BTreeSet<K>,
}

impl<K> Default for Gauge<K> {
    fn default() -> Self {
        Self {
            bytes: BytesByKind::default(),
            owners: BTreeMap::new(),
            changing: BTreeSet::new(),
        }
    }
}

impl<K: WeighedKey> Gauge<K> {
    /// `rows` has the key and the weight of every row.
    pub(crate) fn of(rows: impl Iterator<Item = (K, Weight)>) -> Self {
        let mut gauge = Self::default();
        for (key, weight) in rows {
            gauge.add(key, weight);
        }
        gauge
    }

    /// Must be called before a row is made, changed or removed.
    pub(crate) fn touch(&mut self, key: K, weight: impl FnOnce() -> Weight) {
        if self.changing.insert(key) {
            self.subtract(key, weight());
        }
    }

    fn add(&mut self, key: K, weight: Weight) {
        self.bytes[key.row_kind() as usize] += weight.bytes;
        if let Some((owner, stage)) = weight.owner.filter(|_| weight.bytes > 0) {
            self.owners.entry(owner).or_default()[stage as usize] += weight.bytes;
        }
    }

    fn subtract(&mut self, key: K, weight: Weight) {
        let bytes = &mut self.bytes[key.row_kind() as usize];
        *bytes = bytes.saturating_sub(weight.bytes);
        if let Some((owner, stage)) = weight.owner
            && let Some(sums) = self.owners.get_mut(&owner)
        {
            sums[stage as usize] = sums[stage as usize].saturating_sub(weight.bytes);
            if sums.iter().all(|bytes| *bytes == 0) {
                self.owners.remove(&owner);
            }
        }
    }

    /// Weighs the rows that were touched, and returns the sum.
    pub(crate) fn settle(&mut self, weight: impl Fn(K) -> Weight) -> u64 {
        for key in std::mem::take(&mut self.changing) {
            self.add(key, weight(key));
        }
        self.bytes.iter().sum()
    }

    /// The parts of the sum that [`Self::settle`] has just returned.
    pub(crate) fn by_kind(&self) -> BytesByKind {
        self.bytes
    }

    /// Like [`Self::by_kind`], for the rows that have an owner.
    pub(crate) fn by_owner(&self) -> &BTreeMap<Owner, BytesByStage> {
        &self.owners
    }

    /// Panics if a row was changed without [`Self::touch`].
    #[cfg(test)]
    pub(crate) fn check(&self, keys: impl Iterator<Item = K>, weight: impl Fn(K) -> Weight) {
        let settled = keys.filter(|key| !self.changing.contains(key));
        let weighed = Self::of(settled.map(|key| (key, weight(key))));
        assert_eq!(self.bytes, weighed.bytes, "the gauge is off");
        assert_eq!(self.owners, weighed.owners, "the sums by owner are off");
    }
}

pub(crate) fn count(items: usize) -> u64 {
    items as u64
}

/// The weight of a row that has no large indexes, or 0 if it does not exist.
pub(crate) fn row_bytes<T: Hash>(row: Option<&T>) -> u64 {
    row.map_or(0, |row| ROW_BYTES + content_bytes(row).max(count(size_of::<T>())))
}

/// The size of a value with all that it points to. A derived `Hash` visits every field, so a new field is
/// counted too.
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
    use crate::ids::QueueId;
    use crate::rows::RowKey;

    #[test]
    fn content_grows_with_every_nested_string() {
        let of = |text: &str| content_bytes(&(1_u64, vec![Some(text.to_owned()); 3]));
        assert_eq!(of(&"x".repeat(1000)) - of(""), 3000);
    }

    #[test]
    fn only_rows_that_change_are_weighed() {
        let (queue, meta) = (RowKey::Queue(QueueId(7)), RowKey::Meta);
        let mut gauge =
            Gauge::of([(queue, Weight::unowned(100)), (meta, Weight::unowned(999_900))].into_iter());
        let weighings = Cell::new(0);
        let weigh = |bytes| {
            weighings.set(weighings.get() + 1);
            Weight::unowned(bytes)
        };
        for _ in 0..10 {
            gauge.touch(queue, || weigh(100));
        }
        assert_eq!(gauge.settle(|_| weigh(30)), 999_930);
        assert_eq!(gauge.settle(|_| weigh(30)), 999_930);
        assert_eq!(weighings.get(), 2);
    }
}
