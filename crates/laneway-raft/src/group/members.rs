//! Reads and changes a group's membership: its voters, and its learners, which get entries but do not vote.
//!
//! Only the leader can change it, and only after the first entry of its term is committed.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, RaftMetrics};

use super::Group;
use super::error::ChangeError;
use crate::types::Types;

/// A group's members by Raft id, from the newest membership in one replica's log, committed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The members that count towards the quorum. In a joint membership, the voters of both sets.
    pub voters: BTreeSet<u64>,
    /// The members that receive entries but do not vote.
    pub learners: BTreeSet<u64>,
    /// Whether a change of voters is under way, so that both the old and the new set need a majority. An
    /// interrupted change stays joint until [`Group::finish_change`] or the next [`Group::set_voters`].
    pub joint: bool,
}

impl Members {
    /// Whether the replica is a voter or a learner.
    #[must_use]
    pub fn contains(&self, raft_id: u64) -> bool {
        self.voters.contains(&raft_id) || self.learners.contains(&raft_id)
    }
}

impl Group {
    /// Whether neither the committed membership nor a pending one includes the replica. Only a leader that a
    /// quorum confirms can tell; all others return false.
    pub async fn has_removed(&self, raft_id: u64) -> bool {
        if self.read_index().await.is_err() {
            return false;
        }
        let removed = self.inner.raft.with_raft_state(move |state| {
            let known = [
                state.membership_state.committed(),
                state.membership_state.effective(),
            ];
            state.server_state.is_leader()
                && known
                    .iter()
                    .all(|stored| stored.membership().get_node(&raft_id).is_none())
        });
        removed.await.unwrap_or(false)
    }

    /// The newest membership that this replica knows. Empty until it is initialized or has joined.
    #[must_use]
    pub fn members(&self) -> Members {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Members {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            joint: membership.get_joint_config().len() > 1,
        }
    }

    /// The voters of the newest membership and of the last committed one. An election may need any of them.
    #[must_use]
    pub fn needed_voters(&self) -> BTreeSet<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        [&metrics.membership_config, &metrics.committed_membership_config]
            .into_iter()
            .flat_map(|stored| stored.membership().voter_ids())
            .collect()
    }

    /// The voter sets that each need a majority: one, or two in a joint membership.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().clone()
    }

    /// Each member's match index: the last entry that it is known to hold, if any. Empty except on the
    /// leader. May be slightly stale.
    #[must_use]
    pub fn matched(&self) -> BTreeMap<u64, Option<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        matched(&metrics)
    }

    /// Adds a learner. For an existing member, it writes an entry that changes nothing.
    ///
    /// Returns once the change is committed and applied here. The learner may not have caught up; see
    /// [`Group::matched`]. Errors: [`ChangeError`]. Cancel safety: the change may still commit.
    pub async fn add_learner(&self, raft_id: u64) -> Result<(), ChangeError> {
        if !self.members().contains(raft_id)
            && let Some(registration) = &*self.inner.registration.lock()
        {
            registration.forget_progress(raft_id);
        }
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(raft_id, ())])))
            .await
    }

    /// Removes a learner. For a non-member, it writes an entry that changes nothing. A voter is rejected with
    /// [`ChangeError::UnknownMember`]. Otherwise like [`Group::add_learner`].
    pub async fn remove_learner(&self, raft_id: u64) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([raft_id])))
            .await
    }

    /// Replaces the voters. That takes one entry if every old quorum overlaps every new one, as when one
    /// voter is added or removed, and otherwise two, of which the first is a joint membership.
    ///
    /// Each new voter must already be a member. Former voters leave the group, and other learners stay. A
    /// leader that removes itself leads until that is committed, and then hands over.
    ///
    /// Returns once the last entry is committed and applied here. If leadership is lost between the two
    /// entries, the group stays [joint](Members::joint) until another call, with either set. Errors:
    /// [`ChangeError`]. Cancel safety: one or both entries may still commit.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Completes an interrupted change of voters ([`Members::joint`]), or returns `Ok(false)` if there is
    /// none. Safe to call while this node is making that change. Otherwise like [`Group::set_voters`].
    pub async fn finish_change(&self) -> Result<bool, ChangeError> {
        let target = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let sets = metrics.membership_config.membership().get_joint_config();
            sets.last().filter(|_| sets.len() > 1).cloned()
        };
        match target {
            None => Ok(false),
            Some(voters) => self.set_voters(voters).await.map(|()| true),
        }
    }

    /// Like [`Group::set_voters`], but the former voters stay as learners.
    pub async fn set_voters_and_demote(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.change_with(ChangeMembers::ReplaceAllVoters(voters), true)
            .await
    }

    async fn change(&self, change: ChangeMembers<u64, ()>) -> Result<(), ChangeError> {
        self.change_with(change, false).await
    }

    /// `demote` keeps former voters as learners. Boxed, so that callers do not compile openraft's code again.
    fn change_with(
        &self,
        change: ChangeMembers<u64, ()>,
        demote: bool,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            if let Some(leader) = self.leader_when_removed() {
                return Err(ChangeError::NotLeader { leader });
            }
            if self.inner.timers.is_cut_off(&self.inner.raft) {
                return Err(ChangeError::NotLeader { leader: None });
            }
            match self.inner.raft.change_membership(change, demote).await {
                Ok(_) => Ok(()),
                Err(error) => Err(change_error(error)),
            }
        })
    }

    /// `Some` if this replica is no longer a voter, with the leader if another one is known. A removed leader
    /// keeps leading until it hands over, and must not change the members meanwhile.
    fn leader_when_removed(&self) -> Option<Option<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let is_removed = !voters.is_empty() && !voters.contains(&metrics.id);
        is_removed.then(|| metrics.current_leader.filter(|leader| *leader != metrics.id))
    }
}

/// See [`Group::matched`].
pub(super) fn matched(metrics: &RaftMetrics<Types>) -> BTreeMap<u64, Option<u64>> {
    let known = metrics.replication.iter().flatten();
    known
        .map(|(id, at)| (*id, at.as_ref().map(|at| at.index)))
        .collect()
}

fn change_error(error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
            ChangeError::NotLeader { leader: to.leader_id }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => ChangeError::Unknown,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::InProgress,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(refusal)) => match refusal {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                ChangeError::InProgress
            }
            ChangeMembershipError::EmptyMembership(_) => ChangeError::NoVoters,
            ChangeMembershipError::LearnerNotFound(unknown) => ChangeError::UnknownMember {
                raft_id: unknown.node_id,
            },
            refusal => ChangeError::Refused {
                reason: refusal.to_string(),
            },
        },
        RaftError::Fatal(_) => ChangeError::Stopped,
    }
}
