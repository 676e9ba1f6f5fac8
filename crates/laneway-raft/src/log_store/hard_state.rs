//! A replica's vote and commit index, for tasks that must not wait for openraft's core.
//!
//! openraft's metrics can trail what it has already told a peer or the state machine. These values cannot,
//! because each is recorded before anyone else learns it.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::types::{LeaderId, LogId, Vote};

#[derive(Debug, Default)]
pub(crate) struct HardState {
    /// The newest vote, which may not be durable yet.
    vote: Mutex<Option<LeaderId>>,
    commit_index: AtomicU64,
}

impl HardState {
    pub(crate) fn record_vote(&self, vote: Option<Vote>) {
        *self.vote.lock() = vote.map(|vote| vote.leader_id);
    }

    /// Whether the vote is for `leader`, so that this replica has helped no later one to win.
    pub(crate) fn votes_for(&self, leader: LeaderId) -> bool {
        *self.vote.lock() == Some(leader)
    }

    /// Call before entries are applied, and before an append tells a follower that they are committed.
    pub(crate) fn record_commit(&self, committed: Option<LogId>) {
        if let Some(committed) = committed {
            self.commit_index.fetch_max(committed.index, Ordering::SeqCst);
        }
    }

    pub(crate) fn commit_index(&self) -> u64 {
        self.commit_index.load(Ordering::SeqCst)
    }
}
