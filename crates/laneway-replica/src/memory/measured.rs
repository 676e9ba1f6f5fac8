//! Compares the account with what the process holds.
//!
//! The watermark only lowers how much work runs at once. It never limits stored state or connections, and
//! never stops a request that runs alone, so memory that does not fall cannot leave a node stuck.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;

use super::{MemoryAccount, MemoryKind};

/// Each kind of work may take the total divided by this, whatever is measured. Waits for keys can hold half
/// as much for a long time.
const UNTHROTTLED_DIVISOR: u64 = 8;

const SPARE_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Measured {
    untracked: AtomicU64,
    /// 0 until the first sample.
    watermark: AtomicU64,
    spare: Arc<Mutex<()>>,
}

impl MemoryAccount {
    /// Records a sample of the process's anonymous memory, and the level that it should stay below.
    pub fn record_sample(&self, process_bytes: u64, watermark: u64) {
        let untracked = process_bytes.saturating_sub(self.sum(true) + self.sum(false));
        self.0.measured.untracked.store(untracked, Ordering::Relaxed);
        self.0.measured.watermark.store(watermark, Ordering::Relaxed);
    }

    /// What the process held beyond all charges at the last sample.
    pub fn untracked_bytes(&self) -> u64 {
        self.0.measured.untracked.load(Ordering::Relaxed)
    }

    /// Maintenance copies whole messages, so it takes turns with requests that leave no room for the largest.
    /// After a few seconds the caller goes on without the lock, so neither can stop the other.
    #[doc(hidden)]
    pub async fn lock_spare_memory(&self) -> Option<OwnedMutexGuard<()>> {
        let lock = Arc::clone(&self.0.measured.spare).lock_owned();
        timeout(SPARE_WAIT_MAX, lock).await.ok()
    }

    /// Whether work of `kind` that holds `own` bytes must let other such work end before it takes `more`.
    pub fn is_throttled(&self, kind: MemoryKind, own: u64, more: u64) -> bool {
        let watermark = self.0.measured.watermark.load(Ordering::Relaxed);
        watermark > 0
            && self.used_bytes(kind).saturating_sub(own) > self.0.total / UNTHROTTLED_DIVISOR
            && self.sum(true) + self.sum(false) + self.untracked_bytes() + more > watermark
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryKind::{Partitions, Requests, Responses};
    use super::*;

    #[test]
    fn untracked_memory_throttles_concurrent_work_and_nothing_else() {
        let account = MemoryAccount::new(800);
        let request = account.charge(Requests, 200);
        assert!(!account.is_throttled(Requests, 0, 5_000));
        account.record_sample(900, 1_000);
        assert_eq!(account.untracked_bytes(), 700);
        assert!(!account.is_throttled(Requests, 0, 100));
        assert!(account.is_throttled(Requests, 0, 101));

        account.record_sample(1_000_000, 1_000);
        assert!(!account.is_throttled(Requests, 200, 400));
        assert!(!account.is_throttled(Responses, 0, 400));
        assert_eq!(account.free_bytes(Partitions), 400);
        drop(request);
        assert!(!account.is_throttled(Requests, 0, 400));
    }
}
