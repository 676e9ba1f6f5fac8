//! Charges a replica to the node's memory account (`crate::memory`). A follower cannot reject a committed
//! entry, so the leader rejects requests that would not fit here or on a follower that reports being full.

use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_core::internal::{Growth, RowKind};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Caller, Driver, Handle, Replica};
use crate::error::{ErrorClass, ErrorCode, RequestError};
use crate::memory::{MemoryAccount, MemoryCharge, MemoryKind};

/// How long a follower's report counts. It repeats the report for as long as it is full.
const REPORT_LASTS: Duration = Duration::from_secs(2);

/// [`Pressure::High`] begins at this share of the limit of stored state, so that other queues keep some room.
const HIGH_PERCENT: u64 = 90;

/// How full the memory is, on this node or on a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pressure {
    Low,
    High,
    /// Stored state exceeds its limit and the reserve.
    Critical,
}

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
        if account.stored_bytes_of(RowKind::Messages) <= account.reserve() {
            return usize::MAX;
        }
        usize::try_from(account.total_bytes() >> 20).unwrap_or(usize::MAX)
    }
}

/// The fullest follower that has lately reported a lack of memory.
#[derive(Debug, Default)]
pub(crate) struct FullReplica(Mutex<Option<Report>>);

#[derive(Clone, Copy, Debug)]
struct Report {
    node: u16,
    excess_percent: u64,
    at: Instant,
}

impl FullReplica {
    pub(crate) fn note(&self, node: u16, excess_percent: u64) {
        if self
            .report()
            .is_none_or(|old| old.node == node || old.excess_percent <= excess_percent)
        {
            *self.0.lock() = Some(Report {
                node,
                excess_percent,
                at: Instant::now(),
            });
        }
    }

    fn report(&self) -> Option<Report> {
        self.0.lock().filter(|report| report.at.elapsed() < REPORT_LASTS)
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

    /// Whether this node or a follower may be rejecting requests for lack of memory.
    pub(crate) fn is_memory_short(&self) -> bool {
        self.memory.account.is_short() || self.full_replica().is_some()
    }

    pub(crate) fn memory_pressure(&self) -> Pressure {
        let account = &self.memory.account;
        let stored = account.stored_bytes();
        let limit = account.stored_bytes_max();
        if stored < limit / 100 * HIGH_PERCENT && self.full_replica().is_none() {
            Pressure::Low
        } else if stored <= limit + account.reserve() && self.overfull_replica().is_none() {
            Pressure::High
        } else {
            Pressure::Critical
        }
    }

    /// Charges data that a request can do without. Returns `None` if that would leave memory short.
    pub(crate) fn admit_optional(&self, bytes: u64) -> Option<MemoryCharge> {
        let charge = self.memory.account.charge(self.memory.kind, bytes);
        (!self.is_memory_short()).then_some(charge)
    }

    /// [`MemoryAccount::excess_percent`] of this node or of a follower, whichever is higher.
    pub(crate) fn excess_percent(&self) -> u64 {
        let reported = self.full_replica().map_or(0, |report| report.excess_percent);
        self.memory.account.excess_percent().max(reported)
    }

    /// Admits what [`Self::admit`] has rejected with `error`, if its owner with `owned_bytes` stays within
    /// its share.
    pub(crate) fn admit_to_share(&self, growth: Growth, owned_bytes: u64, error: RequestError) -> Admitted {
        let share = self.memory.account.share(self.excess_percent());
        share
            .filter(|share| owned_bytes + growth.bytes() <= *share)
            .ok_or(error)?;
        self.admit(Growth::Draining(growth.bytes()))
    }

    /// Like [`MemoryAccount::admit_definition`], with the followers' reports.
    pub(crate) fn admit_definition(&self, growth: Growth) -> Admitted {
        let owned = self.memory.account.stored_bytes_of(RowKind::Definitions);
        self.admit(growth)
            .or_else(|error| self.admit_to_share(growth, owned, error))
    }

    /// Applies the limit for the kind of growth: requests that also free memory may use a reserve.
    pub(crate) fn admit(&self, growth: Growth) -> Admitted {
        let full_node = match growth {
            Growth::None | Growth::Urgent(_) => None,
            Growth::Draining(_) | Growth::Temporary(_) => self.overfull_replica(),
            Growth::New(_) => self.full_replica(),
        };
        if let Some(Report { node, .. }) = full_node {
            let message = format!(
                "the memory for stored state is full on node {node}, which holds a replica: {}; or raise memory_bytes_max there",
                self.memory.account.advice()
            );
            return Err(RequestError::of(
                ErrorClass::Overloaded,
                ErrorCode::LimitReached,
                message,
            ));
        }
        self.memory.account.admit(self.memory.kind, growth)
    }

    fn overfull_replica(&self) -> Option<Report> {
        self.full_replica().filter(|report| report.excess_percent >= 100)
    }

    fn full_replica(&self) -> Option<Report> {
        self.handle.common().link.full_replica.report()
    }
}
