//! Who belongs to a group, and how that changes.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition, RaftMetrics};

use super::Group;
use super::error::ChangeError;
use crate::types::{LeaderId, Types};

type Failed = RaftError<Types, ClientWriteError<Types>>;

/// The members of a group, by raft node id, as one replica knows them: the newest membership in its log, committed or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Those who vote and count towards the quorum; in a joint membership, those of either set.
    pub voters: BTreeSet<u64>,
    /// Those who only receive.
    pub learners: BTreeSet<u64>,
    /// On its way from one set of voters to another: quorums of both are needed. It stays so when a change was interrupted, until
    /// [`Group::finish_change`], or the next [`Group::set_voters`].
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
    /// Whether neither the committed membership nor a pending one includes the replica. Only a leader that a quorum
    /// confirms can tell; all others return false.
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

    /// The newest membership that this replica knows. Does not wait; empty before the group was initialized, or joined.
    #[must_use]
    pub fn members(&self) -> Members {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Members {
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            joint: membership.get_joint_config().len() > 1,
        }
    }

    /// The voters of the newest membership and of the last committed one. An election may need any of them.
    #[doc(hidden)]
    #[must_use]
    pub fn needed_voters(&self) -> BTreeSet<u64> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        [&metrics.membership_config, &metrics.committed_membership_config]
            .into_iter()
            .flat_map(|stored| stored.membership().voter_ids())
            .collect()
    }

    /// The sets of which a quorum needs a majority each: one, or two in a joint membership.
    #[doc(hidden)]
    #[must_use]
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().clone()
    }

    /// For each member, the index of the last entry that it is known to hold (`None`: none yet). Only the leader knows: empty
    /// elsewhere. May lag behind by an event.
    #[must_use]
    pub fn matched(&self) -> BTreeMap<u64, Option<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        matched(&metrics)
    }

    /// Adds a member that receives and does not vote. On one that is a member already it changes nothing, at the cost of an entry.
    ///
    /// Returns once the change is committed and applied here; the learner need not have caught up, see [`Group::matched`].
    /// Durability: after `Ok` a quorum has it. Errors: [`ChangeError`] says for each kind whether it is definite. Cancel safety:
    /// the change may come about all the same.
    pub async fn add_learner(&self, raft_id: u64) -> Result<(), ChangeError> {
        if !self.members().contains(raft_id)
            && let Ok(registration) = self.inner.registration.lock()
            && let Some(registration) = &*registration
        {
            registration.forget_progress(raft_id);
        }
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(raft_id, ())])))
            .await
    }

    /// Removes a member that does not vote. On one that is no member it changes nothing, at the cost of an entry; a voter is
    /// refused with [`ChangeError::UnknownMember`]. Otherwise as [`Group::add_learner`].
    pub async fn remove_learner(&self, raft_id: u64) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([raft_id])))
            .await
    }

    /// Makes `voters` the set of voters, through a joint membership (two entries) unless it is that already.
    ///
    /// Each of them must be a member. Voters that are not in the new set leave the group altogether. Learners that are not in
    /// the new set stay learners: openraft removes only what voted before; see [`Group::remove_learner`]. A leader that removes itself
    /// leads until that is committed and then hands over.
    ///
    /// Returns once the last entry is committed and applied here. Errors: as in [`ChangeError`]; when the lead is lost between the
    /// two entries, the group stays joint ([`Members::joint`]) and needs another call, to whichever set. Cancel safety: the
    /// change may come about, also half of it.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Finishes a change of the voters that was interrupted half-way ([`Members::joint`]): those it was on its way to become the
    /// voters. `Ok(false)` when there is none. On a change that is just being made here it does no harm. Otherwise as
    /// [`Group::set_voters`].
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

    fn change_with(
        &self,
        change: ChangeMembers<u64, ()>,
        demote: bool,
    ) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            if let Some(leader) = self.leader_when_removed() {
                return Err(ChangeError::NotLeader { leader });
            }
            self.inner.timers.renew_lease(&self.inner.raft).await;
            let barrier = [self.leader_has_committed().await?];
            match self
                .inner
                .raft
                .change_membership_if(change, demote, barrier)
                .await
            {
                Ok(_) => Ok(()),
                Err(error) => Err(change_error(error)),
            }
        })
    }

    /// The condition that the leader wrote the last committed entry. Without it, two successive leaders could
    /// leave the joint membership `[A, B]` for `A` and for `B`, and both commit. openraft's alpha omits it.
    async fn leader_has_committed(&self) -> Result<Precondition<Types>, ChangeError> {
        let committed = self
            .inner
            .raft
            .with_raft_state(|state| state.local_committed().copied());
        let committed = committed.await.map_err(|_| ChangeError::Stopped)?;
        // No leader has term 0.
        let nobody = LeaderId { term: 0, node_id: 0 };
        Ok(Precondition::CommittedLeaderId {
            committed_leader_id: committed.map_or(nobody, |id| id.leader_id),
        })
    }

    /// Who leads, if this replica has no vote. It may still lead itself for a moment, until it hands over: openraft would take
    /// changes of the members from it then, against an assertion of its own.
    fn leader_when_removed(&self) -> Option<Option<u64>> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let is_removed = !voters.is_empty() && !voters.contains(&metrics.id);
        is_removed.then(|| metrics.current_leader.filter(|leader| *leader != metrics.id))
    }
}

/// For each member, the last entry that it is known to hold. Empty but on the leader.
pub(super) fn matched(metrics: &RaftMetrics<Types>) -> BTreeMap<u64, Option<u64>> {
    let known = metrics.replication.iter().flatten();
    known
        .map(|(id, at)| (*id, at.as_ref().map(|at| at.index)))
        .collect()
}

fn change_error(error: Failed) -> ChangeError {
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
            refusal @ (ChangeMembershipError::UnsupportedMembershipTransition(_)
            | ChangeMembershipError::NodeMetadataChanged(_)) => ChangeError::Refused {
                reason: refusal.to_string(),
            },
        },
        RaftError::Fatal(_) => ChangeError::Stopped,
    }
}
