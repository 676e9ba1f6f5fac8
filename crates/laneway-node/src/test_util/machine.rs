//! A simulated disk and clock, on which a node needs no thread of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use laneway_replica::clock::Clock;
use laneway_replica::seams::{OpenWal, Seams, WalDriver};
use laneway_storage::rows::VfsRowStore;
use laneway_storage::vfs::SimVfs;
use laneway_storage::wal::{Wal, WalOpenError, WalRecovery};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Seams on `disk` and Tokio's clock. Nodes with the same `epoch` agree on the time.
pub fn simulated(disk: &SimVfs, epoch: Instant) -> Seams {
    let vfs = Arc::new(disk.clone());
    Seams {
        vfs: vfs.clone(),
        journals: vfs.clone(),
        rows: Arc::new(move |dir| Ok(Arc::new(VfsRowStore::open(vfs.clone(), dir)?))),
        clock: Arc::new(TestClock::new(epoch)),
        wal_driver: Some(Arc::new(TaskDriver::default())),
        ..Seams::machine()
    }
}

/// Follows Tokio's clock. No two readings are equal even while that is paused, because sends sort by time.
#[derive(Debug)]
pub struct TestClock {
    epoch: Instant,
    skipped_us: AtomicU64,
    next_us: AtomicU64,
}

impl TestClock {
    pub(super) fn new(epoch: Instant) -> Self {
        Self {
            epoch,
            skipped_us: 0.into(),
            next_us: 0.into(),
        }
    }

    /// Jumps ahead without firing Tokio's timers, so that hours cost no CPU time.
    pub fn skip(&self, seconds: u64) {
        self.skipped_us.fetch_add(seconds * 1_000_000, Ordering::Relaxed);
    }
}

impl Clock for TestClock {
    fn monotonic_us(&self) -> u64 {
        let elapsed_us = u64::try_from(self.epoch.elapsed().as_micros()).expect("a test is short");
        self.next_us.fetch_max(elapsed_us, Ordering::Relaxed);
        self.next_us.fetch_add(1, Ordering::Relaxed) + self.skipped_us.load(Ordering::Relaxed)
    }

    fn wall_us(&self) -> u64 {
        1_800_000_000_000_000 + self.monotonic_us()
    }
}

/// One node's view of the cluster's [`TestClock`], with a time of day that can be wrong.
#[derive(Debug)]
pub(super) struct NodeClock {
    pub(super) right: Arc<TestClock>,
    pub(super) error_us: Arc<AtomicI64>,
}

impl Clock for NodeClock {
    fn monotonic_us(&self) -> u64 {
        self.right.monotonic_us()
    }

    fn wall_us(&self) -> u64 {
        let error_us = self.error_us.load(Ordering::Relaxed);
        self.right.wall_us().saturating_add_signed(error_us)
    }
}

#[derive(Debug, Default)]
pub(super) struct TaskDriver {
    pub(super) node: usize,
    /// The nodes whose logs write nothing.
    pub(super) stalled: watch::Sender<Vec<usize>>,
}

impl WalDriver for TaskDriver {
    fn open(&self, open: OpenWal<'_>) -> Result<(Wal, WalRecovery), WalOpenError> {
        let queued = Arc::new(Notify::new());
        let notify = Arc::clone(&queued);
        let (wal, recovery) = open(Box::new(move || notify.notify_one()))?;
        let driven = wal.clone();
        let node = self.node;
        let mut stalled = self.stalled.subscribe();
        tokio::spawn(async move {
            loop {
                queued.notified().await;
                drop(stalled.wait_for(|stalled| !stalled.contains(&node)).await);
                driven.step();
            }
        });
        Ok((wal, recovery))
    }
}
