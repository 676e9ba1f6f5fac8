//! Tracks the appends that the WAL has not synced yet, and retries them while the disk is full.
//!
//! openraft stops the group after a failed append, because it cannot take back the entries' indexes. But a
//! full WAL keeps none of the entries and goes on working. So they wait here, where readers can find them,
//! and are retried until there is space. To openraft, that looks like a slow disk.
//!
//! **Invariant:** a vote counts as saved only once all earlier entries are durable. openraft takes a
//! completed write as proof that earlier ones completed, and acknowledges their entries to the leader. Votes
//! may use space that the WAL reserves for them, so without [`Unsynced::wait_until_synced`] one could
//! overtake waiting entries.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use laneway_core::ids::PartitionId;
use laneway_storage::wal::{Wal, WalEntry, WalError};
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::runtime::watch;
use crate::supervise;
use crate::types::Types;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// One group's queue of appends to the WAL.
pub(crate) struct Unsynced {
    wal: Wal,
    partition: PartitionId,
    /// The retry task is started from the WAL's thread, which has no runtime.
    runtime: Handle,
    /// Held while queueing here and in the WAL, so that both see the same order. Lock it before `state`.
    submit_lock: Mutex<()>,
    /// Also taken by the WAL's callbacks.
    state: Mutex<State>,
    /// Changes whenever an append completes or is truncated, and on close.
    progress: watch::Sender<Progress>,
}

#[derive(Clone, Copy, Default)]
struct Progress {
    /// An append failed for another reason than a full disk.
    failed: bool,
    /// The group is stopping, so nothing should wait for disk space any longer.
    closed: bool,
}

/// Waits for entries to be durable on this node.
#[derive(Clone)]
pub(crate) struct Durable {
    wal: Wal,
    partition: PartitionId,
    progress: watch::Receiver<Progress>,
}

impl Durable {
    /// Waits until the entry at `index` is durable on this node. Fails if the WAL has failed.
    pub(crate) async fn wait_for_index(&mut self, index: u64) -> io::Result<()> {
        let Self {
            wal,
            partition,
            progress,
        } = self;
        let is_durable = |progress: &Progress| progress.failed || wal.locate(*partition, index).is_some();
        match progress.wait_until(is_durable).await {
            Ok(progress) if !progress.failed => Ok(()),
            Ok(_) | Err(_) => Err(io::Error::other(
                "the log failed before the entry was durable here",
            )),
        }
    }
}

#[derive(Default)]
struct State {
    /// The appends that have not completed, oldest first.
    appends: VecDeque<Append>,
    /// The number of the next append.
    next: u64,
    /// Appends that were submitted to the WAL and have no result yet. Retries do not count.
    in_flight: usize,
    /// The WAL was full. New appends only queue here, and the retry task submits them one at a time.
    wal_full: bool,
}

struct Append {
    number: u64,
    /// Without those that were truncated since.
    entries: Vec<WalEntry>,
    callback: IOFlushed<Types>,
}

impl Unsynced {
    /// Must be called on a tokio runtime.
    pub(crate) fn new(wal: Wal, partition: PartitionId) -> Arc<Self> {
        Arc::new(Self {
            wal,
            partition,
            runtime: Handle::current(),
            submit_lock: Mutex::default(),
            state: Mutex::default(),
            progress: watch::Sender::default(),
        })
    }

    pub(crate) fn durable(&self) -> Durable {
        Durable {
            wal: self.wal.clone(),
            partition: self.partition,
            progress: self.progress.subscribe(),
        }
    }

    /// Queues entries for the WAL. `callback` runs once they are durable, or the WAL has failed.
    /// It is dropped without running if all its entries are truncated while the WAL is full.
    pub(crate) fn append(self: &Arc<Self>, entries: Vec<WalEntry>, callback: IOFlushed<Types>) {
        let _submit = self.submit_lock.lock();
        let (number, wal_full) = {
            let mut state = self.state.lock();
            let number = state.next;
            state.next += 1;
            state.in_flight += usize::from(!state.wal_full);
            let entries = entries.clone();
            state.appends.push_back(Append {
                number,
                entries,
                callback,
            });
            (number, state.wal_full)
        };
        if !wal_full {
            let unsynced = Arc::clone(self);
            let done = move |result| unsynced.on_result(number, result);
            self.wal.append(self.partition, entries, Box::new(done));
        }
    }

    /// Drops the entries after `index`, or all for `None`, here and in the WAL.
    pub(crate) fn truncate_after(&self, index: Option<u64>) {
        let _submit = self.submit_lock.lock();
        {
            let mut state = self.state.lock();
            for append in &mut state.appends {
                append.entries.retain(|entry| Some(entry.index) <= index);
            }
            if state.wal_full {
                // These never reach the WAL. openraft replaces their entries and waits for the new ones.
                state.appends.retain(|append| !append.entries.is_empty());
            }
        }
        self.progress.send_modify(|_| ()); // wakes those that waited for the dropped appends
        let done = Box::new(|_: Result<(), WalError>| ()); // a failed WAL fails the next append too
        self.wal.truncate_after(self.partition, index, done);
    }

    /// Waits until all appends so far are durable or truncated. Fails if the WAL fails or the group stops.
    pub(crate) async fn wait_until_synced(&self) -> io::Result<()> {
        let next = self.state.lock().next;
        let mut progress = self.progress.subscribe();
        let is_synced = |progress: &Progress| {
            let appends = &self.state.lock().appends;
            progress.failed || progress.closed || appends.front().is_none_or(|oldest| oldest.number >= next)
        };
        match progress.wait_until(is_synced).await {
            Ok(progress) if !progress.failed && !progress.closed => Ok(()),
            Ok(_) | Err(_) => Err(io::Error::other("the log ended before its entries were durable")),
        }
    }

    /// Makes [`Self::wait_until_synced`] fail from now on.
    pub(crate) fn close(&self) {
        self.progress.send_modify(|progress| progress.closed = true);
    }

    /// Whether entries are waiting for disk space.
    pub(crate) fn waits_for_room(&self) -> bool {
        self.state.lock().wal_full
    }

    /// One past the index of the last unsynced entry.
    pub(crate) fn end(&self) -> Option<u64> {
        let state = self.state.lock();
        state
            .appends
            .iter()
            .rev()
            .find_map(|append| append.entries.last())
            .map(|entry| entry.index + 1)
    }

    /// Reads from the start of `range` until `bytes_max` is reached or passed. Empty if the start is not
    /// here.
    pub(crate) fn read(&self, range: &Range<u64>, bytes_max: u64) -> Vec<WalEntry> {
        let state = self.state.lock();
        let mut found: Vec<WalEntry> = Vec::new();
        let mut bytes = 0;
        for entry in state.appends.iter().flat_map(|append| &append.entries) {
            let wanted = entry.index < range.end && entry.index == range.start + count(found.len());
            if wanted && (found.is_empty() || bytes < bytes_max) {
                bytes += count(entry.body.len());
                found.push(entry.clone());
            }
        }
        found
    }

    /// The callback of an append. It runs on the WAL's thread, or on the caller's if it is rejected at once.
    fn on_result(self: &Arc<Self>, number: u64, result: Result<(), WalError>) {
        let mut state = self.state.lock();
        assert!(
            state.in_flight > 0,
            "append {number} has a result, but none is in flight"
        );
        state.in_flight -= 1;
        let oldest = state.appends.front().is_none_or(|append| append.number >= number);
        let must_retry = match &result {
            Err(WalError::Full) => true,
            // An append after one that got `Full` leaves a gap. That older one is then still queued here.
            Err(WalError::Gap { .. }) => state.wal_full || !oldest,
            Ok(()) | Err(_) => false,
        };
        if !must_retry {
            drop(state);
            return self.complete_appends(number, &result);
        }
        if !state.wal_full {
            state.wal_full = true;
            drop(state);
            tracing::warn!(partition = %self.partition, "no space in the log, entries wait");
            // If the task dies, the waiting appends fail, which stops the group.
            let unsynced = Arc::downgrade(self);
            let task = retry_appends(Weak::clone(&unsynced)).map(Ok);
            let _runtime = self.runtime.enter();
            supervise::spawn("append retry", task, move |_| {
                if let Some(unsynced) = unsynced.upgrade() {
                    unsynced.complete_appends(u64::MAX, &Err(WalError::Closed));
                }
            });
        }
    }

    /// Runs the callbacks of the appends up to `number`.
    fn complete_appends(&self, number: u64, result: &Result<(), WalError>) {
        loop {
            let completed = {
                let mut state = self.state.lock();
                let due = state
                    .appends
                    .front()
                    .is_some_and(|append| append.number <= number);
                if due { state.appends.pop_front() } else { None }
            };
            let Some(append) = completed else { break };
            append
                .callback
                .io_completed(result.clone().map_err(io::Error::other));
        }
        self.progress
            .send_modify(|progress| progress.failed |= result.is_err());
    }

    /// Submits the oldest waiting append again. With none left, new appends go straight to the WAL again.
    fn retry_oldest(&self) -> Retry {
        let _submit = self.submit_lock.lock();
        let mut state = self.state.lock();
        assert!(
            state.wal_full,
            "a retry runs beside direct appends, which could overtake it"
        );
        if state.in_flight > 0 {
            return Retry::Later; // wait until the appends in flight have been rejected too
        }
        let Some(oldest) = state.appends.front() else {
            state.wal_full = false;
            return Retry::NothingLeft;
        };
        let (number, entries) = (oldest.number, oldest.entries.clone());
        drop(state);
        let (done, response) = oneshot::channel();
        self.wal.append(
            self.partition,
            entries,
            Box::new(move |result| _ = done.send(result)),
        );
        Retry::Submitted { number, response }
    }
}

enum Retry {
    Submitted {
        number: u64,
        response: oneshot::Receiver<Result<(), WalError>>,
    },
    Later,
    NothingLeft,
}

/// Runs until the WAL has taken all waiting appends, or the group is dropped.
async fn retry_appends(unsynced: Weak<Unsynced>) {
    tokio::time::sleep(RETRY_INTERVAL).await;
    while let Some(this) = unsynced.upgrade() {
        let retry = this.retry_oldest();
        let partition = this.partition;
        drop(this); // not held while waiting, so that the group can be dropped
        let (number, result) = match retry {
            Retry::Submitted { number, response } => {
                (number, response.await.unwrap_or(Err(WalError::Closed)))
            }
            Retry::Later => (0, Err(WalError::Full)),
            Retry::NothingLeft => {
                tracing::info!(%partition, "the log has space again");
                return;
            }
        };
        if result == Err(WalError::Full) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else if let Some(this) = unsynced.upgrade() {
            this.complete_appends(number, &result);
        }
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).expect("a length fits u64")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use laneway_storage::vfs::SimVfs;
    use laneway_storage::wal::WalOptions;
    use openraft::RaftTypeConfig;
    use openraft::async_runtime::{AsyncRuntime, Oneshot};

    use super::*;

    type Runtime = <Types as RaftTypeConfig>::AsyncRuntime;

    const PARTITION: PartitionId = PartitionId(3);

    fn entries(indexes: Range<u64>, term: u64) -> Vec<WalEntry> {
        let body = Bytes::from(vec![b'.'; 6_000]);
        indexes
            .map(|index| WalEntry {
                index,
                term,
                leader: 1,
                kind: 1,
                body: body.clone(),
            })
            .collect()
    }

    fn append(unsynced: &Arc<Unsynced>, entries: Vec<WalEntry>) -> oneshot::Receiver<Result<(), io::Error>> {
        let (done, response) = <<Runtime as AsyncRuntime>::Oneshot as Oneshot>::channel();
        unsynced.append(entries, IOFlushed::signal(done));
        response
    }

    fn terms(unsynced: &Unsynced, range: Range<u64>) -> Vec<u64> {
        unsynced
            .read(&range, u64::MAX)
            .iter()
            .map(|entry| entry.term)
            .collect()
    }

    async fn full_log() -> (SimVfs, Wal, Arc<Unsynced>, u64) {
        let disk = SimVfs::new();
        let options = WalOptions {
            segment_bytes: 32 * 1024,
            ..WalOptions::default()
        };
        let (wal, _) = Wal::open(Arc::new(disk.clone()), "/wal".into(), options).unwrap();
        disk.set_disk_bytes(Some(0));
        let unsynced = Unsynced::new(wal.clone(), PARTITION);
        let mut next = 0;
        loop {
            let mut response = append(&unsynced, entries(next..next + 1, 1));
            while !unsynced.waits_for_room() && response.try_recv().is_err() {
                tokio::task::yield_now().await;
            }
            if unsynced.waits_for_room() {
                return (disk, wal, unsynced, next);
            }
            next += 1;
        }
    }

    #[tokio::test]
    async fn waiting_entries_can_be_read_and_are_written_once_there_is_room() {
        let (disk, wal, unsynced, first) = full_log().await;
        let more = append(&unsynced, entries(first + 1..first + 4, 1));
        assert_eq!(unsynced.end(), Some(first + 4));
        assert_eq!(terms(&unsynced, first..first + 9), [1, 1, 1, 1]);
        assert_eq!(unsynced.read(&(first + 1..first + 9), 1).len(), 1, "at least one");
        assert!(
            terms(&unsynced, 0..first + 9).is_empty(),
            "the first is elsewhere"
        );
        disk.set_disk_bytes(None);
        more.await.unwrap().unwrap();
        assert_eq!(wal.last(PARTITION), Some((first + 3, 1, 1)));
        assert_eq!(unsynced.end(), None);
    }

    #[tokio::test]
    async fn waiting_entries_fail_if_the_retry_task_panics() {
        supervise::tests::PANICKING.set("append retry");
        let (_disk, _wal, unsynced, _) = full_log().await;
        assert!(unsynced.wait_until_synced().await.is_err());
    }

    #[tokio::test]
    async fn truncated_entries_do_not_come_back_when_there_is_room() {
        let (disk, wal, unsynced, first) = full_log().await;
        let cut = append(&unsynced, entries(first + 1..first + 3, 1));
        unsynced.truncate_after(Some(first));
        assert!(cut.await.is_err(), "it is never answered");
        let new = append(&unsynced, entries(first + 1..first + 2, 2));
        assert_eq!(terms(&unsynced, first..first + 9), [1, 2]);
        disk.set_disk_bytes(None);
        new.await.unwrap().unwrap();
        assert_eq!(wal.last(PARTITION), Some((first + 1, 2, 1)));
        let direct = append(&unsynced, entries(first + 2..first + 3, 2));
        direct.await.unwrap().unwrap();
        assert_eq!(wal.last(PARTITION), Some((first + 2, 2, 1)));
    }

    #[tokio::test]
    async fn vote_is_not_saved_before_the_entries_that_wait_for_room() {
        use openraft::storage::RaftLogStorage;

        let disk = SimVfs::new();
        let options = WalOptions {
            segment_bytes: 32 * 1024,
            ..WalOptions::default()
        };
        let (wal, _) = Wal::open(Arc::new(disk.clone()), "/wal".into(), options).unwrap();
        let (mut log, _purged) = crate::log_store::LogStore::new(wal.clone(), PARTITION, None, None);
        let unsynced = log.unsynced();
        disk.set_disk_bytes(Some(0));
        let mut waiting = Vec::new();
        for index in 0.. {
            waiting.push(append(&unsynced, entries(index..index + 1, 1)));
            tokio::time::sleep(Duration::from_millis(1)).await;
            if unsynced.waits_for_room() {
                break;
            }
        }
        let vote = crate::types::Vote::new(2, 1);
        let saved = tokio::time::timeout(Duration::from_millis(300), log.save_vote(&vote));
        assert!(saved.await.is_err(), "it overtook an entry");
        disk.set_disk_bytes(None);
        log.save_vote(&vote).await.unwrap();
        assert_eq!(unsynced.end(), None);
        for response in waiting {
            response.await.unwrap().unwrap();
        }
        disk.set_disk_bytes(Some(0));
        unsynced.close();
        assert!(log.save_vote(&vote).await.is_err(), "the group ends");
    }
}
