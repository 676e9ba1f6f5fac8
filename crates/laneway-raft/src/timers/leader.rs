//! The checks that a leader's timer makes at each heartbeat.
//!
//! A leader that cannot commit steps down, because its heartbeats keep the others from replacing it. It also
//! tells `network/pacing.rs` who the voters are.

use std::collections::BTreeSet;

use laneway_core::ids::PartitionId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::VoteRequest;
use tokio::time::Instant;

use super::{Status, Timers};
use crate::group::Raft;
use crate::types::{NO_NODE, Types, Vote};

/// Election timeouts without progress before a leader steps down. Followers acknowledge entries only after a
/// sync, so this must outlast a burst of large writes.
const STUCK_TIMEOUTS: u32 = 16;

/// Election timeouts that a former leader waits before it campaigns, because its longer log would win again.
const YIELD_TIMEOUTS: u32 = 4;

/// Tracks the progress of a leader's commit index.
pub(super) struct CommitWatch {
    committed: Option<u64>,
    progressed: Instant,
}

impl CommitWatch {
    pub(super) fn new() -> Self {
        Self {
            committed: None,
            progressed: Instant::now(),
        }
    }

    /// Whether no quorum responds, or one responds to heartbeats but cannot be sent entries.
    ///
    /// A slow commit alone does not count: an election would only restart a large transfer.
    pub(super) fn is_stuck(&mut self, timers: &Timers, raft: &Raft, status: &Status) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let since_quorum = metrics
            .last_quorum_acked
            .map(|at| timers.since_quorum(metrics.vote, at.elapsed()));
        let failing = &mut timers.state.lock().failing;
        let committed = metrics.local_committed.map(|id| id.index);
        // On a leader, `contact` is the time of its election.
        let is_new_term = self.progressed < status.contact;
        if is_new_term || committed != self.committed || committed == metrics.last_log_index {
            self.committed = committed;
            self.progressed = Instant::now();
            failing.clear();
        }
        let limit = timers.lease() * STUCK_TIMEOUTS;
        let no_quorum = since_quorum.is_none_or(|since| since > limit);
        // A joint membership has two sets of voters, and needs a majority of each.
        let mut configs = metrics.membership_config.membership().get_joint_config().iter();
        let cannot_replicate = self.progressed.elapsed() > limit
            && configs.any(|voters| voters.difference(failing).count() * 2 <= voters.len());
        status.contact.elapsed() > limit && (no_quorum || cannot_replicate)
    }
}

impl Timers {
    /// Without voters, pacing delays no append. That is so during a membership change, and for the catalog,
    /// which every node reads from its own replica.
    pub(super) fn update_pacing(&self, raft: &Raft) {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics
            .membership_config
            .membership()
            .get_joint_config()
            .as_slice()
        {
            [voters] if self.options.partition != PartitionId::CATALOG => self.pacing.set_voters(voters),
            _ => self.pacing.set_voters(&BTreeSet::new()),
        }
    }

    /// openraft has no call for this, so the leader votes for no node in the next term. Every real candidate
    /// of that term has a higher vote, so a successor is not disturbed. The request poses as this leader's
    /// own transfer, because openraft's lease would reject it otherwise.
    pub(super) async fn step_down(&self, raft: &Raft, vote: Vote) -> Result<(), Fatal<Types>> {
        let term = vote.leader_id.term;
        let request = VoteRequest {
            vote: Vote::new(term + 1, NO_NODE),
            last_log_id: Status::of(raft).await?.last_log_id,
            leadership_transfer_from: Some(vote),
        };
        match raft.vote(request).await {
            Ok(response) if response.vote_granted => {
                tracing::warn!(partition = %self.options.partition, term, "leader cannot replicate to a quorum and steps down");
                self.defer_election(self.lease() * YIELD_TIMEOUTS);
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(error) => error.into_fatal().map_or(Ok(()), Err),
        }
    }
}
