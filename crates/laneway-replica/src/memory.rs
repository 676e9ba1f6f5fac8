//! The node's memory account. Everything whose size a caller chooses is charged to it.
//!
//! Stored state has its own limit within the total, and work in flight may use the rest. Reserves above the
//! limit are for edits and for work that was already accepted. Stored state above its limit takes up to half
//! of the room for request bodies and nothing else, so receives, acks and deletions can always run.

mod fullness;
mod plan;
pub mod policy;
mod queue;
mod readers;
pub(crate) mod shares;
pub(crate) mod usage;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

pub use self::plan::{Class, MemoryPlan, Peak, ProcessLimit};
pub use self::queue::{Cap, READ_BYTES_MIN, Reservation, Size};
pub use self::readers::ReaderCharge;
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// What memory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryKind {
    /// Sockets and their buffers, also before authentication.
    Connections,
    /// The sockets and state of followers, and of requests that wait for a result or a KV key.
    Readers,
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
    /// The last day's charts and counts by name.
    History,
}

impl MemoryKind {
    pub const ALL: [Self; 10] = [
        Self::Connections,
        Self::Readers,
        Self::Requests,
        Self::Responses,
        Self::Deliveries,
        Self::Catalog,
        Self::Partitions,
        Self::Topics,
        Self::Workers,
        Self::History,
    ];

    /// Its label in the metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Readers => "readers",
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Deliveries => "deliveries",
            Self::Catalog => "catalog",
            Self::Partitions => "partitions",
            Self::Topics => "topics",
            Self::Workers => "workers",
            Self::History => "history",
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
    plan: MemoryPlan,
    usage: usage::Usage,
    queue: queue::Queue,
    readers: readers::Readers,
    untracked: AtomicU64,
    watermark: AtomicU64,
    owners: Mutex<shares::Owners>,
    used: [AtomicU64; MemoryKind::ALL.len()],
    /// Reserved beyond the pool, and not part of `used`.
    overdrawn: [AtomicU64; MemoryKind::ALL.len()],
}

impl MemoryAccount {
    pub fn new(total_bytes: u64) -> Self {
        Self::with_plan(MemoryPlan::new(None, total_bytes))
    }

    pub fn with_plan(plan: MemoryPlan) -> Self {
        Self(Arc::new(Shared {
            plan,
            usage: usage::Usage::default(),
            queue: queue::Queue::default(),
            readers: readers::Readers::new(&plan),
            untracked: AtomicU64::new(0),
            watermark: AtomicU64::new(u64::MAX),
            owners: Mutex::default(),
            used: Default::default(),
            overdrawn: Default::default(),
        }))
    }

    pub fn plan(&self) -> &MemoryPlan {
        &self.0.plan
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.plan.total
    }

    /// The limit of stored state.
    pub fn stored_bytes_max(&self) -> u64 {
        self.0.plan.stored
    }

    pub fn stored_bytes(&self) -> u64 {
        self.sum(true)
    }

    /// The current limit of work in flight: the total minus stored state, counted up to its limit.
    pub fn in_flight_bytes_max(&self) -> u64 {
        self.0.plan.total - self.stored_bytes().min(self.0.plan.stored)
    }

    pub fn used_bytes(&self, kind: MemoryKind) -> u64 {
        self.pooled_bytes(kind) + self.0.overdrawn[kind as usize].load(Ordering::SeqCst)
    }

    fn pooled_bytes(&self, kind: MemoryKind) -> u64 {
        self.0.used[kind as usize].load(Ordering::SeqCst)
    }

    fn charged_bytes(&self) -> u64 {
        MemoryKind::ALL.map(|kind| self.used_bytes(kind)).iter().sum()
    }

    /// Records a sample of the process's anonymous memory, and the level that it should stay below.
    pub fn record_sample(&self, process_bytes: u64, watermark: u64) {
        let untracked = process_bytes.saturating_sub(self.charged_bytes());
        self.0.untracked.store(untracked, Ordering::SeqCst);
        self.0.watermark.store(watermark, Ordering::SeqCst);
        self.0.queue.wake();
    }

    /// What the process held beyond all charges at the last sample.
    pub fn untracked_bytes(&self) -> u64 {
        self.0.untracked.load(Ordering::SeqCst)
    }

    pub(crate) fn bytes_below_watermark(&self) -> u64 {
        let watermark = self.0.watermark.load(Ordering::SeqCst);
        watermark.saturating_sub(self.charged_bytes() + self.untracked_bytes())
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
        // The rejected request must not count in the advice.
        drop(charge);
        let (share, remedy) = if kind.is_stored() {
            ("stored state", format!("{}; or raise the limit", self.advice()))
        } else {
            ("requests in flight", "retry later".to_owned())
        };
        Err(RequestError::of(
            ErrorClass::Overloaded,
            ErrorCode::LimitReached,
            format!(
                "the node's memory for {share} is full (memory_bytes_max is {}): {remedy}",
                self.0.plan.total
            ),
        ))
    }

    /// The limit and the use of the share that `kind` belongs to.
    fn share_of(&self, kind: MemoryKind) -> (u64, u64) {
        let stored = self.stored_bytes();
        if kind.is_stored() {
            return (self.0.plan.stored, stored);
        }
        let within_limit = stored.min(self.0.plan.stored);
        let mut used = self.sum(false);
        if kind == MemoryKind::Requests {
            // Producers keep sending to a full node, and a body is read before it can be rejected.
            let excess = (stored - within_limit).min((self.0.plan.total - self.0.plan.stored) / 2);
            used = used.max(self.pooled_bytes(kind) + excess);
        }
        (self.0.plan.total - within_limit, used)
    }

    fn sum(&self, is_stored: bool) -> u64 {
        let kinds = MemoryKind::ALL.into_iter();
        let kinds = kinds.filter(|kind| kind.is_stored() == is_stored);
        kinds.map(|kind| self.pooled_bytes(kind)).sum()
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
        adjust(&self.account.0.used[self.kind as usize], self.bytes, bytes);
        if bytes < self.bytes {
            self.account.0.queue.wake();
        }
        self.bytes = bytes;
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Sequentially consistent, so that either a waiter sees a release or the release sees the waiter.
fn adjust(sum: &AtomicU64, old: u64, new: u64) {
    if new != old {
        sum.fetch_add(new.wrapping_sub(old), Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryKind::{Catalog, Partitions, Requests, Responses};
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
    fn stored_state_gets_up_to_three_quarters_of_a_larger_total() {
        for (total_mib, stored_mib) in [(8, 4), (160, 80), (240, 160), (320, 240), (4096, 3072)] {
            let account = MemoryAccount::new(total_mib << 20);
            assert_eq!(account.free_bytes(Partitions), stored_mib << 20);
            let _old_data = account.charge(Partitions, u64::MAX / 2);
            assert_eq!(account.free_bytes(Responses), (total_mib - stored_mib) << 20);
        }
    }

    #[test]
    fn stored_state_above_its_limit_takes_up_to_half_of_the_room_for_bodies() {
        for (stored, room) in [(50, 50), (60, 40), (75, 25), (500, 25)] {
            let account = MemoryAccount::new(100);
            let _stored = account.charge(Partitions, stored);
            let _request = account.try_charge(Requests, room).unwrap();
            assert!(account.try_charge(Requests, 1).is_err());
            assert_eq!(account.free_bytes(Responses), 50 - room);
        }
    }
}
