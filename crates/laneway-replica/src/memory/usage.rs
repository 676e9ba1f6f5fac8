//! What the node's stored state consists of: kinds of rows, their owners, and each queue's deliveries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use laneway_core::ids::QueueId;
use laneway_core::memory::{BytesByKind, BytesByStage, Owner, RowKind};
use parking_lot::Mutex;

use super::policy;
use super::shares::total;
use super::{MemoryAccount, MemoryKind};

/// A partition leaves out the owners that hold less than this fraction of it.
const OWNER_DIVISOR: u64 = 256;

/// A partition updates the sums by owner every second, and when it has grown by this fraction of the limit.
const STALE_DIVISOR: u64 = 1024;

/// The sums of every [`PartitionUsage`].
#[derive(Debug, Default)]
pub(super) struct Usage {
    by_kind: [AtomicU64; RowKind::ALL.len()],
    by_queue: Mutex<BTreeMap<QueueId, u64>>,
}

/// One partition's part of the sums. Dropping it subtracts that part.
#[derive(Debug)]
pub(crate) struct PartitionUsage {
    account: MemoryAccount,
    by_kind: BytesByKind,
    by_queue: BTreeMap<QueueId, u64>,
    by_owner: Vec<(Owner, BytesByStage)>,
    /// The partition's size from which `by_owner` is out of date.
    stale_from: u64,
}

impl PartitionUsage {
    pub(crate) fn new(account: &MemoryAccount) -> Self {
        Self {
            account: account.clone(),
            by_kind: BytesByKind::default(),
            by_queue: BTreeMap::new(),
            by_owner: Vec::new(),
            stale_from: 0,
        }
    }

    pub(crate) fn set_kinds(&mut self, new: BytesByKind) {
        let changes = std::mem::replace(&mut self.by_kind, new).into_iter().zip(new);
        for (sum, (old, new)) in self.account.0.usage.by_kind.iter().zip(changes) {
            if old != new {
                sum.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn has_stale_owners(&self, bytes: u64) -> bool {
        bytes >= self.stale_from
    }

    /// Call it after [`Self::set_kinds`].
    pub(crate) fn set_owners(&mut self, all: &BTreeMap<Owner, BytesByStage>) {
        let bytes: u64 = self.by_kind.iter().sum();
        self.stale_from = bytes + self.account.stored_bytes_max() / STALE_DIVISOR;
        let large = all.iter().filter(|(_, own)| total(own) > bytes / OWNER_DIVISOR);
        let new: Vec<_> = large.map(|(owner, own)| (*owner, *own)).collect();
        if new != self.by_owner {
            self.account.0.owners.lock().replace(&self.by_owner, &new);
            self.by_owner = new;
        }
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.by_queue.keys().copied()
    }

    /// Sets what a queue's deliveries take in this partition, and returns what they take on the node.
    pub(crate) fn set_queue(&mut self, queue: QueueId, bytes: u64) -> u64 {
        let old = self.by_queue.remove(&queue).unwrap_or(0);
        self.by_queue.extend((bytes > 0).then_some((queue, bytes)));
        let mut sums = self.account.0.usage.by_queue.lock();
        let sum = sums.remove(&queue).unwrap_or(0) + bytes - old;
        sums.extend((sum > 0).then_some((queue, sum)));
        sum
    }
}

impl Drop for PartitionUsage {
    fn drop(&mut self) {
        self.set_kinds(BytesByKind::default());
        self.set_owners(&BTreeMap::new());
        while let Some((&queue, _)) = self.by_queue.first_key_value() {
            self.set_queue(queue, 0);
        }
    }
}

impl MemoryAccount {
    /// Leaves out the deliveries and the disk, which only a partition knows.
    pub fn usage_of(&self, owner: Option<Owner>) -> policy::Usage {
        policy::Usage {
            owned: owner.map(|owner| self.owned_bytes(owner)).unwrap_or_default(),
            filling: self.filling_bytes(),
            delivering_queues: self.0.usage.by_queue.lock().len() as u64,
            response_bytes: self.stored_bytes_of(RowKind::KeptResponses),
            ..policy::Usage::default()
        }
    }

    pub fn stored_bytes_of(&self, kind: RowKind) -> u64 {
        let mut bytes = self.0.usage.by_kind[kind as usize].load(Ordering::Relaxed);
        if kind == RowKind::Definitions {
            bytes += self.used_bytes(MemoryKind::Catalog) + self.used_bytes(MemoryKind::Topics);
        }
        bytes
    }

    /// Names the largest kind of stored state, and how to free it. It names no queue, because any project
    /// may read it.
    pub fn advice(&self) -> String {
        let mut kinds = RowKind::ALL;
        kinds.sort_by_cached_key(|kind| self.stored_bytes_of(*kind));
        let [.., second, first] = kinds;
        let advice = format!("{} take the most, so {}", first.as_str(), remedy(first));
        if first != RowKind::KeptResponses {
            return advice;
        }
        // The responses to a burst of writes can be larger than the data that stays.
        format!("{advice}; {} come next, so {}", second.as_str(), remedy(second))
    }
}

fn remedy(kind: RowKind) -> &'static str {
    match kind {
        RowKind::Definitions => {
            "delete unused ones with laneway ctl queue delete, group delete, schedules delete or topics delete"
        }
        RowKind::Lanes => {
            "consume their messages and, in a lane queue, delete the settled ones with laneway ctl queue update --completed-retention; or delete them with laneway ctl queue purge or queue delete"
        }
        RowKind::DeadLetters => {
            "replay them with laneway ctl dlq retry --all, or delete them with laneway ctl dlq discard"
        }
        RowKind::Messages => {
            "consume those that are delayed or have failed, or delete them with laneway ctl queue purge or dlq discard"
        }
        RowKind::Jobs => {
            "run workers for those that wait, discard dead ones with laneway ctl dlq discard, and delete finished ones with laneway ctl job delete or workflow delete"
        }
        RowKind::State => {
            "find them with laneway ctl kv namespaces, and delete them with laneway ctl kv delete or timer cancel"
        }
        RowKind::Failures => {
            "fix the consumers that laneway ctl overview shows as stuck, or delete the messages with laneway ctl queue purge"
        }
        RowKind::KeptResponses => "wait a few minutes until they expire",
    }
}
