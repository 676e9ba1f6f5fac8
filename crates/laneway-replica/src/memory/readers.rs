//! The share of *waiting readers*: followers of jobs, and requests that wait for a result or a KV key.
//!
//! They stay for long and finish no work, so they are refused before senders and workers are.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{MemoryAccount, MemoryCharge, MemoryKind, MemoryPlan};
use crate::error::{ErrorClass, ErrorCode, RequestError};

/// A project may hold this many times what it leaves free, so there is always room for another.
const FREE_MULTIPLE: u64 = 8;

/// Partitions share this many lines for turns, so one that is down holds up few of the others.
const LINES: usize = 8;

#[derive(Debug)]
pub(super) struct Readers {
    held: Mutex<Held>,
    turns: [Semaphore; LINES],
}

#[derive(Debug, Default)]
struct Held {
    all: Amount,
    by_project: BTreeMap<Arc<str>, Amount>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Amount {
    readers: u64,
    bytes: u64,
}

impl Readers {
    pub(super) fn new(plan: &MemoryPlan) -> Self {
        Self {
            held: Mutex::default(),
            turns: std::array::from_fn(|_| Semaphore::new(plan.read_turns)),
        }
    }
}

impl Held {
    fn update(&mut self, project: &Arc<str>, change: impl Fn(&mut Amount)) {
        change(&mut self.all);
        let own = self.by_project.entry(Arc::clone(project)).or_default();
        change(own);
        if own.readers == 0 {
            self.by_project.remove(project);
        }
    }
}

impl MemoryAccount {
    /// Charges one more waiting reader. Fails with 429 if its project has used its part of the share, or of
    /// `readers_max`.
    pub fn admit_reader(
        &self,
        project: &str,
        bytes: u64,
        readers_max: u64,
    ) -> Result<ReaderCharge, RequestError> {
        let share = self.readers_bytes_max();
        let mut held = self.0.readers.held.lock();
        let own = held.by_project.get(project).copied().unwrap_or_default();
        let fits = |more: u64, own: u64, all: u64, max: u64| {
            let free = max.checked_sub(all + more);
            free.is_some_and(|free| own <= free.saturating_mul(FREE_MULTIPLE))
        };
        if !fits(bytes, own.bytes, held.all.bytes, share) {
            return Err(refusal("memory_bytes_max"));
        }
        if !fits(1, own.readers, held.all.readers, readers_max) {
            return Err(refusal("http.connections_max"));
        }
        let project = Arc::from(project);
        held.update(&project, |amount| {
            amount.readers += 1;
            amount.bytes += bytes;
        });
        let charge = self.charge(MemoryKind::Readers, bytes);
        Ok(ReaderCharge { project, charge })
    }

    /// The share of waiting readers. It shrinks as stored state grows.
    pub fn readers_bytes_max(&self) -> u64 {
        self.0.plan.readers(self.stored_bytes())
    }

    /// Waits until a waiting reader may read again. Thousands can wake at once, and their reservations would
    /// leave no memory for other requests. Take the turn before any reservation.
    pub async fn read_turn(&self, partition: PartitionId) -> SemaphorePermit<'_> {
        let line = &self.0.readers.turns[usize::from(partition.0) % LINES];
        line.acquire().await.expect("the line is never closed")
    }
}

fn refusal(setting: &str) -> RequestError {
    let message = format!(
        "followers of jobs and requests that wait for results or keys have used their share of this node's {setting}; retry after a moment, use another node, or raise it"
    );
    RequestError::of(ErrorClass::Overloaded, ErrorCode::Overloaded, message)
}

/// One waiting reader's memory, which counts against the share until this is dropped.
#[derive(Debug)]
pub struct ReaderCharge {
    project: Arc<str>,
    charge: MemoryCharge,
}

impl ReaderCharge {
    pub fn bytes(&self) -> u64 {
        self.charge.bytes
    }

    /// Sets the size. An error means that the reader must leave: the share is exceeded, and the reader has
    /// either grown or belongs to a project that holds at least the average.
    pub fn resize(&mut self, bytes: u64) -> Result<(), RequestError> {
        let old = self.charge.bytes;
        self.charge.resize(bytes);
        let account = &self.charge.account;
        let mut held = account.0.readers.held.lock();
        held.update(&self.project, |amount| amount.bytes = amount.bytes + bytes - old);
        let average = held.all.bytes / held.by_project.len() as u64;
        if held.all.bytes > account.readers_bytes_max()
            && (bytes > old || held.by_project[&self.project].bytes >= average)
        {
            return Err(refusal("memory_bytes_max"));
        }
        Ok(())
    }
}

impl Drop for ReaderCharge {
    fn drop(&mut self) {
        let mut held = self.charge.account.0.readers.held.lock();
        held.update(&self.project, |amount| {
            amount.readers -= 1;
            amount.bytes -= self.charge.bytes;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::ProcessLimit;

    const READER_BYTES: u64 = 32 << 10;

    fn account(is_configured: bool) -> MemoryAccount {
        let limit = ProcessLimit {
            bytes: 512 << 20,
            is_configured,
        };
        MemoryAccount::with_plan(MemoryPlan::new(Some(limit), limit.default_total()))
    }

    fn fill(account: &MemoryAccount, project: &str, readers_max: u64) -> Vec<ReaderCharge> {
        std::iter::from_fn(|| account.admit_reader(project, READER_BYTES, readers_max).ok()).collect()
    }

    #[test]
    fn node_of_512_mib_holds_5000_of_one_project_and_leaves_room_for_others() {
        for account in [account(false), account(true)] {
            let _their_jobs = account.charge(MemoryKind::Partitions, 10 << 20);
            let readers = ["a", "b", "c"].map(|project| fill(&account, project, u64::MAX));
            let counts = readers.each_ref().map(Vec::len);
            assert!(
                counts[0] >= 5_000 && counts[1] >= 500 && counts[2] >= 50,
                "{counts:?}"
            );
            assert!(account.free_bytes(MemoryKind::Requests) >= 80 << 20);
            drop(readers);
            assert!(account.0.readers.held.lock().by_project.is_empty());
        }
    }

    #[test]
    fn number_of_readers_is_limited_in_the_same_way() {
        let account = account(true);
        let readers = ["a", "b"].map(|project| fill(&account, project, 900));
        assert_eq!(readers.each_ref().map(Vec::len), [800, 89]);
        let refusal = account.admit_reader("a", 1, 900).unwrap_err();
        assert!(refusal.message.contains("http.connections_max"), "{refusal}");
    }

    #[test]
    fn largest_project_leaves_when_stored_state_needs_the_room() {
        let account = account(true);
        let mut small = account.admit_reader("small", READER_BYTES, u64::MAX).unwrap();
        let mut large = fill(&account, "large", u64::MAX);
        let _stored = account.charge(MemoryKind::Partitions, account.stored_bytes_max());
        assert!(small.resize(READER_BYTES).is_ok());
        large.retain_mut(|reader| reader.resize(READER_BYTES).is_ok());
        assert_eq!(account.used_bytes(MemoryKind::Readers), 20 << 20);
        assert!(small.resize(2 * READER_BYTES).is_err());
    }
}
