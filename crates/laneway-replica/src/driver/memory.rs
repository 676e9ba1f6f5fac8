//! Charges a replica to the node's memory account (`crate::memory`). A follower cannot reject a committed
//! entry, so the leader rejects requests that would not fit here or on a follower that reports being full.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::memory::{Growth, RowKind};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Caller, Driver, Handle, Replica};
use crate::error::RequestError;
use crate::memory::policy::{Fullness, Report};
use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};

/// How long a follower's report counts. It repeats the report for as long as it is full.
const REPORT_LASTS: Duration = Duration::from_secs(2);

/// What one replica has in the account. Dropping the replica frees it.
#[derive(Debug)]
pub(super) struct ReplicaMemory {
    account: MemoryAccount,
    kind: MemoryKind,
    machine: MemoryCharge,
}

impl ReplicaMemory {
    pub(super) fn new(account: &MemoryAccount, group: PartitionId) -> Self {
        let kind = if group == PartitionId::CATALOG {
            MemoryKind::Catalog
        } else {
            MemoryKind::Partitions
        };
        Self {
            account: account.clone(),
            kind,
            machine: account.charge(kind, 0),
        }
    }

    /// How many rows a checkpoint may copy at once. One row holds up to 32 failed messages with their errors,
    /// so a node that has many of those copies one row for each MiB of its total.
    pub(super) fn rows_to_copy_max(&self) -> usize {
        let account = &self.account;
        if account.stored_bytes_of(RowKind::Messages) <= account.capacity().reserve(Growth::Urgent(0)) {
            return usize::MAX;
        }
        usize::try_from(account.total_bytes() >> 20).unwrap_or(usize::MAX)
    }
}

/// The fullest follower that has lately reported a lack of memory.
#[derive(Debug, Default)]
pub(crate) struct FullReplica(Mutex<Option<(Report, Instant)>>);

impl FullReplica {
    pub(crate) fn note(&self, new: Report) {
        let is_replaced = |old: Report| old.node == new.node || old.excess_percent <= new.excess_percent;
        if self.report().is_none_or(is_replaced) {
            *self.0.lock() = Some((new, Instant::now()));
        }
    }

    pub(crate) fn report(&self) -> Option<Report> {
        let (report, at) = (*self.0.lock())?;
        (at.elapsed() < REPORT_LASTS).then_some(report)
    }
}

/// What is charged for a request until its reply, or why it is rejected.
pub(crate) type Admitted = Result<Option<MemoryCharge>, RequestError>;

impl<R: Replica> Driver<R> {
    /// Call this before an entry's callers get their replies, which frees the memory charged to them.
    pub(crate) fn charge_machine(&mut self, bytes: u64) {
        self.memory.machine.resize(bytes);
    }

    /// Queues a request and holds its charge until its reply, or rejects it if memory is full.
    pub(crate) fn enqueue_within_memory(
        &mut self,
        request: R::Request,
        mut caller: Caller<R>,
        admitted: Admitted,
    ) {
        match admitted {
            Ok(charge) => {
                caller.hold(charge);
                self.enqueue(request, Some(caller));
            }
            Err(error) => drop(caller.answer(Err(error))),
        }
    }

    pub(crate) fn fullness(&self) -> Fullness {
        self.memory.account.fullness(self.full_replica())
    }

    /// Charges data that a request can do without. Returns `None` if that would leave memory short.
    pub(crate) fn admit_optional(&self, bytes: u64) -> Option<MemoryCharge> {
        let charge = self.memory.account.charge(self.memory.kind, bytes);
        (!self.fullness().is_short()).then_some(charge)
    }

    /// Applies the limit for the kind of growth: requests that also free memory may use a reserve.
    pub(crate) fn admit(&self, growth: Growth) -> Admitted {
        let ReplicaMemory { account, kind, .. } = &self.memory;
        match kind {
            MemoryKind::Catalog => account.admit_definition(*kind, growth, self.full_replica()),
            _ => account.admit_replicated(*kind, growth, self.full_replica()),
        }
    }

    fn full_replica(&self) -> Option<Report> {
        self.handle.common().link.full_replica.report()
    }
}
