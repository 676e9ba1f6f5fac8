//! What a leader checks about itself: whether it is steady, has a quorum, and can commit.
//!
//! A leader that cannot commit steps down, because its heartbeats keep the others from replacing it. It also
//! tells `network/pacing.rs` who the voters are.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use laneway_core::ids::PartitionId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::VoteRequest;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::Instant;

use super::{Status, Timers};
use crate::group::Raft;
use crate::types::{LogId, NO_NODE, Types, Vote};

/// Election timeouts without progress before a leader steps down. Followers acknowledge entries only after a
/// sync, so this must outlast a burst of large writes.
const STUCK_TIMEOUTS: u32 = 16;

/// Election timeouts that a former leader waits before it campaigns, because its longer log would win again.
const YIELD_TIMEOUTS: u32 = 4;

/// Election timeouts without a quorum after which a leader rejects writes and lets others be elected.
const QUORUM_TIMEOUTS: u32 = 4;

/// A leader that has committed an entry of its own, and is neither changing the members nor handing over.
pub(crate) struct SteadyLeader<'a> {
    /// Includes the leader.
    pub(crate) voters: &'a BTreeSet<u64>,
    pub(crate) committed: LogId,
}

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
    /// Only a steady leader uses keepalives and shared reads. All other cases are left to openraft.
    pub(crate) fn steady_leader<'a>(&self, metrics: &'a RaftMetrics<Types>) -> Option<SteadyLeader<'a>> {
        let [voters] = metrics
            .membership_config
            .membership()
            .get_joint_config()
            .as_slice()
        else {
            return None;
        };
        let committed = metrics.local_committed?;
        let is_steady = metrics.state == ServerState::Leader
            && metrics.running_state.is_ok()
            && committed.leader_id.node_id == metrics.id
            && self.hard_state.votes_for(committed.leader_id)
            && metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
            && voters.contains(&metrics.id)
            && !self.is_yielding()
            && self.state.lock().handed_over != Some(metrics.vote);
        is_steady.then_some(SteadyLeader { voters, committed })
    }

    /// Ends the keepalives under `vote`, so that the others elect a leader if the transfer fails.
    pub(crate) fn record_transfer(&self, vote: Vote) {
        self.state.lock().handed_over = Some(vote);
    }

    pub(crate) fn set_yielding(&self, is_yielding: bool) {
        self.yielding.store(is_yielding, Ordering::Relaxed);
    }

    pub(crate) fn is_yielding(&self) -> bool {
        self.yielding.load(Ordering::Relaxed)
    }

    pub(crate) fn quorum_timeout(&self) -> Duration {
        self.lease() * QUORUM_TIMEOUTS
    }

    /// Whether this replica leads, needs other voters, and yields or has heard no quorum for `limit`.
    pub(crate) fn has_lost_quorum(&self, raft: &Raft, limit: Duration) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.iter().flatten().any(|voter| *voter != metrics.id)
            && metrics.last_quorum_acked.is_some_and(|at| {
                let since_ack = at.elapsed();
                self.is_yielding() || since_ack > limit && self.since_quorum(metrics.vote, since_ack) > limit
            })
    }

    /// Replaces openraft's check of its leader lease, which does not see keepalives.
    pub(crate) fn is_cut_off(&self, raft: &Raft) -> bool {
        self.has_lost_quorum(raft, self.quorum_timeout())
    }

    /// Without voters, pacing delays no append. That is so during a membership change, and for the catalog,
    /// which every node reads from its own replica.
    pub(super) fn update_pacing(&self, metrics: &RaftMetrics<Types>) {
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
