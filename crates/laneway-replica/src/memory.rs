//! The node's memory account. Everything whose size a caller chooses is charged to it.
//!
//! Stored state may take half of the total, and work in flight gets the rest. Stored state beyond its half, such as the data
//! of an older release, does not shrink the other half, so acks and deletions can always free it. A small reserve above
//! the stored half is for edits and for work that was accepted before.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use laneway_core::internal::Growth;

use crate::error::{ErrorClass, ErrorCode, RequestError};

/// The reserve is this fraction of the total.
const RESERVE_DIVISOR: u64 = 16;

/// What memory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryKind {
    /// Sockets and their buffers, also before authentication.
    Connections,
    /// Request bodies and what is made from them.
    Requests,
    /// Responses that a client has not received yet.
    Responses,
    /// Messages on their way to a subscriber, a URL or a topic's queues.
    Deliveries,
    /// The catalog: queues, groups, topics, schedules and keys.
    Catalog,
    /// The state of this node's partitions: lanes, messages, leases, KV keys, timers and rates.
    Partitions,
    /// Parsed topics and compiled filters.
    Topics,
    /// The list of the workers that use this node.
    Workers,
}

impl MemoryKind {
    pub const ALL: [Self; 8] = [
        Self::Connections,
        Self::Requests,
        Self::Responses,
        Self::Deliveries,
        Self::Catalog,
        Self::Partitions,
        Self::Topics,
        Self::Workers,
    ];

    /// Its label in the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Deliveries => "deliveries",
            Self::Catalog => "catalog",
            Self::Partitions => "partitions",
            Self::Topics => "topics",
            Self::Workers => "workers",
        }
    }

    /// Whether it stays until somebody deletes it.
    pub fn is_stored(self) -> bool {
        matches!(self, Self::Catalog | Self::Partitions | Self::Topics)
    }
}

/// The account. Clones share it.
#[derive(Clone, Debug)]
pub struct MemoryAccount(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    total: u64,
    used: [AtomicU64; MemoryKind::ALL.len()],
}

impl MemoryAccount {
    pub fn new(total_bytes: u64) -> Self {
        Self(Arc::new(Shared {
            total: total_bytes,
            used: Default::default(),
        }))
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.total
    }

    pub fn used_bytes(&self, kind: MemoryKind) -> u64 {
        self.0.used[kind as usize].load(Ordering::Acquire)
    }

    /// The bytes that `kind` can still take.
    pub fn free_bytes(&self, kind: MemoryKind) -> u64 {
        let (limit, used) = self.share_of(kind);
        limit.saturating_sub(used)
    }

    /// Charges memory that is already in use, so it cannot fail.
    pub fn charge(&self, kind: MemoryKind, bytes: u64) -> MemoryCharge {
        let mut charge = MemoryCharge {
            account: self.clone(),
            kind,
            bytes: 0,
        };
        charge.resize(bytes);
        charge
    }

    /// Charges memory before it is used. Fails with 429 if it does not fit.
    pub fn try_charge(&self, kind: MemoryKind, bytes: u64) -> Result<MemoryCharge, RequestError> {
        self.charge_within(kind, bytes, 0)
    }

    /// Holds room for what a command may add, until its replica has applied it and measured itself again.
    pub fn admit(&self, kind: MemoryKind, growth: Growth) -> Result<Option<MemoryCharge>, RequestError> {
        let reserve = match growth {
            Growth::None => return Ok(None),
            Growth::Urgent(_) => self.0.total / RESERVE_DIVISOR,
            Growth::New(_) => 0,
        };
        self.charge_within(kind, growth.bytes(), reserve).map(Some)
    }

    fn charge_within(
        &self,
        kind: MemoryKind,
        bytes: u64,
        reserve: u64,
    ) -> Result<MemoryCharge, RequestError> {
        // Charging first keeps concurrent callers from all seeing the same free bytes.
        let charge = self.charge(kind, bytes);
        let (limit, used) = self.share_of(kind);
        if used <= limit.saturating_add(reserve) {
            return Ok(charge);
        }
        let (share, remedy) = if kind.is_stored() {
            ("stored state", "consume or delete data, or raise the limit")
        } else {
            ("requests in flight", "retry later")
        };
        Err(RequestError::of(
            ErrorClass::Overloaded,
            ErrorCode::LimitReached,
            format!(
                "the node's memory for {share} is full (memory_bytes_max is {}): {remedy}",
                self.0.total
            ),
        ))
    }

    /// The limit and the use of the share that `kind` belongs to.
    fn share_of(&self, kind: MemoryKind) -> (u64, u64) {
        let sum = |is_stored| -> u64 {
            let kinds = MemoryKind::ALL.into_iter();
            let kinds = kinds.filter(|kind| kind.is_stored() == is_stored);
            kinds.map(|kind| self.used_bytes(kind)).sum()
        };
        let (half, stored) = (self.0.total / 2, sum(true));
        if kind.is_stored() {
            (half, stored)
        } else {
            (self.0.total - stored.min(half), sum(false))
        }
    }
}

/// Bytes that count against the account until this is dropped.
#[derive(Debug)]
pub struct MemoryCharge {
    account: MemoryAccount,
    kind: MemoryKind,
    bytes: u64,
}

impl MemoryCharge {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the size. It never fails, because the memory is already in use.
    pub fn resize(&mut self, bytes: u64) {
        let used = &self.account.0.used[self.kind as usize];
        if bytes > self.bytes {
            used.fetch_add(bytes - self.bytes, Ordering::AcqRel);
        } else {
            used.fetch_sub(self.bytes - bytes, Ordering::AcqRel);
        }
        self.bytes = bytes;
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryKind::{Catalog, Partitions, Requests};
    use super::*;

    #[test]
    fn stored_state_gets_half_and_a_refusal_charges_nothing() {
        let account = MemoryAccount::new(100);
        let catalog = account.try_charge(Catalog, 40).unwrap();
        let refusal = account.try_charge(Partitions, 11).unwrap_err();
        assert!(refusal.to_string().contains("memory_bytes_max"), "{refusal}");
        assert_eq!(account.free_bytes(Partitions), 10);
        assert_eq!(account.free_bytes(Requests), 60);
        drop(catalog);
        assert_eq!(account.free_bytes(Requests), 100);
    }

    #[test]
    fn only_urgent_growth_uses_the_reserve() {
        let account = MemoryAccount::new(160);
        let _stored = account.charge(Partitions, 80);
        assert!(account.admit(Partitions, Growth::New(1)).is_err());
        let _edit = account.admit(Catalog, Growth::Urgent(10)).unwrap();
        assert!(account.admit(Partitions, Growth::Urgent(1)).is_err());
        assert!(account.admit(Partitions, Growth::None).is_ok());
    }

    #[test]
    fn stored_state_beyond_the_total_leaves_half_for_requests() {
        let account = MemoryAccount::new(100);
        let _old_data = account.charge(Partitions, 500);
        let _request = account.try_charge(Requests, 50).unwrap();
        assert!(account.try_charge(Requests, 1).is_err());
    }
}
