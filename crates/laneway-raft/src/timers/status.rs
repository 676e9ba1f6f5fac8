//! The Raft state that the timers depend on. Asking the core for it costs a turn of its loop, so between two
//! changes of the vote it is kept up to date from the metrics.

use std::time::Duration;

use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use crate::group::Raft;
use crate::types::{LogId, Membership, Types, Vote};

pub(super) struct Status {
    pub(super) vote: Vote,
    /// When the vote last changed or its leader was last heard.
    pub(super) contact: Instant,
    /// False for a vote that names no leader yet, or that was only read from disk.
    pub(super) has_lease: bool,
    /// As of [`Self::of`].
    pub(super) last_log_id: Option<LogId>,
    pub(super) is_leader: bool,
    pub(super) is_only_voter: bool,
    /// There is no learner either, and so nobody to send a heartbeat to.
    pub(super) is_only_member: bool,
}

impl Status {
    /// Asks the core.
    pub(super) async fn of(raft: &Raft) -> Result<Self, Fatal<Types>> {
        let id = *raft.node_id();
        raft.with_raft_state(move |state| {
            let now = Instant::now();
            let silence = state
                .vote_last_modified()
                .map_or(Duration::ZERO, |at| at.elapsed());
            let is_leader = state.server_state == ServerState::Leader;
            let members = state.membership_state.effective().membership();
            Self {
                vote: *state.vote_ref(),
                contact: now - silence,
                has_lease: is_leader || state.last_leader_contact().is_some(),
                last_log_id: state.log_ids.last().copied(),
                is_leader,
                is_only_voter: is_only_voter(members, id),
                is_only_member: is_only_member(members, id),
            }
        })
        .await
    }

    /// Takes what the metrics know. Returns false if the vote or role has changed, so that the core must be
    /// asked.
    pub(super) fn update(&mut self, metrics: &RaftServerMetrics<Types>) -> bool {
        if metrics.vote != self.vote || (metrics.state == ServerState::Leader) != self.is_leader {
            return false;
        }
        if let Some(at) = metrics.last_leader_contact {
            self.contact = self.contact.max(Instant::now() - at.elapsed());
            self.has_lease = true;
        }
        let members = metrics.membership_config.membership();
        self.is_only_voter = is_only_voter(members, metrics.id);
        self.is_only_member = is_only_member(members, metrics.id);
        true
    }
}

fn is_only_voter(members: &Membership, id: u64) -> bool {
    let sets = members.get_joint_config();
    !sets.is_empty() && sets.iter().all(|voters| voters.iter().eq([&id]))
}

fn is_only_member(members: &Membership, id: u64) -> bool {
    members.nodes().map(|(node, ())| *node).eq([id])
}
