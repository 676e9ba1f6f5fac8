//! A simulated disk and clock, on which a node needs no thread of its own.

use std::sync::Arc;

use laneway_replica::clock::Clock;
use laneway_replica::seams::{OpenWal, Seams, WalDriver};
use laneway_storage::rows::VfsRowStore;
use laneway_storage::vfs::SimVfs;
use laneway_storage::wal::{Wal, WalOpenError, WalRecovery};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Seams on `disk` and Tokio's clock. Nodes with the same `epoch` agree on the time.
pub fn simulated(disk: &SimVfs, epoch: Instant) -> Seams {
    let vfs = Arc::new(disk.clone());
    Seams {
        vfs: vfs.clone(),
        journals: vfs.clone(),
        rows: Arc::new(move |dir| Ok(Arc::new(VfsRowStore::open(vfs.clone(), dir)?))),
        clock: Arc::new(PausedClock(epoch)),
        wal_driver: Some(Arc::new(TaskDriver)),
        ..Seams::machine()
    }
}

#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn monotonic_us(&self) -> u64 {
        self.0.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
    }

    fn wall_us(&self) -> u64 {
        1_800_000_000_000_000 + self.monotonic_us()
    }
}

#[derive(Debug)]
struct TaskDriver;

impl WalDriver for TaskDriver {
    fn open(&self, open: OpenWal<'_>) -> Result<(Wal, WalRecovery), WalOpenError> {
        let queued = Arc::new(Notify::new());
        let notify = Arc::clone(&queued);
        let (wal, recovery) = open(Box::new(move || notify.notify_one()))?;
        let driven = wal.clone();
        tokio::spawn(async move {
            loop {
                queued.notified().await;
                driven.step();
            }
        });
        Ok((wal, recovery))
    }
}
