//! The node-wide state for moving replicas between nodes.
//!
//! It limits the bandwidth of incoming snapshots, and reports their progress. It also keeps each *vote
//! floor*: the last entry of a log that this node deleted when a replica moved away (`timers/floor.rs`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use laneway_core::ids::PartitionId;
use laneway_storage::wal::LogPosition;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Peers, Registration};

/// The bandwidth limit never stretches a snapshot beyond this, because its sender cannot purge the log
/// meanwhile and eventually gives up.
const THROTTLED_SECONDS_MAX: u64 = 600;

#[derive(Default)]
pub(super) struct Moves {
    floors: Mutex<BTreeMap<PartitionId, LogPosition>>,
    bytes_per_second: AtomicU64,
    /// The time until which the chunks requested so far use up the bandwidth limit.
    busy_until: Mutex<Option<Instant>>,
}

impl Peers {
    /// Records that this node deleted a log of `partition` that ended at `last`. Call before the group opens.
    ///
    /// Those entries may have counted towards a commit. So a new replica here votes as if it held them, and
    /// does not campaign until it does.
    pub fn set_vote_floor(&self, partition: PartitionId, last: LogPosition) {
        self.inner.moves.floors.lock().insert(partition, last);
    }

    /// See [`Peers::set_vote_floor`].
    #[must_use]
    pub fn vote_floor(&self, partition: PartitionId) -> Option<LogPosition> {
        self.inner.moves.floors.lock().get(&partition).copied()
    }

    /// Limits the rate at which this node receives snapshots, over all partitions. 0 means no limit.
    pub fn limit_snapshots(&self, bytes_per_second: u64) {
        self.inner
            .moves
            .bytes_per_second
            .store(bytes_per_second, Ordering::Relaxed);
    }

    /// The bytes received so far, while a snapshot of `partition` is arriving.
    pub fn snapshot_progress(&self, partition: PartitionId) -> Option<u64> {
        self.inner.group(partition)?.receiver?.progress()
    }

    pub(crate) async fn throttle_snapshot(&self, chunk_bytes: u32, snapshot_bytes: u64) {
        if let Some(until) = self
            .inner
            .moves
            .reserve(Instant::now(), chunk_bytes, snapshot_bytes)
        {
            tokio::time::sleep_until(until).await;
        }
    }
}

impl Moves {
    /// Books a chunk against the limit, and returns when it may be requested. `None` without a limit.
    fn reserve(&self, now: Instant, chunk_bytes: u32, snapshot_bytes: u64) -> Option<Instant> {
        let limit = Some(self.bytes_per_second.load(Ordering::Relaxed)).filter(|limit| *limit > 0)?;
        let rate = limit.max(snapshot_bytes / THROTTLED_SECONDS_MAX);
        let cost = Duration::from_micros(u64::from(chunk_bytes) * 1_000_000 / rate);
        let mut busy_until = self.busy_until.lock();
        *busy_until = Some(busy_until.unwrap_or(now).max(now) + cost);
        *busy_until
    }
}

impl Registration {
    /// Call before re-adding a member. It may have deleted its replica, which must not look like a rollback.
    pub(crate) fn forget_progress(&self, raft_id: u64) {
        self.peers.inner.matched.forget(self.partition, raft_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_share_one_limit_which_yields_to_huge_snapshots() {
        let (moves, start) = (Moves::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(moves.reserve(start, 1_000, 5_000), None);
        moves.bytes_per_second.store(500, Ordering::Relaxed);
        assert_eq!(moves.reserve(start, 1_000, 5_000), Some(at(2)));
        assert_eq!(moves.reserve(start, 500, 9_000), Some(at(3)));
        assert_eq!(moves.reserve(at(60), 500, 9_000), Some(at(61)));
        assert_eq!(moves.reserve(at(70), 1_000, 600_000), Some(at(71)));
    }
}
