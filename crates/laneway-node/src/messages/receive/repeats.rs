//! Notices the partitions that keep delivering the same messages, so that receives try the others first.
//!
//! A partition makes its repeaters yield only to its own messages. One that has nothing else is always ready,
//! and would get most receives of the node that leads it. The tables here are lossy hints of a fixed size: a
//! collision or a race affects only the order.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{REDELIVERIES_MAX, YIELDS_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::messages::records::context::Delivered;

const ENTRIES: usize = 4_096;
const COUNT_MASK: u64 = 0xff;

#[derive(Debug)]
pub(in crate::messages) struct Repeats {
    /// The hash of a message, with its redeliveries in the lowest byte. The receive count misses releases.
    seen: Box<[AtomicU64]>,
    /// For how many more receives a partition of a queue goes last.
    yields: Box<[AtomicU8]>,
}

impl Default for Repeats {
    fn default() -> Self {
        Self {
            seen: (0..ENTRIES).map(|_| AtomicU64::new(0)).collect(),
            yields: (0..ENTRIES).map(|_| AtomicU8::new(0)).collect(),
        }
    }
}

impl Repeats {
    /// Records a lease, and returns whether its last message has been delivered three times or more.
    pub(in crate::messages) fn record(&self, leased: &[Delivered]) -> bool {
        let Some(Delivered { received, .. }) = leased.last() else {
            return false;
        };
        let position = received.receipt.position;
        let hash = hash(position.lane.0, position.offset.0);
        let seen = entry(&self.seen, hash);
        let before = seen.load(Relaxed);
        let is_known = before & !COUNT_MASK == hash & !COUNT_MASK;
        let counted = if is_known { (before & COUNT_MASK) + 1 } else { 0 };
        seen.store(hash & !COUNT_MASK | counted.min(COUNT_MASK), Relaxed);
        counted >= u64::from(REDELIVERIES_MAX) || received.message.receive_count > u32::from(REDELIVERIES_MAX)
    }

    pub(super) fn defer(&self, queue: QueueId, partition: PartitionId) {
        self.yields_of(queue, partition).store(YIELDS_MAX, Relaxed);
    }

    /// Whether the partition goes last in this receive.
    pub(super) fn take_yield(&self, queue: QueueId, partition: PartitionId) -> bool {
        let yields = self.yields_of(queue, partition);
        let left = yields.load(Relaxed);
        if left > 0 {
            yields.store(left - 1, Relaxed);
        }
        left > 0
    }

    fn yields_of(&self, queue: QueueId, partition: PartitionId) -> &AtomicU8 {
        // Adding keeps the partitions of one queue apart.
        entry(&self.yields, hash(queue.0, 0).wrapping_add(partition.0.into()))
    }
}

fn hash(a: u64, b: u64) -> u64 {
    xxh3_64_with_seed(&a.to_le_bytes(), b)
}

fn entry<T>(table: &[T], hash: u64) -> &T {
    &table[usize::try_from(hash % ENTRIES as u64).expect("below the length")]
}
